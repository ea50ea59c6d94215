//! Names the *make* of a sensor: the group of sensors that can share a calibration.
//!
//! A make is `SOURCE[:OUTPUT][@KIND]`, as in `purpleair:atm` or `import:pm25@ecowitt`. The output is the declared column,
//! or the variant of a preset.

/// The `model` of a row of `TABLE_calibrations` that corrects nothing, but has the kind of its site in `make`.
pub const KIND_MODEL: &str = "kind";

/// Returns the make of a sensor at a site without a kind.
pub fn name(source: &str, output: Option<&str>) -> String {
    match output {
        // Instruments with one channel and with two have the same lasers.
        Some(output) => [source, output.strip_suffix("_a").unwrap_or(output)].join(":"),
        None => source.to_owned(),
    }
}

/// Appends a kind to a make, unless it already has that kind.
pub fn with_kind(make: &str, kind: &str) -> String {
    let suffix = ["@", kind].concat();
    if make.ends_with(&suffix) { make.to_owned() } else { make.to_owned() + &suffix }
}
