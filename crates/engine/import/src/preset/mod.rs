//! Presets: import specs for the files of air-quality publishers, which are recognized by their content.
//!
//! - [`columns`] selects and names the columns of a file.
//! - [`intervals`] finds the time between rows.
//! - [`readings`] completes the select of a spec that produces readings.
//!
//! Invariant: all files of one import have the same layout.
//!
//! To add a preset, put its spec in this crate's `presets/`, list it here, and describe it in
//! `docs/analyse/presets.md`.

pub mod columns;
pub mod intervals;
pub mod readings;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::LazyLock;

use regex::{Regex, RegexBuilder};

use self::columns::Patterns;
use crate::bad_files::BadFiles;
use crate::rejects::shorten;
use crate::{Error, ImportSpec, Note, Options, Preset, PresetChoice, names, stored_options};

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

impl FromStr for PresetChoice {
    type Err = String;

    fn from_str(name: &str) -> Result<PresetChoice, String> {
        let names = || PRESETS.iter().map(|(name, _)| *name);
        match names().find(|candidate| *candidate == name) {
            Some(name) => Ok(PresetChoice::Named(name)),
            None if name == "none" => Ok(PresetChoice::Off),
            None => Err(format!("expected none, {}", Vec::from_iter(names()).join(", "))),
        }
    }
}

/// The number of required columns from which their names identify a layout.
const IDENTIFYING_COLUMNS_MIN: usize = 6;

static BUILT_IN: LazyLock<Vec<Layout>> = LazyLock::new(|| {
    let layout = |text| Layout::new(&ImportSpec::from_toml(text).ok()?).ok()?;
    PRESETS.iter().map(|(_, text)| layout(text).expect("a built-in preset is valid")).collect()
});

/// A preset with its compiled patterns.
#[derive(Clone)]
struct Layout {
    spec: ImportSpec,
    preset: Preset,
    signature: Vec<Regex>,
    /// The patterns of the columns, if they identify the layout.
    columns: Option<Patterns>,
}

impl Layout {
    fn new(spec: &ImportSpec) -> Result<Option<Layout>, Error> {
        let Some(preset) = spec.preset.clone() else { return Ok(None) };
        let signature = preset.signature.iter().map(|pattern| compile(pattern)).collect::<Result<_, _>>()?;
        let mut required = ImportSpec { columns: spec.columns.clone(), ..ImportSpec::default() };
        required.columns.retain(|name, _| !spec.optional_columns.contains(name));
        let is_identifying = spec.header != Some(false) && required.columns.len() >= IDENTIFYING_COLUMNS_MIN;
        let columns = is_identifying.then(|| Patterns::new(&required)).transpose()?;
        Ok(Some(Layout { spec: spec.clone(), preset, signature, columns }))
    }

    fn matches(&self, start: &str, labels: &[String]) -> bool {
        self.signature.iter().all(|pattern| pattern.is_match(start))
            || self.missing(labels).is_some_and(|missing| missing.is_empty())
    }

    /// Returns the patterns of the columns that a header lacks, if it has at least three quarters of them.
    fn missing(&self, labels: &[String]) -> Option<Vec<String>> {
        let missing: Vec<_> = self
            .columns
            .as_ref()?
            .missing(labels)
            .map(|name| self.spec.columns[name].as_slice().join(" and "))
            .collect();
        (missing.len() * 4 + self.spec.optional_columns.len() <= self.spec.columns.len()).then_some(missing)
    }
}

/// Splits text at line ends and at all usual delimiters.
fn fields(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split([',', ';', '|', '\t', '"', '\n']).map(str::trim)
}

/// Returns [`Recognizer::own_labels`], or `None` if there is no companion or no header can tell the files apart.
fn own_time_labels(options: &Options) -> Result<Option<Vec<String>>, Error> {
    let (Some(table), Some(_)) = (&options.existing, &options.companion) else { return Ok(None) };
    let Some(time) = table.schema.time_column() else { return Ok(None) };
    let spec = options.spec.clone().over(stored_options::load(&options.spec, options)?.unwrap_or_default());
    let time = spec.time.as_ref().unwrap_or(&table.schema.columns[time].name);
    let lacks_header = !spec.names.is_empty() || time.starts_with("column");
    if lacks_header || stored_options::has_steps(&options.spec) {
        return Ok(None);
    }
    Ok(Some(time.split(',').map(str::to_owned).collect()))
}

/// Finds the layout of each file.
pub struct Recognizer {
    candidates: &'static [Layout],
    /// The layout of this import.
    chosen: Option<Layout>,
    is_stated: bool,
    is_decided: bool,
    /// The labels from which a table with a companion takes its time. A file that has them is one of the table's own.
    own_labels: Option<Vec<String>>,
    /// The names of the examined files, by the description of their layout.
    files: BTreeMap<String, Vec<String>>,
}

