//! Binds values to statement parameters (`?` or `$1`).
//!
//! Each value is substituted as a literal at a position where the parser's own tokenizer finds a placeholder. A value
//! is therefore always a single literal, whatever it contains. Later stages, from validation to the plan cache, never
//! see parameters.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNano};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};
use overlay_columnar::text::values::as_intervals;
use overlay_core::quote;

use crate::limits::shape::tokenize_bounded;
use crate::rejection::{SQL_BYTES_MAX, SqlRejection};

/// The highest parameter number. Each parameter counts as an operator, so this equals the operator limit.
const PARAMETERS_MAX: usize = 500;

/// One occurrence of a parameter: its byte range in the statement and its 0-based index.
struct ParameterUse {
    bytes: Range<usize>,
    parameter: usize,
    /// The preceding keyword, or `NoKeyword`.
    preceding_keyword: Keyword,
}

/// Returns the statement with its parameters written as `$n`, for [`crate::parameter_types`], and the parameter count.
///
/// A string parameter that the planner accepts only as a constant is replaced by a dummy constant.
///
/// # Errors
/// Fails if the statement cannot be tokenized, or if a parameter appears where no value is allowed.
pub fn number_parameters(sql: &str) -> Result<(String, usize), SqlRejection> {
    let uses = find_parameters(sql)?;
    let numbered = substitute(sql, &uses, |usage| match usage.preceding_keyword {
        Keyword::ZONE => "'UTC'".to_owned(),
        Keyword::INTERVAL | Keyword::TO | Keyword::ESCAPE => "'1'".to_owned(),
        _ => format!("${}", usage.parameter + 1),
    });
    Ok((numbered, parameter_count(&uses)))
}

/// Substitutes the single row of `values` into the statement. The first column is the first parameter.
///
/// # Errors
/// Fails like [`number_parameters`], and also if the number of values differs from the number of parameters, or a value
/// cannot be written as a literal.
pub fn bind(sql: &str, values: &RecordBatch) -> Result<String, SqlRejection> {
    let uses = find_parameters(sql)?;
    let parameters = parameter_count(&uses);
    if parameters != values.num_columns() || values.num_rows() != 1 {
        return Err(SqlRejection::ParameterCountMismatch { parameters, values: values.num_columns() });
    }
    let literals = values.columns().iter().map(to_sql_literal).collect::<Result<Vec<_>, _>>()?;
    // A parameter may occur many times, so check the length before substituting.
    let length = uses.iter().fold(sql.len(), |length, usage| length + literals[usage.parameter].len());
    if length > SQL_BYTES_MAX {
        return Err(SqlRejection::TooLong(length));
    }
    Ok(substitute(sql, &uses, |usage| literals[usage.parameter].clone()))
}

fn substitute(sql: &str, uses: &[ParameterUse], replacement: impl Fn(&ParameterUse) -> String) -> String {
    let mut replaced = String::with_capacity(sql.len());
    let mut end = 0;
    for usage in uses {
        // Surround the replacement with spaces so that it cannot merge with an adjacent token.
        replaced.extend([&sql[end..usage.bytes.start], " ", &replacement(usage), " "]);
        end = usage.bytes.end;
    }
    replaced + &sql[end..]
}

fn parameter_count(uses: &[ParameterUse]) -> usize {
    uses.iter().map(|usage| usage.parameter + 1).max().unwrap_or(0)
}

fn find_parameters(sql: &str) -> Result<Vec<ParameterUse>, SqlRejection> {
    let tokens = tokenize_bounded(sql)?;
    let mut uses = Vec::new();
    let mut unnumbered_count = 0;
    let mut spans = ByteOffsetCursor::new(sql);
    let mut previous: Option<&TokenWithSpan> = None;
    for token in &tokens {
        match &token.token {
            Token::Whitespace(Whitespace::Space | Whitespace::Newline | Whitespace::Tab) => continue,
            Token::Placeholder(name) => {
                let parameter = match (name.as_str(), name[1..].parse::<usize>()) {
                    ("?", _) => {
                        unnumbered_count += 1;
                        unnumbered_count - 1
                    }
                    (_, Ok(number @ 1..=PARAMETERS_MAX)) => number - 1,
                    _ => return Err(SqlRejection::NamedParameter(name.clone())),
                };
                let previous = previous.map(|token| &token.token);
                if !previous.is_some_and(may_precede_value) {
                    return Err(SqlRejection::ParameterPosition(previous.map(ToString::to_string).unwrap_or_default()));
                }
                let preceding_keyword = match previous {
                    Some(Token::Word(word)) => word.keyword,
                    _ => Keyword::NoKeyword,
                };
                uses.push(ParameterUse { bytes: spans.bytes(token), parameter, preceding_keyword });
            }
            _ => {}
        }
        previous = Some(token);
    }
    match unnumbered_count {
        0 => Ok(uses),
        count if count == uses.len() => Ok(uses),
        _ => Err(SqlRejection::MixedParameters),
    }
}

