//! `--wide`: turns readings into one row per site and time, in the form that R's openair package expects.
//!
//! The columns are known only after the last row, so the client holds the whole result, as R does.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Float64Array, RecordBatch, StringArray, TimestampSecondArray, new_null_array,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Schema, TimeUnit, TimestampSecondType};
use overlay_air_rules::daily::Rules;
use overlay_core::plural::plural;

/// The maximum number of readings, and of cells in the output. Each takes up to 32 bytes.
const VALUES_MAX: usize = if cfg!(test) { 8 } else { 50_000_000 };

/// The parameters whose name in openair is not ours in lower case.
const OPENAIR_NAMES: [(&str, &str); 2] = [("OZONE", "o3"), ("TEMP", "air_temp")];

/// The readings so far.
#[derive(Default)]
pub struct WideTable {
    sites: Vec<Site>,
    /// The index in `sites` of each ID and source.
    site_numbers: BTreeMap<[String; 2], usize>,
    /// A number for each parameter, unit and variant.
    column_numbers: BTreeMap<[String; 3], usize>,
    readings: Vec<Reading>,
    time_zone: Option<Arc<str>>,
}

struct Site {
    id: String,
    name: String,
    position: [Option<f64>; 2],
}

struct Reading {
    site: usize,
    time: i64,
    column: usize,
    /// NaN if it is missing.
    value: f64,
}

impl WideTable {
    /// Returns the number of rows that were added.
    pub fn rows(&self) -> u64 {
        self.readings.len() as u64
    }

    /// Adds rows of a table of readings or observations, or of one of their views.
    pub fn add(&mut self, schema: &Schema, batch: &RecordBatch) -> Result<(), Box<dyn Error>> {
        const TIME: &[&str] = &["utc", "day"];
        const VALUE: &[&str] = &["value", "raw_concentration"];
        const ID: &[&str] = &["site_id", "full_aqs_id"];
        let find = |names: &[&str]| names.iter().find_map(|name| Some(batch.column(schema.index_of(name).ok()?)));
        if let Some(names) = [TIME, ID, &["parameter"], VALUE].into_iter().find(|names| find(names).is_none()) {
            return Err(format!("--wide needs a column named {}", names.join(" or ")).into());
        }
        check_size(self.readings.len() + batch.num_rows())?;
        if let Some(DataType::Timestamp(_, time_zone)) = find(TIME).map(Array::data_type) {
            self.time_zone.clone_from(time_zone);
        }
        let read = |names: &[&str], to: DataType| {
            find(names).map_or(Ok(new_null_array(&to, batch.num_rows())), |column| cast(column, &to))
        };
        let text = |names| read(names, DataType::Utf8).map(|column| column.as_string::<i32>().clone());
        let number = |names| read(names, DataType::Float64).map(|column| column.as_primitive::<Float64Type>().clone());
        let times = read(TIME, DataType::Timestamp(TimeUnit::Second, self.time_zone.clone()))?;
        let keys = [text(ID)?, text(&["source"])?, text(&["parameter"])?, text(&["unit"])?, text(&["variant"])?];
        let names = text(&["site_name"])?;
        let values = number(VALUE)?;
        let position = [number(&["latitude"])?, number(&["longitude"])?];

        let valid = find(&["valid"]).and_then(|column| column.as_boolean_opt());
        let mut known = HashMap::new();
        for (row, (time, value)) in times.as_primitive::<TimestampSecondType>().iter().zip(&values).enumerate() {
            let time = time.ok_or("--wide needs a time in every row")?;
            let key = keys.each_ref().map(|key| if key.is_valid(row) { key.value(row) } else { "" });
            let (site, column) = *known.entry(key).or_insert_with(|| {
                let [id, source, parameter, unit, variant] = key.map(str::to_owned);
                let site = *self.site_numbers.entry([id.clone(), source]).or_insert_with(|| {
                    let name = if names.is_valid(row) { names.value(row).to_owned() } else { id.clone() };
                    let position = position.each_ref().map(|degrees| degrees.is_valid(row).then(|| degrees.value(row)));
                    self.sites.push(Site { id, name, position });
                    self.sites.len() - 1
                });
                let count = self.column_numbers.len();
                (site, *self.column_numbers.entry([parameter, unit, variant]).or_insert(count))
            });
            let value = value.filter(|_| valid.is_none_or(|valid| valid.value(row)));
            self.readings.push(Reading { site, time, column, value: value.unwrap_or(f64::NAN) });
        }
        Ok(())
    }

