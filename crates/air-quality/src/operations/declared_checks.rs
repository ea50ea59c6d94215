//! Translates between the [`Checks`] of declared values and the options of `overlay table declare`, and recognizes the
//! two channels of an instrument by their names.

use overlay_air_rules::names::parameter_name;
use overlay_core::declaration::{Checks, Correction, DeclaredValue, Number, Term};
use overlay_core::suggestion::suggestion;

/// The argument of `--channels` that keeps names from being recognized.
const NO_CHANNELS: &str = "none";

/// The options that set [`Checks`]. `VALUE` is the name of a value, or a parameter for all its values.
#[derive(Debug, Default)]
pub struct CheckOptions {
    /// Each is `[VALUE=]MIN:MAX`. `VALUE` is needed if there are several parameters.
    pub ranges: Vec<String>,
    /// Each is `[VALUE=]NUMBER`. By default, it applies to all values.
    pub error_values: Vec<String>,
    /// Each is `A,B` or `none`. If there is none, channels are recognized by their names.
    pub channels: Vec<String>,
    /// Each is `[VALUE=]epa`. By default, it applies to PM2.5.
    pub corrections: Vec<String>,
}

impl CheckOptions {
    /// Sets the checks of `values`. If an agency has checked them, they have no channels.
    ///
    /// # Errors
    /// Returns a message if an option is malformed or names no value.
    pub(crate) fn apply(&self, values: &mut [DeclaredValue], is_checked: bool) -> Result<(), String> {
        for text in &self.ranges {
            let (name, range) = split_name(text);
            if name.is_none() && values.iter().any(|value| !value.is_twin_of(&values[0])) {
                return Err(format!("--range {text} needs a value or a parameter, as in --range PM2.5={text}"));
            }
            let range = range.split_once(':').and_then(|(min, max)| Some([number(min)?, number(max)?]));
            let range = range.ok_or_else(|| format!("--range {text} must have the form [VALUE=]MIN:MAX"))?;
            select(values, name)?.into_iter().for_each(|checks| checks.range = Some(range));
        }
        for text in &self.error_values {
            let (name, error) = split_name(text);
            let error =
                number(error).ok_or_else(|| format!("--error-value {text} must have the form [VALUE=]NUMBER"))?;
            select(values, name)?.into_iter().for_each(|checks| checks.error_values.push(error));
        }
        for text in &self.corrections {
            let (name, correction) = split_name(text);
            if !correction.eq_ignore_ascii_case("epa") {
                return Err(format!("--correction {text} is unknown; the only correction is epa"));
            }
            let selected = if name.is_some() { select(values, name)? } else { select_parameter(values, "PM2.5")? };
            selected.into_iter().for_each(|checks| checks.correction = Some(Correction::Epa));
        }
        let mut channels =
            if self.channels.is_empty() && !is_checked { recognize_channels(values) } else { Vec::new() };
        for text in self.channels.iter().filter(|text| *text != NO_CHANNELS) {
            channels.push(find_channels(values, text)?);
        }
        if is_checked && !channels.is_empty() {
            return Err("with --checked, channels are not compared; omit it or --channels".to_owned());
        }
        channels.into_iter().flatten().for_each(|index| values[index].checks.is_channel = true);
        Ok(())
    }
}

/// Returns the names and arguments of the options that set the checks of `values`.
pub fn options(values: &[DeclaredValue]) -> Vec<(&'static str, String)> {
    let mut options = Vec::new();
    for [a, b] in channel_pairs(values) {
        options.push(("channels", format!("{},{}", a.column, b.column)));
    }
    if options.is_empty() && !recognize_channels(values).is_empty() {
        options.push(("channels", NO_CHANNELS.to_owned()));
    }
    for DeclaredValue { column, checks, .. } in values {
        options.extend(checks.range.map(|[min, max]| ("range", format!("{column}={}:{}", min.0, max.0))));
        options.extend(checks.error_values.iter().map(|error| ("error-value", format!("{column}={}", error.0))));
        options.extend(checks.correction.map(|Correction::Epa| ("correction", format!("{column}=epa"))));
    }
    options
}