/// Returns whether a parameter may follow `token`. After another value, the substituted literal would be parsed as an
/// alias. After BY, it would be parsed as a column position.
fn may_precede_value(token: &Token) -> bool {
    match token {
        Token::Word(word) => {
            word.quote_style.is_none() && !matches!(word.keyword, Keyword::NoKeyword | Keyword::BY | Keyword::AS)
        }
        Token::Number(..) | Token::SingleQuotedString(_) | Token::RParen | Token::RBracket | Token::Placeholder(_) => {
            false
        }
        _ => true,
    }
}

/// Converts the tokenizer's 1-based lines and columns to byte ranges. Tokens must be passed in order.
pub(crate) struct ByteOffsetCursor<'a> {
    characters: std::str::CharIndices<'a>,
    line: u64,
    column: u64,
}

impl ByteOffsetCursor<'_> {
    pub fn new(sql: &str) -> ByteOffsetCursor<'_> {
        ByteOffsetCursor { characters: sql.char_indices(), line: 1, column: 1 }
    }

    pub fn bytes(&mut self, token: &TokenWithSpan) -> Range<usize> {
        let start = token.span.start;
        let end = token.span.end;
        self.byte_at(start.line, start.column)..self.byte_at(end.line, end.column)
    }

    fn byte_at(&mut self, line: u64, column: u64) -> usize {
        while (self.line, self.column) != (line, column) {
            match self.characters.next() {
                Some((_, '\n')) => (self.line, self.column) = (self.line + 1, 1),
                Some(_) => self.column += 1,
                None => break,
            }
        }
        self.characters.offset()
    }
}

/// Formats the first value of a column as a SQL literal.
fn to_sql_literal(values: &ArrayRef) -> Result<String, SqlRejection> {
    let unsupported = || SqlRejection::ParameterType(values.data_type().to_string());
    let cast_to = |data_type: &DataType| cast(values, data_type).map_err(|_| unsupported());
    if let DataType::Dictionary(_, value_type) = values.data_type() {
        return to_sql_literal(&cast_to(value_type)?);
    }
    if values.is_null(0) || values.data_type() == &DataType::Null {
        return Ok("NULL".to_owned());
    }
    let options =
        FormatOptions::new().with_date_format(Some("%Y-%m-%d")).with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"));
    let display = |values: &ArrayRef| {
        let text = ArrayFormatter::try_new(values, &options).and_then(|values| values.value(0).try_to_string());
        text.map_err(|_| unsupported())
    };
    // After an operator, a minus sign could form a different operator or start a comment.
    let parenthesize_negative = |text: String| if text.starts_with('-') { format!("({text})") } else { text };
    Ok(match values.data_type() {
        DataType::Boolean => display(values)?,
        data_type if data_type.is_integer() => parenthesize_negative(display(values)?),
        DataType::Decimal32(..) | DataType::Decimal64(..) | DataType::Decimal128(..) => {
            parenthesize_negative(display(values)?)
        }
        data_type if data_type.is_floating() => {
            let values = cast_to(&DataType::Float64)?;
            match values.as_primitive::<Float64Type>().value(0) {
                // Debug formatting keeps the decimal point, so the literal stays a float.
                finite if finite.is_finite() => parenthesize_negative(format!("{finite:?}")),
                other => format!("CAST('{other}' AS DOUBLE)"),
            }
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
            let text = cast_to(&DataType::Utf8)?;
            quote::literal(text.as_string::<i32>().value(0))
        }
        DataType::Date32 => format!("DATE '{}'", display(values)?),
        DataType::Date64 => {
            format!("DATE '{}'", display(&cast_to(&DataType::Date32)?)?)
        }
        DataType::Time32(_) | DataType::Time64(_) => format!("TIME '{}'", display(values)?),
        DataType::Timestamp(_, None) => format!("TIMESTAMP '{}'", display(values)?),
        // Dropping the time zone yields the time in UTC.
        DataType::Timestamp(unit, Some(_)) => {
            let values = cast_to(&DataType::Timestamp(*unit, None))?;
            format!("TIMESTAMPTZ '{}+00:00'", display(&values)?)
        }
        DataType::Interval(_) | DataType::Duration(_) => {
            interval_literal(as_intervals(values).map_err(|_| unsupported())?.value(0))
        }
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _)
            if !item.data_type().is_nested() =>
        {
            let items = cast_to(&DataType::LargeList(Arc::clone(item)))?.as_list::<i64>().value(0);
            // Each item takes more than a byte, so a longer list exceeds the limit on the statement in any case.
            let items = (0..items.len().min(SQL_BYTES_MAX)).map(|index| to_sql_literal(&items.slice(index, 1)));
            format!("ARRAY[{}]", items.collect::<Result<Vec<_>, _>>()?.join(", "))
        }
        _ => return Err(unsupported()),
    })
}

