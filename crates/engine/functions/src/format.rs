//! PostgreSQL's `format(template, value, …)`; see "String Functions and Operators" in its manual.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use datafusion::common::cast::as_string_array;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use overlay_core::quote;

use crate::string_limits::{BATCH_STRING_BYTES_MAX, CONSTANT_BYTES_MAX, with_size_limits};
use crate::{sql_err, sql_error};

/// The keywords that `%I` quotes: all that `pg_get_keywords()` of PostgreSQL 15 does not list as unreserved.
const KEYWORDS: &str = "all analyse analyze and any array as asc asymmetric authorization between bigint binary bit \
    boolean both case cast char character check coalesce collate collation column concurrently constraint create \
    cross current_catalog current_date current_role current_schema current_time current_timestamp current_user dec \
    decimal default deferrable desc distinct do else end except exists extract false fetch float for foreign freeze \
    from full grant greatest group grouping having ilike in initially inner inout int integer intersect interval \
    into is isnull join lateral leading least left like limit localtime localtimestamp national natural nchar none \
    normalize not notnull null nullif numeric offset on only or order out outer overlaps overlay placing position \
    precision primary real references returning right row select session_user setof similar smallint some substring \
    symmetric table tablesample then time timestamp to trailing treat trim true union unique user using values \
    varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest \
    xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let function = ScalarUDF::new_from_impl(Format(Signature::user_defined(Volatility::Immutable)));
        with_size_limits(vec![Arc::new(function)]).swap_remove(0)
    });
    Arc::clone(&FUNCTION)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Format(Signature);

impl ScalarUDFImpl for Format {
    fn name(&self) -> &str {
        "format"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    /// Casts the values to text, except for booleans, which `format` writes differently.
    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if types.is_empty() || types.iter().any(|data_type| data_type.is_nested() || data_type.is_binary()) {
            return sql_err!(UndefinedFunction, "invalid arguments; use format('%s', value), without arrays or bytea");
        }
        let coerce =
            |data_type: &DataType| if *data_type == DataType::Boolean { DataType::Boolean } else { DataType::Utf8 };
        Ok(types.iter().map(coerce).collect())
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let columns = ColumnarValue::values_to_arrays(&args.args)?;
        let columns = columns.iter().map(to_strings).collect::<Result<Vec<_>>>()?;
        let Some((templates, columns)) = columns.split_first() else {
            return internal_err!("format lacks its template");
        };
        let limit = if is_constant { CONSTANT_BYTES_MAX } else { BATCH_STRING_BYTES_MAX };
        let mut output = Output { text: String::new(), earlier_bytes: 0, limit: limit as usize };
        let mut results = StringBuilder::new();
        for (row, template) in templates.iter().enumerate() {
            let Some(template) = template else {
                results.append_null();
                continue;
            };
            expand(template, Values { columns, row, next: 0 }, &mut output)?;
            results.append_value(&output.text);
            output.earlier_bytes += output.text.len();
            output.text.clear();
        }
        let results = results.finish();
        if is_constant {
            return ScalarValue::try_from_array(&results, 0).map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(Arc::new(results)))
    }
}

fn to_strings(values: &ArrayRef) -> Result<StringArray> {
    match values.as_boolean_opt() {
        Some(flags) => Ok(flags.iter().map(|flag| flag.map(|flag| if flag { "t" } else { "f" })).collect()),
        None => Ok(as_string_array(values.as_ref())?.clone()),
    }
}

/// The text of the current row, within the size limit of the call.
struct Output {
    text: String,
    /// The size of the earlier rows.
    earlier_bytes: usize,
    limit: usize,
}

impl Output {
    /// Appends `count` copies of `text`.
    fn push(&mut self, text: &str, count: usize) -> Result<()> {
        if self.earlier_bytes + self.text.len() + text.len() * count > self.limit {
            return sql_err!(
                ProgramLimitExceeded,
                "format exceeds the limit of {} bytes of text in one call",
                self.limit
            );
        }
        self.text.extend(std::iter::repeat_n(text, count));
        Ok(())
    }
}

