//! The scores of all strategies for one workload, and their text form.

use std::fmt;

/// A column's heading, which includes the unit, and its number of decimals.
pub(crate) type Column = (&'static str, usize);

/// The scores of all strategies for one workload.
#[derive(Debug, Clone, PartialEq)]
pub struct Table {
    pub(crate) title: &'static str,
    pub(crate) columns: &'static [Column],
    /// The name of each strategy and one value per column. The strategy under test comes last.
    pub(crate) rows: Vec<(&'static str, Vec<f64>)>,
}

impl Table {
    /// Returns the value of a strategy in the column with this heading.
    pub fn value(&self, strategy: &str, heading: &str) -> Option<f64> {
        let column = self.columns.iter().position(|(other, _)| *other == heading)?;
        self.rows.iter().rfind(|(name, _)| *name == strategy).map(|(_, values)| values[column])
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name_width = self.rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        write!(f, "{}\n  {:name_width$}", self.title, "strategy")?;
        self.columns.iter().try_for_each(|(heading, _)| write!(f, "  {heading}"))?;
        for (index, (name, values)) in self.rows.iter().enumerate() {
            let mark = if index + 1 == self.rows.len() { '*' } else { ' ' };
            write!(f, "\n{mark} {name:name_width$}")?;
            for ((heading, decimals), value) in self.columns.iter().zip(values) {
                write!(f, "  {value:width$.decimals$}", width = heading.len())?;
            }
        }
        writeln!(f)
    }
}
