//! Finds the time zone of a site, and converts to local standard time, in which air-quality rules define a day.

use std::ops::Range;
use std::sync::LazyLock;

use arrow::array::ArrayRef;
use datafusion::common::Result;
use overlay_air_rules::DAY_S;
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use tzf_rs::EmbeddedFinder;

use super::scalar::Strings;

static FINDER: LazyLock<EmbeddedFinder> = LazyLock::new(EmbeddedFinder::new);

/// Returns the IANA time zone at a position in degrees. Boundaries are accurate to about 111 m.
///
/// # Errors
/// Fails if the position is out of range.
pub fn at([latitude, longitude]: [f64; 2]) -> Result<Option<&'static str>, String> {
    if latitude.abs() > 90.0 || longitude.abs() > 180.0 {
        return Err(format!("latitude {latitude} and longitude {longitude} must be within ±90 and ±180 degrees"));
    }
    Ok(Some(FINDER.get_tz_name(longitude, latitude)).filter(|name| !name.is_empty()))
}

/// Names the time zone that is always `hours` ahead of UTC, in a form that `AT TIME ZONE` reads with the right sign.
///
/// # Errors
/// Fails unless `hours` is from -12 to 14.
pub fn of_offset(hours: f64) -> Result<String, String> {
    if !(-12.0..=14.0).contains(&hours) {
        return Err(format!("the UTC offset must be from -12 to 14 hours, not {hours}"));
    }
    let minutes = (hours.abs() * 60.0).round() as u32;
    let (sign, opposite) = if hours < 0.0 { ('-', '+') } else { ('+', '-') };
    Ok(match (minutes / 60, minutes % 60) {
        (0, 0) => "UTC".to_owned(),
        (hours, 0) => format!("Etc/GMT{opposite}{hours}"),
        (hours, minutes) => format!("<{sign}{hours:02}{minutes:02}>{opposite}{hours:02}:{minutes:02}"),
    })
}

/// Converts times, in seconds since 1970, by a column of time zone names. A NULL time zone gives `None`.
pub struct StandardTime {
    time_zones: Strings<TimeZoneRules>,
    /// The key of a time zone, a range of instants, and the offset in seconds that the time zone has throughout them.
    cached: (Option<usize>, Range<i64>, i64),
}

impl StandardTime {
    pub fn new(time_zones: &ArrayRef) -> Result<StandardTime> {
        let time_zones =
            Strings::new(time_zones, |name| name.parse::<TimeZoneRules>().map_err(|error| error.to_string()))?;
        Ok(StandardTime { time_zones, cached: (None, 0..0, 0) })
    }

    /// Returns the local standard time of an instant.
    #[inline(always)]
    pub fn local(&mut self, row: usize, instant: i64) -> Result<Option<i64>> {
        Ok(self.offset(row, instant)?.map(|offset| instant.saturating_add(offset)))
    }

    /// Reverses [`StandardTime::local`].
    pub fn instant(&mut self, row: usize, local: i64) -> Result<Option<i64>> {
        let estimate = local.saturating_sub(self.offset(row, local)?.unwrap_or(0));
        Ok(self.offset(row, estimate)?.map(|offset| local.saturating_sub(offset)))
    }

    #[inline(always)]
    fn offset(&mut self, row: usize, instant: i64) -> Result<Option<i64>> {
        let (key, instants, offset) = &self.cached;
        if *key == self.time_zones.key(row) && instants.contains(&instant) {
            Ok(Some(*offset))
        } else {
            self.look_up(row, instant)
        }
    }

    #[cold]
    fn look_up(&mut self, row: usize, instant: i64) -> Result<Option<i64>> {
        let Some(time_zone) = self.time_zones.get(row)? else { return Ok(None) };
        let offset_at = |instant: i64| time_zone.standard_offset_at(instant.saturating_mul(SECOND)) / SECOND;
        // No time zone has two transitions within two days.
        let offset = offset_at(instant);
        let end = instant.saturating_add(2 * DAY_S);
        if offset == offset_at(end) {
            self.cached = (self.time_zones.key(row), instant..end, offset);
        }
        Ok(Some(offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_boundary_has_rules() {
        let names = FINDER.timezonenames().into_iter();
        assert_eq!(names.filter(|name| name.parse::<TimeZoneRules>().is_err()).collect::<Vec<_>>(), [""; 0]);
    }
}
