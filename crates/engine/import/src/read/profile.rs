//! Summarizes the values of a column over the whole input. Profiles of blocks and files are merged in any grouping.

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::{DataType, TimeUnit};
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;
use crate::rejects::shorten;
use crate::sql_types::{common_type, utc_timestamp};
use crate::strings::{as_text, to_text};
use crate::values::time::{DateOrder, TimeFormat};
use crate::values::{Classes, number};

/// The size of the sketch that counts distinct values, with a standard error of about 6%.
const HASHES_MAX: usize = 256;

/// The number of words that are kept to explain why a column is not numeric.
const WORDS_MAX: usize = 3;

/// One column of a block as a reader returns it.
#[derive(Clone)]
pub struct Column {
    /// The name in the input. The labels of a block are distinct.
    pub label: String,
    pub origin: Origin,
    /// A text column, unless the origin is typed and not a string.
    pub values: ArrayRef,
}

/// Determines how the type of a column is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The type is inferred from the values.
    Text,
    /// Like `Text`, but the column may only be the result of a trailing delimiter. It is dropped if it has no values.
    Unnamed,
    /// Like `Text`, but some numbers or booleans were JSON strings, so the inferred type is a string.
    Quoted,
    /// The input states the type.
    Typed,
}

/// The statistics of a column, from which its type is inferred.
#[derive(Debug, Clone, Default)]
pub struct Profile {
    /// The name in the table. It is assigned when the column is staged.
    pub name: String,
    pub label: String,
    /// The number of rows that are not null.
    pub values: u64,
    /// The number of rows that have this column, even if it is null.
    pub stated_rows: u64,
    /// The number of distinct numbers and dates in each block, less that of its other strings.
    pub typed_balance: i64,
    /// The classes of all strings.
    pub classes: Classes,
    /// Whether some input states no type.
    pub has_text: bool,
    /// Whether the origin is not always [`Origin::Unnamed`].
    pub is_named: bool,
    /// The distinct stated types of the blocks that have values. Strings are `Utf8`.
    pub types: Vec<DataType>,
    /// The stated type of a block without values.
    pub empty_type: Option<DataType>,
    /// Whether some wide decimal does not survive conversion to `DOUBLE`.
    pub needs_decimal: bool,
    /// The first distinct values of class `TEXT`.
    pub words: Vec<String>,
    /// The first string, or an empty one.
    pub first_value: String,
    /// The first value that looks like a date.
    pub date_example: Option<String>,
    /// The smallest distinct hashes of the strings, ascending: the KMV sketch of Bar-Yossef et al. (2002).
    smallest_hashes: Vec<u64>,
}

impl Profile {
    pub fn of(column: &Column, format: Option<&TimeFormat>) -> Result<Profile, Error> {
        let array = &column.values;
        let mut profile = Profile {
            label: column.label.clone(),
            stated_rows: array.len() as u64,
            values: (array.len() - array.null_count()) as u64,
            classes: if column.origin == Origin::Quoted { Classes::TEXT } else { Classes::default() },
            has_text: column.origin != Origin::Typed,
            is_named: column.origin != Origin::Unnamed,
            ..Profile::default()
        };
        if column.origin == Origin::Typed {
            let data_type = if as_text(array).is_some() { DataType::Utf8 } else { array.data_type().clone() };
            if is_wide_decimal(&data_type) {
                let survives = |(_, values): (_, &arrow::array::StringArray)| {
                    values.iter().flatten().all(number::survives_as_double)
                };
                profile.needs_decimal = !as_text(&to_text(array)?).is_some_and(survives);
            }
            match profile.values {
                0 => profile.empty_type = Some(data_type),
                _ => profile.types.push(data_type),
            }
        }
        profile.first_value = as_text(array)
            .and_then(|(_, values)| values.iter().next()?)
            .map(|first| shorten(first.trim()))
            .unwrap_or_default();
        for value in as_text(array).iter().flat_map(|(_, values)| values.iter().flatten()) {
            let classes = Classes::of(value, format);
            profile.classes |= classes;
            profile.typed_balance +=
                i64::from(classes.any(Classes::NUMERIC | Classes::DATES)) - i64::from(classes.any(Classes::TEXT));
            if classes.any(Classes::TEXT) {
                profile.add_word(value);
            } else if classes.any(Classes::DATES) && profile.date_example.is_none() {
                profile.date_example = Some(shorten(value.trim()));
            }
            profile.add_hash(xxh3_64(value.as_bytes()));
        }
        Ok(profile)
    }

    pub fn merge(&mut self, other: Profile) {
        self.values += other.values;
        self.stated_rows += other.stated_rows;
        self.typed_balance += other.typed_balance;
        self.classes |= other.classes;
        self.has_text |= other.has_text;
        self.is_named |= other.is_named;
        self.needs_decimal |= other.needs_decimal;
        for data_type in other.types {
            if !self.types.contains(&data_type) {
                self.types.push(data_type);
            }
        }
        if self.first_value.is_empty() {
            self.first_value = other.first_value;
        }
        self.empty_type = self.empty_type.take().or(other.empty_type);
        self.date_example = self.date_example.take().or(other.date_example);
        other.words.iter().for_each(|word| self.add_word(word));
        other.smallest_hashes.into_iter().for_each(|hash| self.add_hash(hash));
    }

