//! Writes the published hourly values as CSV.

use std::io::{self, Write};

use overlay_core::date::Date;

use super::hours::Hours;
use super::sites::Site;

/// Writes the hours of `sites`, ordered by site, series and time.
///
/// The hours before a move have no position, because the present one would be wrong and the earlier one is not published.
pub(super) fn write(output: &mut dyn Write, sites: &[Site], hours: &Hours) -> io::Result<()> {
    writeln!(
        output,
        "site_id,name,latitude,longitude,parameter,unit,utc,value,value_low,value_high,aqi,instrument,correction"
    )?;
    for site in sites {
        let own = hours.of(&site.site_id);
        let moved_after = own.last_time_outside((site.latitude, site.longitude)).unwrap_or(i64::MIN);
        let name = field(site.name.as_deref().unwrap_or_default());
        let position = format!("{},{}", site.latitude, site.longitude);
        for series in &own.series {
            let quantity = format!("{},{}", field(&series.parameter), field(&series.unit));
            for point in &series.points {
                let position = if point.time > moved_after { position.as_str() } else { "," };
                write!(output, "{},{name},{position},{quantity},", site.id)?;
                write_time(output, point.time.div_euclid(1000))?;
                write!(output, ",{},", point.value)?;
                match point.interval {
                    Some((low, high)) => write!(output, "{low},{high},")?,
                    None => write!(output, ",,")?,
                }
                if let Some(aqi) = point.aqi {
                    write!(output, "{aqi}")?;
                }
                let instrument = if point.is_reference { "reference" } else { "sensor" };
                writeln!(output, ",{instrument},{}", point.correction.name())?;
            }
        }
    }
    Ok(())
}

/// Writes a Unix time in the format of RFC 3339.
fn write_time(output: &mut dyn Write, seconds: i64) -> io::Result<()> {
    let Some(date) = Date::from_unix_seconds(seconds) else { return Ok(()) };
    let of_day = seconds - date.unix_seconds();
    write!(output, "{date}T{:02}:{:02}:{:02}Z", of_day / 3600, of_day / 60 % 60, of_day % 60)
}

/// Encodes text so that a spreadsheet does not run it as a formula, as OWASP's page "CSV Injection" recommends.
///
/// An apostrophe precedes a formula, also after a semicolon, which separates the cells in many locales. Control
/// characters become spaces.
fn field(text: &str) -> String {
    let mut guarded = String::new();
    let mut starts_cell = true;
    for character in text.chars() {
        let character = if character.is_control() { ' ' } else { character };
        if starts_cell && "=+-@＝＋－＠".contains(character) {
            guarded.push('\'');
        }
        guarded.push(character);
        starts_cell = character == ';' || (starts_cell && (character.is_whitespace() || character == '"'));
    }
    if guarded.contains([',', '"']) { format!("\"{}\"", guarded.replace('"', "\"\"")) } else { guarded }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_is_a_formula_or_leaves_its_cell() {
        for (text, expected) in [
            ("Elm Street 4-6", "Elm Street 4-6"),
            ("=1+1", "'=1+1"),
            ("\t-1", " '-1"),
            ("a; @b", "a; '@b"),
            ("a\r\n+1", "a  +1"),
            ("\"=1\", b", "\"\"\"'=1\"\", b\""),
            ("", ""),
        ] {
            assert_eq!(field(text), expected);
        }
    }
}
