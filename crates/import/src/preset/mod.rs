//! Presets: import specs for the files of air-quality publishers, which are recognized by their content.
//!
//! - [`columns`] selects and names the columns of a file.
//! - [`intervals`] finds the time between rows.
//! - [`readings`] completes the select of a spec that produces readings.
//!
//! Invariant: all files of one import have the same layout.

pub mod columns;
pub mod intervals;
pub mod readings;

use regex::{Regex, RegexBuilder};

use crate::rejects::shorten;
use crate::{Error, ImportSpec, Options, Preset};

macro_rules! presets {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../presets/", $name, ".toml")))),*]
    };
}

/// The names and the TOML text of the built-in presets.
pub const PRESETS: &[(&str, &str)] = presets![
    "airnow-hourlydata",
    "airnow-hourlyaqobs",
    "airnow-sites",
    "airnow-sites-v2",
    "aqs-hourly",
    "aqs-daily",
    "aqs-api",
    "aqs-airdata",
    "openaq-archive",
    "openaq-explorer",
    "eea",
    "uk-air",
    "uk-air-daily",
    "uk-air-yearly",
    "sensor-community",
    "purpleair",
    "cpcb",
    "readings",
];

/// Returns the TOML text of a built-in preset.
pub fn preset_text(name: &str) -> Option<&'static str> {
    PRESETS.iter().find_map(|(candidate, text)| (*candidate == name).then_some(*text))
}

/// Compiles a regular expression of a spec. It ignores case, and `^` and `$` match at every line.
pub fn compile(pattern: &str) -> Result<Regex, Error> {
    let regex = RegexBuilder::new(pattern).case_insensitive(true).multi_line(true).crlf(true).build();
    regex.map_err(|error| Error::usage(format!("invalid pattern in the import spec: {error}")))
}

/// Finds the layout of each file.
pub struct Recognizer<'a> {
    /// The given spec if it is a preset, and then [`Options::presets`], each with its signature.
    candidates: Vec<(&'a ImportSpec, &'a Preset, Vec<Regex>)>,
    /// The candidate that applies to this import, once that is decided.
    chosen: Option<Option<usize>>,
}

impl<'a> Recognizer<'a> {
    pub fn new(options: &'a Options) -> Result<Recognizer<'a>, Error> {
        let mut candidates = Vec::new();
        for spec in std::iter::once(&options.spec).chain(&options.presets) {
            let Some(preset) = &spec.preset else { continue };
            let signature = preset.signature.iter().map(|pattern| compile(pattern));
            candidates.push((spec, preset, signature.collect::<Result<_, _>>()?));
        }
        Ok(Recognizer { candidates, chosen: options.spec.preset.as_ref().map(|_| Some(0)) })
    }

    /// Examines the start of a file. Returns the spec to use from now on, if this is the first file and has a preset.
    ///
    /// # Errors
    /// Fails if the file has another layout than the given preset or the earlier files.
    pub fn examine(&mut self, name: &str, start: &str) -> Result<Option<&'a ImportSpec>, Error> {
        let start = start.trim_start();
        let matches = |index: &usize| self.candidates[*index].2.iter().all(|pattern| pattern.is_match(start));
        let found = self.chosen.flatten().filter(matches).or_else(|| (0..self.candidates.len()).find(matches));
        let Some(expected) = self.chosen else {
            self.chosen = Some(found);
            return Ok(found.map(|index| self.candidates[index].0));
        };
        if found == expected {
            return Ok(None);
        }
        let describe = |index: Option<usize>| match index {
            Some(index) => format!("the layout {}", self.candidates[index].1),
            None => "an unknown layout".to_owned(),
        };
        let (found, line) = (describe(found), shorten(start.lines().next().unwrap_or_default()));
        let context = match expected {
            Some(_) => format!("expected {}, but found {found}", describe(expected)),
            None => format!("found {found}, which the earlier files do not have"),
        };
        Err(Error::input(format!("{name}:1: {context}: {line:?}")).with_hint(
            "import each layout with a command of its own and without --preset, or pass --preset none to keep the files' columns",
        ))
    }
}
