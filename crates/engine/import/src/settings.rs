//! The parts of a spec that can be checked before any input is read, in parsed form.

use std::sync::atomic::AtomicBool;

use encoding_rs::Encoding;
use regex::{Regex, RegexBuilder};

use crate::preset::columns::Patterns;
use crate::sql_types::parse_type;
use crate::values::time::{SourceTimeZone, TimeFormat};
use crate::{ArrivalTime, Error, ImportSpec, NO_TIME, Options, stored_options};

/// The name of a time column that is joined from several columns.
const JOINED_TIME_NAME: &str = "datetime";

/// The size of a compiled expression for file names, which may come with an upload.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// A valid spec, shared by all jobs.
pub struct Settings {
    pub spec: ImportSpec,
    /// The options that the table has stored for this layout.
    pub stored: Option<ImportSpec>,
    /// The part of `stored` that applies to these files.
    pub inherited: ImportSpec,
    /// The given and the stored options, without those of a built-in preset.
    pub chosen: ImportSpec,
    pub patterns: Patterns,
    /// The `file_columns` of the spec. `None` stands for the name without its extension.
    pub file_patterns: Vec<(String, Option<Regex>)>,
    pub encoding: Option<&'static Encoding>,
    pub quote: Option<u8>,
    pub time_format: Option<TimeFormat>,
    pub time_zone: SourceTimeZone,
    /// The columns that the time is joined from. Empty unless there are several.
    pub time_parts: Vec<String>,
    /// The name of the column that joins `time_parts`. It replaces an input column of that name.
    pub joined_time_name: String,
    pub has_unique_key: bool,
    pub arrival_time: Option<ArrivalTime>,
    /// Whether some block had the column, for each one that the unpivot step lists.
    pub unpivot_found: Vec<AtomicBool>,
}

impl Settings {
    /// Combines the given spec, the table's options and a preset. `text` is the start of the first file, if that is
    /// delimited text.
    pub fn new(preset: Option<&ImportSpec>, text: Option<&str>, options: &Options) -> Result<Settings, Error> {
        let stored = stored_options::load(preset.unwrap_or(&options.spec), options)?;
        let inherited =
            stored.as_ref().map(|stored| stored_options::applicable(stored, text, options)).unwrap_or_default();
        let chosen = options.spec.clone().over(stored.clone().unwrap_or_default());
        let mut spec = options.spec.clone().over(inherited.clone()).over(preset.cloned().unwrap_or_default());
        options.replaced.iter().for_each(|table| spec.keep_key_of(table));
        if let Some(arrival) = options.arrival_time.as_ref().filter(|_| options.existing.is_none()) {
            spec.time.get_or_insert_with(|| arrival.column.clone());
        }
        for name in spec.columns.keys() {
            spec.types.entry(name.clone()).or_insert_with(|| "VARCHAR".to_owned());
        }
        if !spec.columns.is_empty() && !spec.nulls.contains(&String::new()) {
            spec.nulls.push(String::new());
        }
        let require = |condition: bool, message: &str| if condition { Ok(()) } else { Err(Error::usage(message)) };
        let is_usable = |c: char| c.is_ascii() && !matches!(c, '\r' | '\n');
        let quote = spec.quote.as_deref().unwrap_or("\"");
        require(quote.len() <= 1 && quote.chars().all(is_usable), "the quote must be one ASCII character, or empty")?;
        require(
            spec.delimiter.is_none_or(|delimiter| is_usable(delimiter) && !quote.contains(delimiter)),
            "the delimiter must be an ASCII character other than the quote or a line end",
        )?;
        require(matches!(spec.decimal, None | Some('.' | ',')), "the decimal separator must be a point or a comma")?;
        require(spec.key.is_none() || spec.sort.is_none(), "a table is sorted by its key, so omit either key or sort")?;
        require(spec.select.is_none() || options.planner.is_some(), "a select is not available for this import")?;
        require(spec.readings.is_none() || spec.select.is_some(), "[readings] needs a select")?;
        if let Some(unpivot) = &spec.unpivot {
            let choices = [!unpivot.columns.is_empty(), !unpivot.keep.is_empty(), unpivot.matching.is_some()];
            require(
                choices.iter().filter(|is_given| **is_given).count() == 1,
                "unpivot needs one of columns, keep and matching",
            )?;
            require(
                !unpivot.values.is_empty() && unpivot.columns.len().is_multiple_of(unpivot.values.len()),
                "the number of unpivot.columns must be a multiple of the number of unpivot.values",
            )?;
        }
        spec.types.values().try_for_each(|name| parse_type(name).map(drop))?;

        let encoding = spec.encoding.as_ref().map(|name| {
            let by_label = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
            by_label(name).or_else(|| by_label(&name.replace('-', ""))).ok_or_else(|| {
                Error::usage(format!("unknown encoding {name:?}")).with_hint("use utf-8, utf-16le, utf-16be or latin1")
            })
        });
        let existing = options.existing.as_ref().map(|table| &table.schema);
        let existing_time = existing.and_then(|schema| Some(schema.columns[schema.time_column()?].name.as_str()));
        let time_parts = spec.time.iter().filter(|time| time.contains(',')).flat_map(|time| time.split(','));
        let listed = spec.unpivot.iter().flat_map(|unpivot| unpivot.columns.iter().chain(&unpivot.keep));
        let time_zone = spec.time_zone.as_deref().map(SourceTimeZone::new).transpose()?;
        let mut file_patterns = Vec::new();
        for (name, pattern) in &spec.file_columns {
            let compiled = RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build();
            let compiled = compiled.map_err(|error| Error::usage(format!("invalid file column {name:?}: {error}")))?;
            file_patterns.push((name.clone(), (!pattern.is_empty()).then_some(compiled)));
        }
        Ok(Settings {
            file_patterns,
            patterns: Patterns::new(&spec)?,
            encoding: encoding.transpose()?,
            quote: quote.bytes().next(),
            time_format: spec.time_format.as_deref().map(TimeFormat::new).transpose()?,
            time_zone: time_zone.filter(|_| !spec.keeps_file_times()).unwrap_or(SourceTimeZone::Offset(0)),
            time_parts: time_parts.map(|part| part.trim().to_owned()).collect(),
            joined_time_name: existing_time.unwrap_or(JOINED_TIME_NAME).to_owned(),
            has_unique_key: existing
                .map_or(spec.key.is_some() || spec.readings.is_some(), |schema| schema.has_unique_key),
            arrival_time: options.arrival_time.clone(),
            unpivot_found: listed.map(|_| AtomicBool::new(false)).collect(),
            stored,
            inherited,
            chosen,
            spec,
        })
    }

    /// Returns whether the spec asks for a table without a time column.
    pub fn declines_time(&self) -> bool {
        self.spec.time.as_deref().is_some_and(|time| time.eq_ignore_ascii_case(NO_TIME))
    }

    /// Returns whether the text of the select contains a lower-case name.
    pub fn select_mentions(&self, name: &str) -> bool {
        self.spec.select.as_ref().is_some_and(|sql| sql.to_ascii_lowercase().contains(name))
    }
}