impl Recognizer {
    pub fn new(options: &Options) -> Result<Recognizer, Error> {
        let spec = &options.spec;
        let names_columns = spec.time.is_some() || spec.key.is_some() || !spec.types.is_empty();
        // Every preset has these columns. A table without them was created from the files' own, and stays that way.
        let mut columns = ["source", "site_id", "time_zone"].iter();
        let has_own_columns = options
            .existing
            .as_ref()
            .is_some_and(|table| columns.any(|name| table.schema.arrow().index_of(name).is_err()));
        let chosen = match options.preset {
            PresetChoice::Named(name) => BUILT_IN.iter().find(|layout| layout.preset.name == name).cloned(),
            _ => Layout::new(spec)?,
        };
        let own_labels = own_time_labels(options)?;
        let is_off = options.preset == PresetChoice::Off || names_columns || (has_own_columns && own_labels.is_none());
        Ok(Recognizer {
            candidates: if is_off { &[] } else { &BUILT_IN },
            is_stated: chosen.is_some(),
            is_decided: chosen.is_some(),
            chosen,
            own_labels,
            files: BTreeMap::new(),
        })
    }

    /// Returns the preset that was stated, or that the first file has.
    pub fn preset(&self) -> Option<&ImportSpec> {
        self.chosen.as_ref().map(|layout| &layout.spec)
    }

    /// Examines the start of a file. Returns a warning if it has no preset but resembles one.
    ///
    /// # Errors
    /// Fails if the file has another layout than the earlier files, or that of another preset than the stated one.
    pub fn examine(&mut self, name: &str, start: &str) -> Result<Option<Note>, Error> {
        let start = start.trim_start();
        let line = start.lines().next().unwrap_or_default();
        let labels: Vec<String> = fields(line).map(str::to_owned).collect();
        let own_labels = self.own_labels.take();
        if own_labels.is_some_and(|own| own.iter().all(|label| names::find(fields(start), label).is_some())) {
            self.candidates = &[];
        }
        let found = self.chosen.iter().chain(self.candidates).find(|layout| layout.matches(start, &labels));
        self.files.entry(describe(found)).or_default().push(name.to_owned());
        if !self.is_decided {
            self.chosen = found.cloned();
            self.is_decided = true;
            let near = self
                .candidates
                .iter()
                .filter(|_| self.chosen.is_none())
                .filter_map(|layout| Some((layout, layout.missing(&labels)?)));
            return Ok(near.min_by_key(|(_, missing)| missing.len()).map(|(layout, missing)| {
                Note::warning(format!(
                    "the file resembles {}, but no column matches {}. The publisher's missing values and \
                     time conventions are therefore not applied.",
                    layout.preset,
                    missing.join(" or ")
                ))
            }));
        }
        let expected = self.chosen.as_ref();
        let is_expected = found.map(|layout| &layout.preset) == expected.map(|layout| &layout.preset);
        if is_expected || (self.is_stated && found.is_none()) {
            return Ok(None);
        }
        let found = describe(found);
        let line = shorten(line);
        let context = match expected {
            Some(_) => format!("expected {}, but found {found}", describe(expected)),
            None => format!("found {found}, which the earlier files do not have"),
        };
        Err(layout_error(format!("{name}:1: {context}: {line:?}")))
    }

    /// Moves the errors to the files without the most common layout, if the first file is one of them. It decides the
    /// layout, but may itself be the bad one.
    pub fn blame_minority(&self, bad_files: &BadFiles) {
        let Some((usual, most)) = self.files.iter().max_by_key(|(_, names)| names.len()) else { return };
        let first = describe(self.chosen.as_ref());
        // Of equally common layouts, `usual` is a known one.
        let wins_tie = self.chosen.is_some() && self.files.get(&first).is_some_and(|names| names.len() == most.len());
        if self.is_stated || first == *usual || wins_tie {
            return;
        }
        for (layout, names) in &self.files {
            for name in names {
                let error = || layout_error(format!("{name}: found {layout}, but other files have {usual}"));
                bad_files.set(name, (layout != usual).then(error));
            }
        }
    }
}

fn describe(layout: Option<&Layout>) -> String {
    layout.map_or("an unknown layout".to_owned(), |layout| format!("the layout {}", layout.preset))
}

fn layout_error(message: String) -> Error {
    Error { names_preset: true, ..Error::input(message) }.naming_file().with_hint(
        "import each layout with a command of its own and without --preset, or pass --preset none to keep the files' columns",
    )
}