/// Writes each field with its own sign and unit, which is the form that Arrow's parser accepts.
fn interval_literal(IntervalMonthDayNano { months, days, nanoseconds }: IntervalMonthDayNano) -> String {
    let sign = if nanoseconds < 0 { "-" } else { "" };
    let nanos = nanoseconds.unsigned_abs();
    let seconds = format!("{sign}{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    format!("INTERVAL '{months} months {days} days {} seconds'", seconds.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use arrow::array::{
        BinaryArray, BooleanArray, Date32Array, DictionaryArray, Float64Array, Int32Array, Int64Array,
        IntervalMonthDayNanoArray, ListArray, StringArray, TimestampMillisecondArray,
    };
    use arrow::datatypes::{Int32Type, TimeUnit};

    use super::*;

    fn row(values: &[ArrayRef]) -> RecordBatch {
        let named = values.iter().enumerate().map(|(index, value)| (format!("v{index}"), Arc::clone(value), true));
        RecordBatch::try_from_iter_with_nullable(named).expect("the values form one row")
    }

    fn string_value(text: &str) -> ArrayRef {
        Arc::new(StringArray::from(vec![text]))
    }

    #[test]
    fn ignores_placeholders_in_strings_and_comments() {
        let sql = "SELECT 'é?', \"a?\" -- ?\nFROM t WHERE a = ?AND b /* $1 */ > ?";
        let bound = bind(sql, &row(&[string_value("x"), string_value("y")])).expect("binding succeeds");
        assert_eq!(bound, "SELECT 'é?', \"a?\" -- ?\nFROM t WHERE a =  'x' AND b /* $1 */ >  'y' ");
        let numbered =
            bind("SELECT $2, $1, $2", &row(&[string_value("a"), string_value("b")])).expect("binding succeeds");
        assert_eq!(numbered, "SELECT  'b' ,  'a' ,  'b' ");
    }

    #[test]
    fn numbers_parameters_in_source_order() {
        let (sql, count) =
            number_parameters("SELECT ?, utc AT TIME ZONE ? FROM t LIMIT ?").expect("numbering succeeds");
        assert_eq!((sql.as_str(), count), ("SELECT  $1 , utc AT TIME ZONE  'UTC'  FROM t LIMIT  $3 ", 3));
        assert_eq!(number_parameters("SELECT '?'").expect("numbering succeeds").1, 0);
    }

    #[test]
    fn binds_temporal_values_as_typed_literals() {
        use DataType::{Date64, Duration, Time32, Time64, Timestamp};
        use TimeUnit::{Microsecond, Second};
        let check = |value: ArrayRef, expected: &str| assert_eq!(to_sql_literal(&value).expect(expected), expected);
        for (count, data_type, expected) in [
            (0, Timestamp(Second, Some("Asia/Tokyo".into())), "TIMESTAMPTZ '1970-01-01 00:00:00+00:00'"),
            (-62_135_596_800_000_000, Timestamp(Microsecond, None), "TIMESTAMP '0001-01-01 00:00:00'"),
            (253_402_300_799_999_999, Timestamp(Microsecond, None), "TIMESTAMP '9999-12-31 23:59:59.999999'"),
            (1_597_449_600_000, Date64, "DATE '2020-08-15'"),
            (21_600_000_001, Time64(Microsecond), "TIME '06:00:00.000001'"),
            (93_600, Duration(Second), "INTERVAL '0 months 1 days 7200 seconds'"),
            (-500_000, Duration(Microsecond), "INTERVAL '0 months 0 days -0.5 seconds'"),
        ] {
            check(cast(&Int64Array::from(vec![count]), &data_type).expect(expected), expected);
        }
        check(
            cast(&Int32Array::from(vec![21_600]), &Time32(Second)).expect("the integer casts to a time"),
            "TIME '06:00:00'",
        );
        let interval = IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(14, -3, 0)]);
        check(Arc::new(interval), "INTERVAL '14 months -3 days 0 seconds'");
    }

    #[test]
    fn binds_any_value_as_single_literal() {
        let utc = TimestampMillisecondArray::from(vec![1_597_449_600_500]).with_timezone("+00:00");
        let null_dictionary = DictionaryArray::<Int32Type>::new(
            Int32Array::from(vec![0]),
            Arc::new(StringArray::from(vec![None::<&str>])),
        );
        let list = ListArray::from_iter_primitive::<Int32Type, _, _>([Some([Some(1), None, Some(-2)])]);
        for (value, expected) in [
            (Arc::new(list) as ArrayRef, "ARRAY[1, NULL, (-2)]"),
            (string_value("'; DROP TABLE t; --"), "'''; DROP TABLE t; --'"),
            (string_value("\\'"), "'\\'''"),
            (Arc::new(null_dictionary) as ArrayRef, "NULL"),
            (Arc::new(Int64Array::from(vec![-5])) as ArrayRef, "(-5)"),
            (Arc::new(Int64Array::from(vec![None])) as ArrayRef, "NULL"),
            (Arc::new(Float64Array::from(vec![35.0])) as ArrayRef, "35.0"),
            (Arc::new(Float64Array::from(vec![f64::NAN])) as ArrayRef, "CAST('NaN' AS DOUBLE)"),
            (Arc::new(BooleanArray::from(vec![true])) as ArrayRef, "true"),
            (Arc::new(Date32Array::from(vec![18_489])) as ArrayRef, "DATE '2020-08-15'"),
            (Arc::new(utc) as ArrayRef, "TIMESTAMPTZ '2020-08-15 00:00:00.500+00:00'"),
        ] {
            assert_eq!(bind("SELECT ?", &row(&[value])).expect("binding succeeds"), format!("SELECT  {expected} "));
        }
        let bytes: ArrayRef = Arc::new(BinaryArray::from(vec![&b"x"[..]]));
        std::assert_matches!(bind("SELECT ?", &row(&[bytes])), Err(SqlRejection::ParameterType(_)));
    }

    #[test]
    fn rejects_invalid_parameters() {
        let error_for = |sql: &str, values: &[ArrayRef]| bind(sql, &row(values)).expect_err(sql).to_string();
        assert!(error_for("SELECT ?, ?", &[string_value("x")]).contains("2 parameters, but 1 value was"));
        assert!(error_for("SELECT ?, $1", &[string_value("x")]).contains("either ? or $1"));
        assert!(error_for("SELECT $name", &[string_value("x")]).contains("$name"));
        assert!(error_for("SELECT $501", &[string_value("x")]).contains("$501"));
        assert!(error_for("SELECT 'open", &[string_value("x")]).contains("nterminated"));
        // Here the literal would extend a number, form an escape string, or be read as an alias or a column position.
        for sql in
            ["SELECT 1?", "SELECT E?", "SELECT aqi ?", "SELECT 1 AS ?", "SELECT 1 GROUP BY ?", "SELECT 1 ORDER BY ?"]
        {
            assert!(error_for(sql, &[string_value("x")]).contains("a parameter is not allowed after"), "{sql}");
        }
        let long = format!("SELECT {}", vec!["$1"; 1000].join(", "));
        assert!(
            error_for(&long, &[string_value(&"x".repeat(10_000))]).contains("10"),
            "the length limit applies after substitution"
        );
    }
}
