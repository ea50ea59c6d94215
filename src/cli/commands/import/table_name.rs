//! Derives the default table name from a path or URL.

use std::path::Path;

use overlay_import::is_url;
use overlay_node::write::check_table_name;

const COMPRESSION_EXTENSIONS: [&str; 3] = [".gz", ".zst", ".zip"];
/// The prefix for a name that starts with a digit or is a keyword.
const PREFIX: &str = "t_";
/// The length to which a name is cut, so that it is valid with the prefix.
const LENGTH_MAX: usize = 63 - PREFIX.len();

/// Returns a valid name, or `None` if the location has no ASCII letter or digit to make one from.
pub fn from_location(location: &str) -> Option<String> {
    let path = match is_url(location) {
        true => location.split(['?', '#']).next()?.into(),
        false => std::path::absolute(location).ok()?,
    };
    let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
    let stem = match path.is_dir() {
        true => name.as_str(),
        false => {
            let uncompressed = COMPRESSION_EXTENSIONS.iter().find_map(|extension| name.strip_suffix(extension));
            Path::new(uncompressed.unwrap_or(&name)).file_stem()?.to_str()?
        }
    };
    let words: Vec<&str> = stem.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        // A pattern such as `sensors/*.csv` is named after its directory.
        return from_location(path.parent().filter(|_| stem.contains('*'))?.to_str()?);
    }
    let name: String = words.join("_").chars().take(LENGTH_MAX).collect();
    Some(if check_table_name(&name).is_ok() { name } else { format!("{PREFIX}{name}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_valid_names() {
        for (location, expected) in [
            ("in/Sensors.CSV", Some("sensors")),
            ("PM2.5 (hourly).csv.gz", Some("pm2_5_hourly")),
            ("2020-fire/", Some("t_2020_fire")),
            ("loggers/**/*.csv", Some("loggers")),
            ("https://example.org/a/sites.parquet?token=1.2", Some("sites")),
            ("-", None),
        ] {
            assert_eq!(from_location(location).as_deref(), expected, "{location}");
        }
        assert_eq!(check_table_name(&from_location(&"1".repeat(100)).unwrap()), Ok(()));
    }
}