/// Explains how the views of `table` treat values that have the same parameter and unit.
pub fn twin_notes(table: &str, values: &[DeclaredValue]) -> Vec<String> {
    let mut notes = Vec::new();
    for value in values {
        let Some(first) = values.iter().find(|other| other.is_twin_of(value)) else { continue };
        if first.column == value.column {
            continue;
        }
        let names = format!("{} and {}", first.column, value.column);
        if first.checks.is_channel && value.checks.is_channel {
            notes.push(format!(
                "{names} are the two channels of one instrument, so {table}_checked compares and averages them; \
                 --channels {NO_CHANNELS} changes that."
            ));
        } else {
            notes.push(format!(
                "{names} have the same parameter and unit. {table}_hourly has a row for each, but {table}_checked, the \
                 public page and the alerts use the first wherever it has readings."
            ));
        }
    }
    notes
}

/// Returns the `A,B` of each two values that are named like channels, but are not declared as such.
pub fn unpaired_channels(values: &[DeclaredValue]) -> Vec<String> {
    let mut pairs = Vec::new();
    for [first, second] in recognize_channels(values) {
        if !values.iter().any(|value| value.checks.is_channel && value.is_twin_of(&values[first])) {
            pairs.push(format!("{},{}", values[first].column, values[second].column));
        }
    }
    pairs
}

/// Chooses the values to suggest: the first of each parameter, together with its other channel.
pub fn main_values(candidates: &[DeclaredValue]) -> Vec<DeclaredValue> {
    let mut values = Vec::<DeclaredValue>::new();
    for value in candidates.iter().filter(|value| !is_mean_of_channels(value, candidates)) {
        if values.iter().any(|chosen| chosen.parameter == value.parameter) {
            continue;
        }
        let partner = other_channel(value, candidates).map(|index| &candidates[index]);
        let checks = Checks { is_channel: partner.is_some(), ..Checks::default() };
        for chosen in [value].into_iter().chain(partner) {
            values.push(DeclaredValue { checks: checks.clone(), ..chosen.clone() });
        }
    }
    values
}

/// Returns the positions of the values whose names mark them as channels. Only the first value of each parameter and
/// unit is paired, because that is the one which is used otherwise.
fn recognize_channels(values: &[DeclaredValue]) -> Vec<[usize; 2]> {
    let mut pairs = Vec::new();
    for (first, value) in values.iter().enumerate() {
        if !values[..first].iter().any(|earlier| earlier.is_twin_of(value)) && !is_mean_of_channels(value, values) {
            pairs.extend(other_channel(value, values).map(|second| [first, second]));
        }
    }
    pairs
}

fn other_channel(value: &DeclaredValue, values: &[DeclaredValue]) -> Option<usize> {
    values.iter().position(|other| {
        other.is_twin_of(value) && are_channels(&value.column, &other.column) && !is_mean_of_channels(other, values)
    })
}

/// Returns whether `value` is named like `x` beside `x_a` and `x_b`. Without `x_a`, it would be the first channel.
fn is_mean_of_channels(value: &DeclaredValue, values: &[DeclaredValue]) -> bool {
    ["a", "b"].iter().all(|mark| {
        let marked = words(&format!("{}_{mark}", value.column));
        values.iter().any(|other| words(&other.column) == marked)
    })
}

/// Returns whether two names differ only by the marks of two channels: `a` and `b`, `1` and `2`, or none and `b`.
fn are_channels(first: &str, second: &str) -> bool {
    let first = words(first);
    let second = words(second);
    let prefix = first.iter().zip(&second).take_while(|(a, b)| a == b).count();
    let suffix = first[prefix..].iter().rev().zip(second[prefix..].iter().rev()).take_while(|(a, b)| a == b).count();
    let mut marks = [&first, &second].map(|words| words[prefix..words.len() - suffix].concat());
    marks.sort_unstable();
    matches!((marks[0].as_str(), marks[1].as_str()), ("a" | "", "b") | ("1", "2") | ("cha", "chb"))
}

