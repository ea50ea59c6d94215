//! Recognizes files whose rows are already in the table, so that no import stores them twice.
//!
//! A table remembers a few digests of each file. Those of its first and last row identify a file that has since grown at
//! either end, in any format.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::read::staged::Staged;
use crate::read::{FILE_NAME_COLUMN, PREAMBLE_COLUMN, SourceFile};
use crate::settings::Settings;
use crate::{Error, ImportSpec, Options, preset};

/// The number of digests above which a table with a key records no more. It needs them only to catch corrected options,
/// and must be able to take files indefinitely.
const KEYED_DIGESTS_MAX: usize = 20_000;

/// The digests of the table and of the current import.
pub struct History<'a> {
    options: &'a Options,
    /// The digests that the table does not have yet.
    pub added: BTreeSet<u64>,
}

impl<'a> History<'a> {
    pub fn new(options: &'a Options) -> History<'a> {
        History { options, added: BTreeSet::new() }
    }

    /// Records a file whose bytes have the digest `content`, and that gets the `added` columns with their values.
    /// Returns `false` if it must be skipped as a repetition.
    ///
    /// # Errors
    /// Fails if importing it would duplicate rows, or if skipping it would ignore options.
    pub fn admit(
        &mut self,
        file: &SourceFile,
        content: u64,
        added: &[(String, String)],
        rows: &Staged,
        settings: &Settings,
    ) -> Result<bool, Error> {
        let context = [(FILE_NAME_COLUMN, file.base_name()), (PREAMBLE_COLUMN, &file.preamble)];
        let used = context.iter().filter(|(column, _)| settings.select_mentions(column));
        let seed = used.fold(0, |seed, (_, text)| tagged(seed, text));
        let as_first = |row: u64| tagged(row ^ seed, "first");
        let as_last = |row: u64| tagged(row ^ seed, "last");
        let edges = rows.edge_digests(settings)?.map(|[first, before_last, last]| {
            [as_first(first), as_last(last), as_last(if file.is_unterminated { before_last } else { last })]
        });
        if settings.has_unique_key {
            return edges.map_or(Ok(()), |[first, ..]| self.check_times(file, first, settings)).map(|()| true);
        }

        // Adding or omitting the columns changes every other digest of a file.
        let with_columns = tagged(content, "added");
        if rows.rows > 0 && self.has(if added.is_empty() { with_columns } else { tagged(content, "content") }) {
            return Err(other_options(file));
        }
        self.add((!added.is_empty()).then_some(with_columns));
        // The files of two sensors differ even if their content is equal.
        let content = added.iter().fold(content, |digest, (_, value)| tagged(digest, value));
        // Builds before 0.2.0 recorded only this digest. It looks like any other, so such a table cannot be rejected,
        // and must not get the rows twice.
        if self.has(content) {
            return Ok(false);
        }
        let content = tagged(content, "content");
        let given = &self.options.spec;
        let with_options = tagged(
            content,
            &ImportSpec {
                granularity: None,
                sheet: None,
                records: None,
                day_first: None,
                ..self.own_options(settings)
            }
            .to_toml(),
        );
        if self.has(content) {
            let granularity =
                self.options.existing.as_ref().map_or(given.granularity, |table| table.schema.granularity);
            let is_same = self.has(with_options) && given.granularity.or(granularity) == granularity;
            return if is_same || *given == ImportSpec::default() { Ok(false) } else { Err(other_options(file)) };
        }
        if let Some([first, last, _]) = edges
            && ((self.has(first) && rows.any_row(settings, |row| self.has(as_last(row)))?)
                || (self.has(last) && rows.any_row(settings, |row| self.has(as_first(row)))?))
        {
            let message = format!(
                "{} repeats the rows of an earlier file, and the table has no key to recognize them by",
                file.name
            );
            return Err(Error::usage(message).naming_file().with_hint(
                "import all files with --replace and a --key, such as the sensor or just the time column; \
                 a file may then grow or change",
            ));
        }
        self.add([content, with_options].into_iter().chain(edges.into_iter().flatten()));
        Ok(true)
    }

    /// Fails if a file was imported with other times, because its rows would now get other keys.
    fn check_times(&mut self, file: &SourceFile, first_row: u64, settings: &Settings) -> Result<(), Error> {
        let spec = &settings.spec;
        let uses_time_zone = !spec.keeps_file_times() || settings.select_mentions(preset::readings::LOCAL_TIME);
        let times = ImportSpec {
            time_zone: spec.time_zone.clone().filter(|time_zone| uses_time_zone && time_zone != "UTC"),
            time_format: self.own_options(settings).time_format,
            stamp: spec.readings.map(|readings| readings.stamp),
            ..ImportSpec::default()
        };
        let with_options = tagged(first_row, &times.to_toml());
        if self.has(first_row) && !self.has(with_options) {
            return Err(other_options(file));
        }
        if self.options.existing.as_ref().map_or(0, |table| table.sources.len()) + self.added.len() < KEYED_DIGESTS_MAX
        {
            self.add([first_row, with_options]);
        }
        Ok(())
    }

    /// Returns the options of this import, without a time and a format that are the table's. The first import may infer
    /// those after it has recorded its files.
    fn own_options(&self, settings: &Settings) -> ImportSpec {
        let mut own = settings.chosen.clone();
        let is_first = self.options.existing.is_none() || (settings.spec.preset.is_some() && settings.stored.is_none());
        let table = if is_first { own.clone() } else { settings.stored.clone().unwrap_or_default() };
        own.time.take_if(|time| table.time.as_ref() == Some(time));
        own.time_format.take_if(|format| table.time_format.as_ref() == Some(format));
        own
    }

    fn has(&self, digest: u64) -> bool {
        self.added.contains(&digest) || self.options.existing.as_ref().is_some_and(|old| old.sources.contains(&digest))
    }

    fn add(&mut self, digests: impl IntoIterator<Item = u64>) {
        let new: Vec<u64> = digests.into_iter().filter(|digest| !self.has(*digest)).collect();
        self.added.extend(new);
    }
}

fn tagged(digest: u64, tag: &str) -> u64 {
    xxh3_64_with_seed(tag.as_bytes(), digest)
}

fn other_options(file: &SourceFile) -> Error {
    Error::usage(format!("{} was imported before with other options, and its rows are still in the table", file.name))
        .naming_file()
        .with_hint("add --replace, which discards all rows of the table, and name all of its files")
}
