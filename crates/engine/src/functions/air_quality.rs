//! What air quality means in SQL: `aqi`, `aqi_category`, `aqi_category_name`, `aqi_color` and `is_mobile`.
//!
//! The rules are [`overlay_ingest::airnow::air_quality`]'s; here they get columns. What is asked for that is not known there is
//! an error and never NULL: a name that AirNow does not have, a day on which other breakpoints counted.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int8Array, Int32Array, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimeUnit, TimestampSecondType};
use datafusion::common::{Result, ScalarValue, exec_err, internal_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use overlay_core::Date;
use overlay_ingest::airnow::air_quality::{
    Parameter, Pollutant, Standard, category, category_color, category_name, is_mobile,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Function {
    Aqi,
    Category,
    CategoryName,
    Color,
    IsMobile,
}

/// For the registry of a session.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 5]> = LazyLock::new(|| {
        [Function::Aqi, Function::Category, Function::CategoryName, Function::Color, Function::IsMobile].map(
            |function| {
                let signature = Signature::user_defined(Volatility::Immutable);
                Arc::new(ScalarUDF::new_from_impl(AirQuality { function, signature }))
            },
        )
    });
    FUNCTIONS.iter().cloned()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AirQuality {
    function: Function,
    signature: Signature,
}

impl AirQuality {
    /// What to write.
    fn usage(&self) -> &'static str {
        match self.function {
            Function::Aqi => {
                "aqi(parameter, concentration, '2012' | '2024' | utc), as in aqi(parameter, concentration, utc)"
            }
            Function::Category => "aqi_category(aqi) of an index, which a category is not",
            Function::CategoryName => "aqi_category_name(aqi) of an index, which a category is not",
            Function::Color => "aqi_color(aqi) of an index, which a category is not",
            Function::IsMobile => "is_mobile(full_aqs_id)",
        }
    }
}

/// A text as it is read here. Dictionaries are: each of their texts is looked at once.
fn as_text(data_type: &DataType) -> Option<DataType> {
    match data_type {
        DataType::Dictionary(_, values) if **values == DataType::Utf8 => Some(data_type.clone()),
        DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8 | DataType::Null | DataType::Dictionary(..) => {
            Some(DataType::Utf8)
        }
        _ => None,
    }
}

/// A mean of indices is rounded to one. Not a category, which is an Int8: taken for an index, all of them would be good.
fn as_index(data_type: &DataType) -> Option<DataType> {
    let is_index = data_type.is_null() || (data_type.is_numeric() && *data_type != DataType::Int8);
    is_index.then_some(DataType::Float64)
}

fn as_concentration(data_type: &DataType) -> Option<DataType> {
    (data_type.is_numeric() || data_type.is_null()).then_some(DataType::Float64)
}

/// Either the name of a standard, or a time.
fn as_standard(data_type: &DataType) -> Option<DataType> {
    match data_type {
        DataType::Timestamp(_, Some(_)) => Some(DataType::Timestamp(TimeUnit::Second, Some("UTC".into()))),
        DataType::Timestamp(_, None) | DataType::Date32 => Some(DataType::Timestamp(TimeUnit::Second, None)),
        other => as_text(other),
    }
}

