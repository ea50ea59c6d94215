//! The air-quality SQL functions `aqi`, `aqi_category`, `aqi_category_name`, `aqi_color` and `is_mobile`.
//!
//! They apply the rules in [`overlay_ingest::airnow::air_quality`] to columns. Input that those rules do not cover is
//! an error and never NULL. Examples are an unknown AirNow parameter and a date before the supported AQI standards.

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

/// Returns the functions, for registration in a session.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 5]> = LazyLock::new(|| {
        [
            (Function::Aqi, "aqi", DataType::Int32),
            (Function::Category, "aqi_category", DataType::Int8),
            (Function::CategoryName, "aqi_category_name", DataType::Utf8),
            (Function::Color, "aqi_color", DataType::Utf8),
            (Function::IsMobile, "is_mobile", DataType::Boolean),
        ]
        .map(|(function, name, return_type)| {
            let signature = Signature::user_defined(Volatility::Immutable);
            Arc::new(ScalarUDF::new_from_impl(AirQuality { function, name, return_type, signature }))
        })
    });
    FUNCTIONS.iter().cloned()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AirQuality {
    function: Function,
    name: &'static str,
    return_type: DataType,
    signature: Signature,
}

impl AirQuality {
    /// Returns the correct usage, for error messages.
    fn usage(&self) -> &'static str {
        match self.function {
            Function::Aqi => {
                "aqi(parameter, concentration, '2012' | '2024' | utc), for example aqi(parameter, concentration, \
                     utc)"
            }
            Function::Category => "aqi_category(aqi) with an index value, not a category",
            Function::CategoryName => "aqi_category_name(aqi) with an index value, not a category",
            Function::Color => "aqi_color(aqi) with an index value, not a category",
            Function::IsMobile => "is_mobile(full_aqs_id)",
        }
    }
}

/// Coerces a string argument. Dictionaries are preserved, so that each distinct string is processed once.
fn coerce_string(data_type: &DataType) -> Option<DataType> {
    match data_type {
        DataType::Dictionary(_, values) if **values == DataType::Utf8 => Some(data_type.clone()),
        DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8 | DataType::Null | DataType::Dictionary(..) => {
            Some(DataType::Utf8)
        }
        _ => None,
    }
}

/// Coerces an AQI argument. Fractional values such as averages are rounded later. Int8 is rejected because it is the
/// type of a category number (1 to 6), which would always be classified as "Good" if passed by mistake.
fn coerce_index(data_type: &DataType) -> Option<DataType> {
    let is_index = data_type.is_null() || (data_type.is_numeric() && *data_type != DataType::Int8);
    is_index.then_some(DataType::Float64)
}

fn coerce_concentration(data_type: &DataType) -> Option<DataType> {
    (data_type.is_numeric() || data_type.is_null()).then_some(DataType::Float64)
}

/// Coerces the argument that selects the standard, which is either its name or a time.
fn coerce_standard(data_type: &DataType) -> Option<DataType> {
    match data_type {
        DataType::Timestamp(_, Some(_)) => Some(DataType::Timestamp(TimeUnit::Second, Some("UTC".into()))),
        DataType::Timestamp(_, None) | DataType::Date32 => Some(DataType::Timestamp(TimeUnit::Second, None)),
        other => coerce_string(other),
    }
}

impl ScalarUDFImpl for AirQuality {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arg_types: &[DataType]) -> Result<Vec<DataType>> {
        let types = match (self.function, arg_types) {
            (Function::Aqi, [parameter, concentration, standard]) => {
                vec![coerce_string(parameter), coerce_concentration(concentration), coerce_standard(standard)]
            }
            (Function::Category | Function::CategoryName | Function::Color, [index]) => vec![coerce_index(index)],
            (Function::IsMobile, [id]) => vec![coerce_string(id)],
            _ => vec![None],
        };
        match types.into_iter().collect() {
            Some(types) => Ok(types),
            None => plan_err!("invalid arguments; use {}", self.usage()),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.return_type.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = args.args.iter().all(|value| matches!(value, ColumnarValue::Scalar(_)));
        let values = ColumnarValue::values_to_arrays(&args.args)?;
        let result: ArrayRef = match (self.function, values.as_slice()) {
            (Function::Aqi, [parameter, concentration, standard]) => {
                Arc::new(compute_aqi(parameter, concentration, standard)?)
            }
            (Function::Category, [index]) => Arc::new(categories(index)?),
            (Function::CategoryName, [index]) => {
                let names = categories(index)?.iter().map(|category| category_name(category?)).collect::<StringArray>();
                Arc::new(names)
            }
            (Function::Color, [index]) => {
                Arc::new(categories(index)?.iter().map(|category| category_color(category?)).collect::<StringArray>())
            }
            (Function::IsMobile, [id]) => {
                let lookup = StringLookup::new(id, is_mobile)?;
                Arc::new((0..id.len()).map(|row| lookup.get(row).copied()).collect::<BooleanArray>())
            }
            _ => return internal_err!("{} was called with {} arguments", self.name(), values.len()),
        };
        Ok(match is_constant {
            true => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
            false => ColumnarValue::Array(result),
        })
    }
}

