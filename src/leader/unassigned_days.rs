//! Days that the data set has and no answer: those that are in no team's dates, and those of a team whose nodes do not
//! have their files. Nobody can be given them, so they are no holes, and answers are complete without them; but who
//! asks for their dates is told, and so is who looks after the cluster.

use std::collections::BTreeMap;

use overlay_cluster::routing::DatasetId;
use overlay_core::api::response::LeftOutDays;
use overlay_core::{Date, Team};

/// Such days of one data set, by date.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut {
    /// What the data set is called where it is asked, if it is not the first.
    table: Option<String>,
    days: BTreeMap<Date, LeftOutDay>,
}

/// One such day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOutDay {
    /// Whose it is; `None` if it is in no team's dates.
    pub team: Option<Team>,
    /// `None` where nobody has counted.
    pub rows: Option<u64>,
}

impl LeftOut {
    /// None yet of this data set; `tables` are the names of all.
    pub fn of(dataset: DatasetId, tables: &[String]) -> LeftOut {
        let table = dataset.of(tables).filter(|_| dataset != DatasetId::default()).cloned();
        LeftOut { table, days: BTreeMap::new() }
    }

    /// What the data set is called, if it is not the first.
    pub fn table(&self) -> &Option<String> {
        &self.table
    }

    /// Takes in what somebody says of a day that no node can be given. The first word of one who has counted stands.
    pub fn insert(&mut self, date: Date, day: LeftOutDay) {
        if self.days.get(&date).is_none_or(|known| known.rows.is_none()) {
            self.days.insert(date, day);
        }
    }

    /// The days, ascending. One without rows leaves nothing out.
    pub fn dates(&self) -> impl Iterator<Item = Date> + '_ {
        self.with_rows().map(|(date, _)| *date)
    }

    fn with_rows(&self) -> impl Iterator<Item = (&Date, &LeftOutDay)> {
        self.days.iter().filter(|(_, day)| day.rows != Some(0))
    }

    /// Those of them that are meant, neighbours together.
    pub fn days(&self, is_meant: impl Fn(&Date) -> bool) -> Vec<LeftOutDays> {
        let mut together: Vec<LeftOutDays> = Vec::new();
        for (date, LeftOutDay { team, rows }) in self.with_rows().filter(|(date, _)| is_meant(date)) {
            match together.last_mut() {
                Some(last) if last.to.next() == *date && last.team == *team => {
                    last.to = *date;
                    last.rows = last.rows.zip(*rows).map(|(before, rows)| before.saturating_add(rows));
                }
                _ => {
                    let (table, team) = (self.table.clone(), team.clone());
                    together.push(LeftOutDays { table, from: *date, to: *date, team, rows: *rows });
                }
            }
        }
        together
    }
}
