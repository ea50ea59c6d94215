//! Intervals as text, in PostgreSQL's default style (`IntervalStyle = postgres`).

use overlay_core::plural::plural;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Formats an interval as PostgreSQL does: `1 year 2 mons`, `3 days 02:00:00`, `-01:30:00.5` or `00:00:00`.
///
/// Each field has its own sign, and hours are not carried into days. A positive field that follows a negative one is
/// written with `+`.
pub fn interval_text(months: i32, days: i32, nanos: i64) -> String {
    let mut fields = Vec::new();
    let mut positive_sign = "";
    for (count, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if count != 0 {
            let sign = if count > 0 { positive_sign } else { "" };
            fields.push(format!("{sign}{}", plural(count, unit)));
            positive_sign = if count < 0 { "+" } else { "" };
        }
    }
    if nanos != 0 || fields.is_empty() {
        let sign = if nanos < 0 { "-" } else { positive_sign };
        let seconds = nanos.unsigned_abs() / NANOS_PER_SECOND;
        let fraction = nanos.unsigned_abs() % NANOS_PER_SECOND;
        let time = format!("{sign}{:02}:{:02}:{:02}.{fraction:09}", seconds / 3600, seconds / 60 % 60, seconds % 60);
        fields.push(time.trim_end_matches('0').trim_end_matches('.').to_owned());
    }
    fields.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_like_postgresql() {
        const HOUR: i64 = 3_600_000_000_000;
        for (months, days, nanos, expected) in [
            (0, 0, 0, "00:00:00"),
            (0, 3, 2 * HOUR, "3 days 02:00:00"),
            (14, 0, 0, "1 year 2 mons"),
            (-14, 0, 0, "-1 years -2 mons"),
            (1, -1, HOUR, "1 mon -1 days +01:00:00"),
            (-1, 1, HOUR, "-1 mons +1 day 01:00:00"),
            (0, 1, -3 * HOUR / 2, "1 day -01:30:00"),
            (12, 1, 500_000_000, "1 year 1 day 00:00:00.5"),
            (0, 0, 100 * HOUR, "100:00:00"),
            (0, 0, -1_000, "-00:00:00.000001"),
            (-13, 2, -10_000_000_000, "-1 years -1 mons +2 days -00:00:10"),
        ] {
            assert_eq!(interval_text(months, days, nanos), expected);
        }
    }
}
