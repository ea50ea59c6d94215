//! Maps the name of a measurement to that of a table.
//!
//! Stored tables depend on this rule, so it must not change. `docs/reference/line_protocol.md` describes it.

use xxhash_rust::xxh3::xxh3_64;

/// The length that leaves room for a prefix and a digest within the 63 characters of a table name.
const STEM_CHARS_MAX: usize = 52;

/// Lower-case characters that are common in units and names, each with its spelling in a table name.
const SPELLINGS: [(&str, &str); 15] = [
    ("%", "_percent_"),
    ("°", "_deg_"),
    // The micro sign and the Greek letter.
    ("\u{b5}\u{3bc}", "u"),
    ("²₂", "2"),
    ("³₃", "3"),
    ("àáâãäå", "a"),
    ("ç", "c"),
    ("èéêë", "e"),
    ("ìíîï", "i"),
    ("ñ", "n"),
    ("òóôõöø", "o"),
    ("ß", "ss"),
    ("ùúûü", "u"),
    ("ýÿ", "y"),
    ("æ", "ae"),
];

/// Returns `measurement` if it is a valid table name, and otherwise a similar name that is.
pub fn table_name(measurement: &str, is_table_name: impl Fn(&str) -> bool) -> String {
    if is_table_name(measurement) {
        return measurement.to_owned();
    }
    let mut spelled = String::new();
    for character in measurement.chars().flat_map(char::to_lowercase) {
        match SPELLINGS.iter().find(|(characters, _)| characters.contains(character)) {
            Some((_, spelling)) => spelled.push_str(spelling),
            None => spelled.push(character),
        }
    }
    let words = spelled.split(|character: char| !character.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("_");
    // Without the digest, all names in another script would share one table.
    if name.is_empty() || name.len() > STEM_CHARS_MAX || !spelled.is_ascii() {
        name.truncate(STEM_CHARS_MAX);
        let digest = xxh3_64(measurement.as_bytes()) as u32;
        name = match name.trim_end_matches('_') {
            "" => format!("m_{digest:08x}"),
            stem => format!("{stem}_{digest:08x}"),
        };
    }
    if is_table_name(&name) { name } else { format!("m_{name}") }
}