impl ScalarUDFImpl for AirQuality {
    fn name(&self) -> &str {
        match self.function {
            Function::Aqi => "aqi",
            Function::Category => "aqi_category",
            Function::CategoryName => "aqi_category_name",
            Function::Color => "aqi_color",
            Function::IsMobile => "is_mobile",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let types = match (self.function, given) {
            (Function::Aqi, [parameter, concentration, standard]) => {
                vec![as_text(parameter), as_concentration(concentration), as_standard(standard)]
            }
            (Function::Category | Function::CategoryName | Function::Color, [index]) => vec![as_index(index)],
            (Function::IsMobile, [id]) => vec![as_text(id)],
            _ => vec![None],
        };
        match types.into_iter().collect() {
            Some(types) => Ok(types),
            None => plan_err!("write {}", self.usage()),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(match self.function {
            Function::Aqi => DataType::Int32,
            Function::Category => DataType::Int8,
            Function::CategoryName | Function::Color => DataType::Utf8,
            Function::IsMobile => DataType::Boolean,
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = args.args.iter().all(|value| matches!(value, ColumnarValue::Scalar(_)));
        let values = ColumnarValue::values_to_arrays(&args.args)?;
        let computed: ArrayRef = match (self.function, values.as_slice()) {
            (Function::Aqi, [parameter, concentration, standard]) => {
                Arc::new(indices(parameter, concentration, standard)?)
            }
            (Function::Category, [index]) => Arc::new(categories(index)?),
            (Function::CategoryName, [index]) => {
                let names = categories(index)?.iter().map(|found| category_name(found?)).collect::<StringArray>();
                Arc::new(names)
            }
            (Function::Color, [index]) => {
                Arc::new(categories(index)?.iter().map(|found| category_color(found?)).collect::<StringArray>())
            }
            (Function::IsMobile, [id]) => {
                let texts = TextLookup::of(id, is_mobile)?;
                Arc::new((0..id.len()).map(|row| texts.at(row).copied()).collect::<BooleanArray>())
            }
            _ => return internal_err!("{} was given {} arguments", self.name(), values.len()),
        };
        Ok(match is_constant {
            true => ColumnarValue::Scalar(ScalarValue::try_from_array(&computed, 0)?),
            false => ColumnarValue::Array(computed),
        })
    }
}

/// What became of the texts of a column, each distinct one worked out once where they are listed.
struct TextLookup<T> {
    of_values: Vec<Option<T>>,
    /// By row, where texts are listed.
    keys: Option<ArrayRef>,
}

impl<T> TextLookup<T> {
    fn of(column: &ArrayRef, work: impl Fn(&str) -> T) -> Result<TextLookup<T>> {
        let (values, keys) = match column.as_any_dictionary_opt() {
            Some(listed) => (Arc::clone(listed.values()), Some(cast(listed.keys(), &DataType::Int64)?)),
            None => (Arc::clone(column), None),
        };
        let Some(texts) = values.as_string_opt::<i32>() else {
            return internal_err!("texts came as {}", values.data_type());
        };
        Ok(TextLookup { of_values: texts.iter().map(|text| text.map(&work)).collect(), keys })
    }

    /// `None` where there is no text.
    fn at(&self, row: usize) -> Option<&T> {
        let place = match &self.keys {
            Some(keys) => {
                let keys = keys.as_primitive::<Int64Type>();
                keys.is_valid(row).then(|| usize::try_from(keys.value(row)).ok())??
            }
            None => row,
        };
        self.of_values.get(place)?.as_ref()
    }
}

/// The indices of concentrations. Nothing is said of a text that no row has.
fn indices(parameter: &ArrayRef, concentration: &ArrayRef, standard: &ArrayRef) -> Result<Int32Array> {
    let parameters = TextLookup::of(parameter, |name| Parameter::named(name).ok_or_else(|| name.to_owned()))?;
    let concentrations = concentration.as_primitive::<Float64Type>();
    let standards = match standard.data_type() {
        DataType::Timestamp(..) => None,
        _ => Some(TextLookup::of(standard, |name| match name {
            "2012" => Ok(Standard::Of2012),
            "2024" => Ok(Standard::Of2024),
            other => Err(other.to_owned()),
        })?),
    };
    let at = |row: usize| -> Result<Option<i32>> {
        let Some(parameter) = parameters.at(row) else { return Ok(None) };
        let pollutant = match parameter {
            Ok(Parameter::Pollutant(pollutant)) => *pollutant,
            Ok(Parameter::WithoutIndex) => return Ok(None),
            Err(name) => {
                let known = Parameter::names().collect::<Vec<_>>().join(", ");
                return exec_err!("AirNow has no parameter {name:?}; there are {known}");
            }
        };
        let standard = match &standards {
            Some(named) => match named.at(row) {
                Some(Ok(standard)) => *standard,
                Some(Err(name)) => {
                    return exec_err!("there is no standard {name:?}; write '2012', '2024', or a time such as utc");
                }
                None => return Ok(None),
            },
            None => {
                let times = standard.as_primitive::<TimestampSecondType>();
                if times.is_null(row) {
                    return Ok(None);
                }
                standard_at(times.value(row), pollutant)?
            }
        };
        Ok(concentrations.is_valid(row).then(|| pollutant.aqi(standard, concentrations.value(row))).flatten())
    };
    (0..parameter.len()).map(at).collect()
}

fn standard_at(seconds: i64, pollutant: Pollutant) -> Result<Standard> {
    let known = Date::of_unix_seconds(seconds).and_then(|day| Standard::on(day, pollutant));
    match known {
        Some(standard) => Ok(standard),
        None => exec_err!(
            "which index counted then is not known here: that of ozone is since 28 December 2015, the others since 18 March 2013; \
             '2012' or '2024' in the place of the time gives one all the same"
        ),
    }
}

fn categories(index: &ArrayRef) -> Result<Int8Array> {
    let Some(indices) = index.as_primitive_opt::<Float64Type>() else {
        return internal_err!("indices came as {}", index.data_type());
    };
    let category_of = |index: f64| if index.is_nan() { None } else { category(index.round() as i64) };
    Ok(indices.iter().map(|found| category_of(found?)).collect())
}
