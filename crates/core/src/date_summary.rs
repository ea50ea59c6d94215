//! Days in words: many of them are said as few ranges.

use crate::{Date, DateRange};

/// So many days in a row are named one by one; more are said as a range.
const NAMED_MAX: i32 = 3;
/// Ranges that are said; of more, only how many days they are.
const SHOWN_MAX: usize = 20;

/// The days, ascending, as the fewest ranges.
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

/// The ranges as a person reads them, such as `20200925 20201001 to 20201009`.
pub fn named(ranges: &[DateRange]) -> String {
    let days = |range: &DateRange| range.to.days() - range.from.days() + 1;
    let mut words = Vec::new();
    for range in ranges.iter().take(SHOWN_MAX) {
        if days(range) > NAMED_MAX {
            words.push(format!("{} to {}", range.from, range.to));
        } else {
            let each = std::iter::successors(Some(range.from), |date| Some(date.next()));
            words.extend(each.take_while(|date| *date <= range.to).map(|date| date.to_string()));
        }
    }
    let more: i32 = ranges.iter().skip(SHOWN_MAX).map(days).sum();
    if more > 0 {
        words.push(format!("and {more} more"));
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_said_as_a_range() {
        let check = |days: &[&str], expected: &str| {
            let days = days.iter().map(|day| day.parse::<Date>().unwrap());
            assert_eq!(named(&ranges(days)), expected);
        };
        check(&[], "");
        check(&["20200925", "20201001"], "20200925 20201001");
        check(&["20200929", "20200930", "20201001"], "20200929 20200930 20201001");
        check(&["20200925", "20200929", "20200930", "20201001", "20201002"], "20200925 20200929 to 20201002");
        let first: Date = "20200101".parse().unwrap();
        let every_other = std::iter::successors(Some(first), |date| Some(date.next().next()));
        let text = named(&ranges(every_other.take(23)));
        assert!(text.starts_with("20200101 20200103 ") && text.ends_with(" 20200208 and 3 more"), "{text}");
    }
}
