//! Applies the patterns of a spec that find columns by their labels: `columns`, `unpivot.matching` and
//! `unpivot.headings`.

use arrow::array::new_null_array;
use overlay_core::table::dictionary_type;
use regex::Regex;

use super::compile;
use crate::read::profile::{Column, Origin};
use crate::read::shape::join;
use crate::strings::constant_text;
use crate::{Error, ImportSpec};

/// The compiled patterns. Each matches a whole label.
#[derive(Clone)]
pub struct Patterns {
    columns: Vec<(String, Vec<Regex>)>,
    pub unpivoted: Option<Regex>,
    headings: Vec<(String, Regex)>,
}

/// For each heading of a file, its name and its values, each with the first column that it describes.
#[derive(Debug, Clone, Default)]
pub struct Headings(Vec<(String, Vec<(usize, String)>)>);

impl Patterns {
    pub fn new(spec: &ImportSpec) -> Result<Patterns, Error> {
        let whole = |pattern: &String| compile(&format!(r"\A(?:{pattern})\z"));
        let columns = spec
            .columns
            .iter()
            .map(|(name, labels)| Ok((name.clone(), labels.as_slice().iter().map(whole).collect::<Result<_, _>>()?)));
        let headings = spec.unpivot.iter().flat_map(|unpivot| &unpivot.headings);
        Ok(Patterns {
            columns: columns.collect::<Result<_, Error>>()?,
            unpivoted: spec.unpivot.as_ref().and_then(|unpivot| unpivot.matching.as_ref()).map(whole).transpose()?,
            headings: headings.map(|(name, label)| Ok((name.clone(), whole(label)?))).collect::<Result<_, Error>>()?,
        })
    }

    /// Returns whether the spec's `columns` use this one.
    pub fn selects(&self, column: &Column) -> bool {
        self.columns.iter().flat_map(|(_, parts)| parts).any(|part| part.is_match(&column.label))
    }

    /// Returns the names of the spec's `columns` that none of `labels` provides.
    pub fn missing<'a>(&'a self, labels: &'a [String]) -> impl Iterator<Item = &'a String> {
        let is_found = |part: &Regex| labels.iter().any(|label| part.is_match(label));
        self.columns.iter().filter(move |(_, parts)| !parts.iter().all(is_found)).map(|(name, _)| name)
    }

    /// Returns the spec's `columns`, or `None` if it lists none.
    pub fn select(&self, columns: &[Column], rows: usize) -> Result<Option<Vec<Column>>, Error> {
        let selected = self.columns.iter().map(|(name, parts)| {
            let parts = parts.iter().map(|part| columns.iter().find(|column| part.is_match(&column.label)));
            match parts.collect::<Option<Vec<_>>>().as_deref() {
                None | Some([]) => Ok(constant(name, None, rows)),
                Some([column]) => Ok(Column { label: name.clone(), ..Column::clone(column) }),
                Some(parts) => join(parts, name),
            }
        });
        (!self.columns.is_empty()).then(|| selected.collect()).transpose()
    }

    /// Finds the headings among the records above a header.
    pub fn headings<'a>(&self, records: impl Iterator<Item = &'a [String]> + Clone) -> Headings {
        let values = |record: &[String]| -> Vec<_> {
            record.iter().cloned().enumerate().skip(1).filter(|(_, value)| !value.is_empty()).collect()
        };
        let found = self.headings.iter().map(|(name, label)| {
            let labelled = records.clone().filter(|record| record.first().is_some_and(|first| label.is_match(first)));
            (name.clone(), labelled.map(values).find(|values| !values.is_empty()).unwrap_or_default())
        });
        Headings(found.collect())
    }
}

impl Headings {
    /// Returns the headings of the column at `position`. A value extends to the right until the next one.
    pub fn of_column(&self, position: usize, rows: usize) -> impl Iterator<Item = Column> {
        self.0.iter().map(move |(name, values)| {
            constant(name, values.iter().rfind(|(start, _)| *start <= position).map(|(_, value)| value.as_str()), rows)
        })
    }
}

fn constant(name: &str, value: Option<&str>, rows: usize) -> Column {
    let values = value.map_or_else(|| new_null_array(&dictionary_type(), rows), |value| constant_text(value, rows));
    Column { label: name.to_owned(), origin: Origin::Text, values }
}