/// The arguments of one row that follow the template.
struct Values<'a> {
    columns: &'a [StringArray],
    row: usize,
    /// The index of the argument after the one that was used last.
    next: usize,
}

impl<'a> Values<'a> {
    /// Returns the argument with this index, or else the next one.
    fn take(&mut self, index: Option<usize>) -> Result<Option<&'a str>> {
        let index = index.unwrap_or(self.next);
        let Some(column) = self.columns.get(index) else {
            return sql_err!(InvalidParameterValue, "too few arguments for format()");
        };
        self.next = index + 1;
        Ok(column.is_valid(self.row).then(|| column.value(self.row)))
    }
}

/// Replaces each `%[position$][-][width]type`. The width is a number, `*` or `*position$`.
fn expand(mut template: &str, mut values: Values<'_>, output: &mut Output) -> Result<()> {
    while let Some((text, specifier)) = template.split_once('%') {
        output.push(text, 1)?;
        if let Some(rest) = specifier.strip_prefix('%') {
            output.push("%", 1)?;
            template = rest;
            continue;
        }
        let (index, flags) = split_position(specifier)?;
        let (width, rest) = split_width(flags.trim_start_matches('-'), &mut values)?;
        let value = match rest.chars().next() {
            Some('s') => values.take(index)?.unwrap_or_default().to_owned(),
            Some('I') => quote_identifier(values.take(index)?)?,
            Some('L') => values.take(index)?.map_or_else(|| "NULL".to_owned(), quote_literal),
            _ => {
                return sql_err!(
                    InvalidParameterValue,
                    "invalid format() specifier; use %s, %I, %L, or %% for a single %"
                );
            }
        };
        let padding = (width.unsigned_abs() as usize).saturating_sub(value.chars().count());
        if flags.starts_with('-') || width < 0 {
            output.push(&value, 1)?;
            output.push(" ", padding)?;
        } else {
            output.push(" ", padding)?;
            output.push(&value, 1)?;
        }
        template = &rest[1..];
    }
    output.push(template, 1)
}

/// Splits off a leading `position$`, and returns the index of that argument.
fn split_position(text: &str) -> Result<(Option<usize>, &str)> {
    let (digits, rest) = split_digits(text);
    let Some(rest) = rest.strip_prefix('$') else { return Ok((None, text)) };
    match digits.parse::<usize>() {
        Ok(position @ 1..) => Ok((Some(position - 1), rest)),
        _ => {
            sql_err!(InvalidParameterValue, "invalid position {digits:.20}$ in format(); arguments are numbered from 1")
        }
    }
}

/// Splits off a leading width. One that is absent or NULL is 0.
fn split_width<'a>(text: &'a str, values: &mut Values<'_>) -> Result<(i32, &'a str)> {
    let (width, rest) = match text.strip_prefix('*') {
        Some(position) => {
            let (index, rest) = split_position(position)?;
            (values.take(index)?.unwrap_or_default(), rest)
        }
        None => split_digits(text),
    };
    if width.is_empty() {
        return Ok((0, rest));
    }
    let invalid = |_| sql_error!(InvalidParameterValue, "invalid width {width:.20} in format(); use a 32-bit integer");
    Ok((width.trim().parse::<i32>().map_err(invalid)?, rest))
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

fn quote_identifier(name: Option<&str>) -> Result<String> {
    let Some(name) = name else {
        return sql_err!(InvalidParameterValue, "null values cannot be formatted as an SQL identifier");
    };
    let is_plain = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !KEYWORDS.split(' ').any(|keyword| keyword == name);
    Ok(if is_plain { name.to_owned() } else { quote::identifier(name) })
}

fn quote_literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!("{prefix}{}", quote::literal(&text.replace('\\', "\\\\")))
}
