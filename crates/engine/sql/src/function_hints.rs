//! Advice for a call of a function that does not exist.
//!
//! A similar name is no evidence of a similar meaning: `last` is not `least`, and `array_avg` is not `array_agg`. A
//! name is therefore suggested only for a slip of the fingers, and functions of other systems have their own advice.

/// The minimum length of a name in which a missing or added letter is taken for a typing error. Shorter names are
/// often one letter away from another function.
const LONG_NAME_LENGTH: usize = 6;

const GAP_FILLING: &str =
    "group by time_bucket_gapfill('1 hour', utc), and fill with locf(avg(x)) or interpolate(avg(x))";

/// Functions of PostgreSQL, TimescaleDB, InfluxDB, DuckDB, QuestDB and ClickHouse, with what to write instead.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("date_sub datesub", "subtract the times, as in extract(epoch FROM b - a) / 3600, or use date_diff"),
    ("timestampdiff timestamp_diff", "write date_diff('hour', a, b), which counts the boundaries between a and b"),
    ("date_add dateadd timestampadd", "add an interval, as in utc + INTERVAL '3 hours'"),
    ("strptime", "write to_timestamp(text, '%d.%m.%Y %H:%M')"),
    ("printf", "use format('%s', x), or join the parts with ||"),
    ("strrpos", "search the reversed string, as in strpos(reverse(text), 'x')"),
    ("distance st_distance earth_distance", "for kilometres on the Earth, use distance_km(lat, lon, lat, lon)"),
    ("selector_last last_row last_not_null", "write last(value, time), and max(time) for its time"),
    ("selector_first first_not_null", "write first(value, time), and min(time) for its time"),
    ("selector_max", "write max(value), and arg_max(time, value) for its time"),
    ("selector_min", "write min(value), and arg_min(time, value) for its time"),
    ("date_bin_gapfill date_bin_wallclock_gapfill gapfill fill", GAP_FILLING),
    (
        "date_bin_wallclock time_bucket_ng timestamp_floor time_slice tostartofinterval",
        "write time_bucket('1 hour', utc), with a time zone as an optional third argument",
    ),
    ("tostartofhour tostartofday tostartofmonth", "write date_trunc('hour', utc), or another unit"),
    ("tz", "write utc AT TIME ZONE 'Europe/Berlin'"),
    ("mean average", "use avg(x), or average(time_weight('linear', utc, x)) to weight by time"),
    (
        "twa twap time_weighted_avg time_weighted_average timeweightedavg interpolated_average",
        "write average(time_weight('linear', utc, x)), or 'locf'",
    ),
    ("integral", "write average(time_weight('linear', utc, x)) * extract(epoch FROM max(utc) - min(utc))"),
    ("spread", "write max(x) - min(x)"),
    ("difference non_negative_difference delta increase counter_agg", "write x - lag(x) OVER (ORDER BY utc)"),
    (
        "derivative non_negative_derivative rate irate",
        "write (x - lag(x) OVER w) / extract(epoch FROM utc - lag(utc) OVER w), with WINDOW w AS (ORDER BY utc)",
    ),
    ("elapsed", "write utc - lag(utc) OVER (ORDER BY utc)"),
    ("moving_average", "write avg(x) OVER (ORDER BY utc ROWS 2 PRECEDING)"),
    ("cumulative_sum", "write sum(x) OVER (ORDER BY utc)"),
    ("top bottom", "write ORDER BY x DESC LIMIT n, or QUALIFY row_number() OVER (PARTITION BY … ORDER BY x DESC) <= n"),
    (
        "percentile quantile quantiles approx_quantile approx_percentile percentile_agg",
        "write percentile_cont(0.95) WITHIN GROUP (ORDER BY x), or percentile_disc or approx_percentile_cont",
    ),
    ("histogram", "count the rows with GROUP BY width_bucket(x, low, high, count)"),
    ("approx_count_distinct uniq", "use approx_distinct(x)"),
    ("stats_agg", "use avg, stddev and regr_slope directly"),
    ("candlestick_agg ohlc", "write first(x, utc), max(x), min(x) and last(x, utc)"),
    ("range", "use generate_series(first, last, step), which includes the last value"),
];

/// Returns what to write instead of the function `name` of another system.
pub fn alternative(name: &str) -> Option<&'static str> {
    let is_listed = |names: &str| names.split(' ').any(|listed| listed.eq_ignore_ascii_case(name));
    ALTERNATIVES.iter().find(|(names, _)| is_listed(names)).map(|(_, alternative)| *alternative)
}

/// Returns the alternative to the function `name`, or else the one of `candidates` that it misspells.
pub fn hint<'a>(name: &str, mut candidates: impl Iterator<Item = &'a str>) -> Option<String> {
    alternative(name).map(str::to_owned).or_else(|| {
        let intended = candidates.find(|candidate| *candidate != name && is_misspelling(name, candidate))?;
        Some(format!("did you mean {intended}?"))
    })
}

/// Returns whether `typed` differs from `name` only in case and underscores, by two swapped neighbours, or by one
/// missing or added letter inside a long name. Another letter, prefix or suffix usually makes another function.
fn is_misspelling(typed: &str, name: &str) -> bool {
    let letters = |text: &str| text.to_lowercase().replace('_', "").into_bytes();
    let typed = letters(typed);
    let name = letters(name);
    let common = typed.iter().zip(&name).take_while(|(a, b)| a == b).count();
    let is_inside = common > 0 && name.len() >= LONG_NAME_LENGTH;
    match (&typed[common..], &name[common..]) {
        ([], []) => true,
        ([a, b, rest @ ..], [c, d, other @ ..]) if a == d && b == c && rest == other => true,
        ([extra, rest @ ..], other) | (other, [extra, rest @ ..]) if rest == other => {
            is_inside && !rest.is_empty() && extra.is_ascii_alphabetic()
        }
        _ => false,
    }
}