    fn add_word(&mut self, word: &str) {
        if self.words.len() < WORDS_MAX && !self.words.contains(&shorten(word)) {
            self.words.push(shorten(word));
        }
    }

    fn add_hash(&mut self, hash: u64) {
        if self.smallest_hashes.get(HASHES_MAX - 1).is_none_or(|largest| hash < *largest)
            && let Err(position) = self.smallest_hashes.binary_search(&hash)
        {
            self.smallest_hashes.truncate(HASHES_MAX - 1);
            self.smallest_hashes.insert(position, hash);
        }
    }

    /// Returns whether some value is neither null nor a null marker.
    pub fn has_values(&self) -> bool {
        !self.types.is_empty() || self.classes.any(Classes::VALUES)
    }

    /// Returns whether some timestamp states no time zone.
    pub fn has_local_times(&self) -> bool {
        self.classes.any(Classes::NAIVE)
            || self.types.iter().any(|stated| matches!(stated, DataType::Timestamp(_, None)))
    }

    /// Estimates the number of distinct strings.
    pub fn distinct_strings(&self) -> u64 {
        match self.smallest_hashes.get(HASHES_MAX - 1) {
            Some(largest) => ((HASHES_MAX - 1) as f64 * (u64::MAX as f64 / *largest as f64)) as u64,
            None => self.smallest_hashes.len() as u64,
        }
    }

    /// Returns the narrowest type that holds every value. Strings are `Utf8`.
    pub fn inferred_type(&self, has_decimal_comma: bool) -> DataType {
        let narrowed = |data_type: &DataType| match is_wide_decimal(data_type) && !self.needs_decimal {
            true => DataType::Float64,
            false => data_type.clone(),
        };
        let of_text = (self.has_text && self.classes.any(Classes::VALUES)).then(|| self.text_type(has_decimal_comma));
        let common = self.types.iter().map(narrowed).chain(of_text).reduce(|a, b| common_type(a, &b));
        common.or(self.empty_type.as_ref().map(narrowed)).unwrap_or(DataType::Utf8)
    }

    fn text_type(&self, has_decimal_comma: bool) -> DataType {
        use Classes as C;
        let classes = self.classes;
        let is_dated = match self.date_order() {
            _ if classes.any(C::MATCHES_FORMAT) => self.matches_format() && !classes.any(C::NUMERIC),
            Some(_) => classes.only(C::YEAR_FIRST | C::DAY_FIRST | C::MONTH_FIRST | C::EITHER_FIRST),
            None => false,
        };
        match () {
            () if classes.only(C::BOOLEAN) => DataType::Boolean,
            () if classes.only(C::INTEGER | C::LONG_INTEGER) => DataType::Int64,
            () if classes.only(C::INTEGER | C::fractions(has_decimal_comma)) => DataType::Float64,
            () if is_dated && !(classes.any(C::HAS_NANOSECONDS) && classes.any(C::DISTANT)) => self.time_type(),
            () => DataType::Utf8,
        }
    }

    /// Returns the type of the column if it is read as times.
    pub fn time_type(&self) -> DataType {
        match self.classes {
            classes if classes.any(Classes::HAS_NANOSECONDS) => utc_timestamp(TimeUnit::Nanosecond),
            classes if classes.any(Classes::HAS_TIME) || !classes.any(Classes::VALUES) => {
                utc_timestamp(TimeUnit::Microsecond)
            }
            _ => DataType::Date32,
        }
    }

    /// Returns whether there are strings, and all match the time format of the spec.
    pub fn matches_format(&self) -> bool {
        self.classes.any(Classes::MATCHES_FORMAT) && !self.classes.any(Classes::DIFFERS_FROM_FORMAT)
    }

    /// Returns the order of the numbers in the dates, or `None` if the values do not prove one.
    pub fn date_order(&self) -> Option<DateOrder> {
        match (self.classes.any(Classes::DAY_FIRST), self.classes.any(Classes::MONTH_FIRST)) {
            (true, false) => Some(DateOrder::Day),
            (false, true) => Some(DateOrder::Month),
            (false, false) if !self.classes.any(Classes::EITHER_FIRST) => (self.classes.any(Classes::YEAR_FIRST)
                || !self.classes.any(Classes::SHORT_YEAR))
            .then_some(DateOrder::Year),
            _ => None,
        }
    }
}

/// Returns whether the type is a decimal that may exceed 64 bits. Products of such decimals overflow easily.
pub fn is_wide_decimal(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Decimal128(19.., _) | DataType::Decimal256(19.., _))
}