    /// Returns the rows, sorted by site and time, and a note that gives the units.
    pub fn finish(mut self) -> Result<(RecordBatch, String), Box<dyn Error>> {
        self.make_site_names_unique();
        let mut ranks = vec![0; self.sites.len()];
        self.site_numbers.values().enumerate().for_each(|(rank, site)| ranks[*site] = rank);
        // Sorting by value too makes a mean independent of the order in which nodes respond.
        self.readings.sort_unstable_by_key(|reading| (ranks[reading.site], reading.time, reading.value.to_bits()));
        let rows: Vec<&[Reading]> = self.readings.chunk_by(|a, b| (a.site, a.time) == (b.site, b.time)).collect();
        check_size(rows.len() * self.column_numbers.len())?;

        let sites = || rows.iter().map(|row| &self.sites[row[0].site]);
        let times = TimestampSecondArray::from_iter_values(rows.iter().map(|row| row[0].time));
        let mut columns: Vec<(String, ArrayRef)> = vec![
            ("date".to_owned(), Arc::new(times.with_timezone(self.time_zone.clone().unwrap_or_else(|| "UTC".into())))),
            ("site".to_owned(), Arc::new(StringArray::from_iter_values(sites().map(|site| &site.name)))),
            ("code".to_owned(), Arc::new(StringArray::from_iter_values(sites().map(|site| &site.id)))),
            ("latitude".to_owned(), Arc::new(sites().map(|site| site.position[0]).collect::<Float64Array>())),
            ("longitude".to_owned(), Arc::new(sites().map(|site| site.position[1]).collect::<Float64Array>())),
        ];
        let mut notes = vec![format!("--wide wrote {}", plural(rows.len(), "row"))];
        let mut averaged = 0usize;
        for (key, column) in &self.column_numbers {
            let rules = Rules::new(&key[0], &key[1]);
            let means = rows.iter().map(|row| {
                let readings = row.iter().filter(|reading| reading.column == *column && !reading.value.is_nan());
                let (count, mean) = rules.kind.average(readings.map(|reading| reading.value));
                averaged += usize::from(count > 1);
                mean
            });
            let name = self.column_name(key);
            notes.extend((!key[1].is_empty()).then(|| format!("{name} in {}", key[1])));
            columns.push((name, Arc::new(means.collect::<Float64Array>())));
        }
        notes.extend((averaged > 0).then(|| format!("{} averaged over several monitors", plural(averaged, "value"))));
        Ok((RecordBatch::try_from_iter(columns)?, notes.join(", ")))
    }

    /// openair tells sites apart by name, but names such as `N/A` repeat.
    fn make_site_names_unique(&mut self) {
        let mut counts = HashMap::new();
        self.sites.iter().for_each(|site| *counts.entry(site.name.clone()).or_insert(0) += 1);
        for ([id, source], site) in &self.site_numbers {
            let name = &mut self.sites[*site].name;
            if counts[name] > 1 {
                *name = format!("{name} ({})", format!("{source} {id}").trim_start());
            }
        }
    }

    /// Names a column after its parameter, and after its unit and variant if the parameter has several.
    fn column_name(&self, key: &[String; 3]) -> String {
        let name = OPENAIR_NAMES.iter().find(|(ours, _)| *ours == key[0]).map_or(key[0].as_str(), |(_, theirs)| theirs);
        let differs =
            |part: &usize| self.column_numbers.keys().any(|other| other[0] == key[0] && other[*part] != key[*part]);
        let parts = std::iter::once(name).chain([1, 2].into_iter().filter(differs).map(|part| key[part].as_str()));
        let words = parts.flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric() && c != '.'));
        words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_").to_lowercase()
    }
}

fn check_size(values: usize) -> Result<(), Box<dyn Error>> {
    match values <= VALUES_MAX {
        true => Ok(()),
        false => Err(format!("--wide holds at most {VALUES_MAX} values; select fewer sites or days").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts readings at different times, with one letter of `parameters` each.
    fn convert(parameters: &str) -> Result<usize, Box<dyn Error>> {
        let rows = parameters.len();
        let batch = RecordBatch::try_from_iter([
            ("utc", Arc::new(TimestampSecondArray::from_iter_values(0..rows as i64)) as ArrayRef),
            ("site_id", Arc::new(StringArray::new_repeated("1", rows))),
            ("parameter", Arc::new(StringArray::from_iter_values(parameters.as_bytes().iter().map(u8::to_string)))),
            ("value", Arc::new(Float64Array::from_value(1.0, rows))),
        ])?;
        let mut table = WideTable::default();
        table.add(&batch.schema(), &batch)?;
        Ok(table.finish()?.0.num_rows())
    }

    #[test]
    fn limits_readings_and_cells() {
        assert_eq!(
            ["aaaaaaaa", "aaaaaaaaa", "aabb", "abc"].map(|list| convert(list).ok()),
            [Some(8), None, Some(4), None]
        );
    }
}