/// Splits a name into its runs of letters and of digits, in lower case.
fn words(name: &str) -> Vec<String> {
    let characters: Vec<char> = name.to_lowercase().chars().collect();
    let runs = characters.chunk_by(|a, b| (a.is_alphabetic(), a.is_numeric()) == (b.is_alphabetic(), b.is_numeric()));
    runs.filter(|run| run[0].is_alphanumeric()).map(|run| run.iter().collect::<String>()).collect()
}

fn channel_pairs(values: &[DeclaredValue]) -> Vec<[&DeclaredValue; 2]> {
    let mut pairs = Vec::new();
    for (index, first) in values.iter().enumerate().filter(|(_, value)| value.checks.is_channel) {
        let second = values[index + 1..].iter().find(|other| other.checks.is_channel && other.is_twin_of(first));
        pairs.extend(second.map(|second| [first, second]));
    }
    pairs
}

/// Returns the positions of the values that `A,B` names. A name may contain commas.
fn find_channels(values: &[DeclaredValue], text: &str) -> Result<[usize; 2], String> {
    for (comma, _) in text.match_indices(',') {
        if let Some(first) = position(values, &text[..comma])
            && let Some(second) = position(values, &text[comma + 1..])
            && first != second
            && values[first].is_twin_of(&values[second])
        {
            return Ok([first, second]);
        }
    }
    Err(format!("--channels {text} must name two values of --value that have the same parameter and unit, as in A,B"))
}

/// Returns the checks of the value or of the parameter `name`, or without a name those of all values.
fn select<'a>(values: &'a mut [DeclaredValue], name: Option<&str>) -> Result<Vec<&'a mut Checks>, String> {
    let Some(name) = name else { return Ok(values.iter_mut().map(|value| &mut value.checks).collect()) };
    if let Some(index) = position(values, name) {
        return Ok(vec![&mut values[index].checks]);
    }
    select_parameter(values, name)
}

fn select_parameter<'a>(values: &'a mut [DeclaredValue], name: &str) -> Result<Vec<&'a mut Checks>, String> {
    let parameter = Term::Constant(parameter_name(name));
    if values.iter().all(|value| value.parameter != parameter) {
        let names: Vec<&str> = values.iter().map(|value| value.column.as_str()).collect();
        return Err(format!("no --value has the name or the parameter {name}; {}", suggestion(name, &names)));
    }
    Ok(values.iter_mut().filter(|value| value.parameter == parameter).map(|value| &mut value.checks).collect())
}

fn position(values: &[DeclaredValue], name: &str) -> Option<usize> {
    let exact = values.iter().position(|value| value.column == name);
    exact.or_else(|| values.iter().position(|value| value.column.eq_ignore_ascii_case(name.trim())))
}

/// Splits `[NAME=]REST`.
fn split_name(text: &str) -> (Option<&str>, &str) {
    text.rsplit_once('=').map_or((None, text), |(name, rest)| (Some(name), rest))
}

fn number(text: &str) -> Option<Number> {
    text.trim().parse::<f64>().ok().filter(|number| number.is_finite()).map(Number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_only_the_marks_of_channels() {
        for (first, second, expected) in [
            ("pm25_a", "pm25_b", true),
            ("PM2.5 B (ug/m3)", "PM2.5 A (ug/m3)", true),
            ("pm25a", "pm25b", true),
            ("pm2_5_cf_1", "pm2_5_cf_1_b", true),
            ("pm25_1", "pm25_2", true),
            ("ch1_pm25", "ch2_pm25", true),
            ("pm25", "pm25", false),
            ("pm25", "pm25_calibrated", false),
            ("pm25_11", "pm25_12", false),
            ("pm25_1", "pm25_3", false),
            ("pm2.5_atm_a", "pm2.5_cf_1_b", false),
        ] {
            assert_eq!(are_channels(first, second), expected, "{first} and {second}");
        }
    }
}