/// The results of a function over a string column, computed once per dictionary entry if the column has a dictionary.
struct StringLookup<T> {
    results: Vec<Option<T>>,
    /// The dictionary key of each row, if the column has a dictionary.
    keys: Option<ArrayRef>,
}

impl<T> StringLookup<T> {
    fn new(column: &ArrayRef, function: impl Fn(&str) -> T) -> Result<StringLookup<T>> {
        let (values, keys) = match column.as_any_dictionary_opt() {
            Some(dictionary) => (Arc::clone(dictionary.values()), Some(cast(dictionary.keys(), &DataType::Int64)?)),
            None => (Arc::clone(column), None),
        };
        let Some(strings) = values.as_string_opt::<i32>() else {
            return internal_err!("expected a string array, got {}", values.data_type());
        };
        Ok(StringLookup { results: strings.iter().map(|text| text.map(&function)).collect(), keys })
    }

    /// Returns the result for `row`, or `None` if its string is NULL.
    fn get(&self, row: usize) -> Option<&T> {
        let index = match &self.keys {
            Some(keys) => {
                let keys = keys.as_primitive::<Int64Type>();
                keys.is_valid(row).then(|| usize::try_from(keys.value(row)).ok())??
            }
            None => row,
        };
        self.results.get(index)?.as_ref()
    }
}

/// Computes the AQI of each row. An invalid dictionary entry is an error only if a row uses it.
fn compute_aqi(parameter: &ArrayRef, concentration: &ArrayRef, standard: &ArrayRef) -> Result<Int32Array> {
    let parameters = StringLookup::new(parameter, |name| Parameter::from_name(name).ok_or_else(|| name.to_owned()))?;
    let concentrations = concentration.as_primitive::<Float64Type>();
    let standards = match standard.data_type() {
        DataType::Timestamp(..) => None,
        _ => Some(StringLookup::new(standard, |name| match name {
            "2012" => Ok(Standard::Revision2012),
            "2024" => Ok(Standard::Revision2024),
            other => Err(other.to_owned()),
        })?),
    };
    let aqi_at = |row: usize| -> Result<Option<i32>> {
        let Some(parameter) = parameters.get(row) else { return Ok(None) };
        let pollutant = match parameter {
            Ok(Parameter::Pollutant(pollutant)) => *pollutant,
            Ok(Parameter::WithoutIndex) => return Ok(None),
            Err(name) => {
                let valid_names = Parameter::names().collect::<Vec<_>>().join(", ");
                return exec_err!("unrecognized AirNow parameter {name:?}; valid parameters are {valid_names}");
            }
        };
        let standard = match &standards {
            Some(lookup) => match lookup.get(row) {
                Some(Ok(standard)) => *standard,
                Some(Err(name)) => {
                    return exec_err!(
                        "unrecognized AQI standard {name:?}; use '2012', '2024', or a timestamp such as the column utc"
                    );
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
    (0..parameter.len()).map(aqi_at).collect()
}

fn standard_at(seconds: i64, pollutant: Pollutant) -> Result<Standard> {
    let applicable = Date::from_unix_seconds(seconds).and_then(|day| Standard::in_effect_on(day, pollutant));
    match applicable {
        Some(standard) => Ok(standard),
        None => exec_err!(
            "no AQI standard is available for this date (from 2015-12-28 for ozone, 2013-03-18 for other \
             pollutants); name a standard, as in aqi(parameter, concentration, '2012')"
        ),
    }
}

fn categories(index: &ArrayRef) -> Result<Int8Array> {
    let Some(indices) = index.as_primitive_opt::<Float64Type>() else {
        return internal_err!("expected Float64 index values, got {}", index.data_type());
    };
    let category_of = |index: f64| if index.is_nan() { None } else { category(index.round() as i64) };
    Ok(indices.iter().map(|value| category_of(value?)).collect())
}
