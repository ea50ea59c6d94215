//! Formats sets of dates compactly for messages.

use crate::{Date, DateRange};

/// The longest run of consecutive days that is listed individually. Longer runs are shown as a range.
const LISTED_DAYS_MAX: i32 = 3;
/// The maximum number of ranges shown. The remaining ranges are summarized as a number of days.
const SHOWN_RANGES_MAX: usize = 20;

/// Merges ascending dates into the smallest number of ranges.
pub fn ranges(days: impl IntoIterator<Item = Date>) -> Vec<DateRange> {
    let mut ranges: Vec<DateRange> = Vec::new();
    for date in days {
        match ranges.last_mut() {
            Some(last) if last.to.next() == date => last.to = date,
            _ => ranges.push(DateRange { from: date, to: date }),
        }
    }
    ranges
}

/// Formats ranges for display, for example `2020-09-25 2020-10-01 to 2020-10-09`.
pub fn format_ranges(ranges: &[DateRange]) -> String {
    let day_count = |range: &DateRange| range.to.days() - range.from.days() + 1;
    let mut parts = Vec::new();
    for range in ranges.iter().take(SHOWN_RANGES_MAX) {
        if day_count(range) > LISTED_DAYS_MAX {
            parts.push(format!("{} to {}", range.from, range.to));
        } else {
            let dates = std::iter::successors(Some(range.from), |date| Some(date.next()));
            parts.extend(dates.take_while(|date| *date <= range.to).map(|date| date.to_string()));
        }
    }
    let omitted_days: i32 = ranges.iter().skip(SHOWN_RANGES_MAX).map(day_count).sum();
    if omitted_days > 0 {
        parts.push(format!("and {omitted_days} more"));
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_consecutive_days_as_a_range() {
        let check = |days: &[&str], expected: &str| {
            let days = days.iter().map(|day| day.parse::<Date>().unwrap());
            assert_eq!(format_ranges(&ranges(days)), expected);
        };
        check(&[], "");
        check(&["2020-09-25", "2020-10-01"], "2020-09-25 2020-10-01");
        check(&["2020-09-29", "2020-09-30", "2020-10-01"], "2020-09-29 2020-09-30 2020-10-01");
        check(
            &["2020-09-25", "2020-09-29", "2020-09-30", "2020-10-01", "2020-10-02"],
            "2020-09-25 2020-09-29 to 2020-10-02",
        );
        let first: Date = "2020-01-01".parse().unwrap();
        let alternate_days = std::iter::successors(Some(first), |date| Some(date.next().next()));
        let text = format_ranges(&ranges(alternate_days.take(23)));
        assert!(text.starts_with("2020-01-01 2020-01-03 ") && text.ends_with(" 2020-02-08 and 3 more"), "{text}");
    }
}
