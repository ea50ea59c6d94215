//! Parameters of a statement, `?` or `$1`, and the values that take their places.
//!
//! A value is written as a literal where the parser's own tokenizer finds a parameter. So it is one value, whatever is
//! in it, and all that reads statements afterwards, from the gate to the plans that are kept, knows of none.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNano};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};
use overlay_columnar::text::values::as_intervals;

use super::sql_error::placed;
use super::sql_rejection::{SQL_BYTES_MAX, SqlRefusal};

/// The highest number of a parameter. A statement may have no more operators, and each is one.
const PARAMETERS_MAX: usize = 500;

/// Where in the statement a parameter stands, and which it is, from 0.
struct Place {
    bytes: Range<usize>,
    parameter: usize,
    /// The keyword before it, if there is one.
    after: Keyword,
}

/// Returns the statement with its parameters written as `$n`, for [`super::parameter_types`], and their number.
///
/// A string parameter that the planner accepts only as a constant is replaced by one.
///
/// # Errors
/// For a text that has no tokens of SQL, and for a parameter where no value can stand.
pub fn numbered(sql: &str) -> Result<(String, usize), SqlRefusal> {
    let places = places(sql)?;
    let numbered = replaced(sql, &places, |place| match place.after {
        Keyword::ZONE => "'UTC'".to_owned(),
        Keyword::INTERVAL | Keyword::TO | Keyword::ESCAPE => "'1'".to_owned(),
        _ => format!("${}", place.parameter + 1),
    });
    Ok((numbered, count(&places)))
}

/// The statement with the values of this row: the first column for the first parameter.
///
/// # Errors
/// The same, and for more or fewer values than parameters, and for values that no literal stands for.
pub fn bind(sql: &str, values: &RecordBatch) -> Result<String, SqlRefusal> {
    let places = places(sql)?;
    let parameters = count(&places);
    if parameters != values.num_columns() || values.num_rows() != 1 {
        return Err(SqlRefusal::Parameters { parameters, values: values.num_columns() });
    }
    let literals = values.columns().iter().map(literal).collect::<Result<Vec<_>, _>>()?;
    // One value may stand in many places.
    let length = places.iter().fold(sql.len(), |length, place| length + literals[place.parameter].len());
    if length > SQL_BYTES_MAX {
        return Err(SqlRefusal::TooLong(length));
    }
    Ok(replaced(sql, &places, |place| literals[place.parameter].clone()))
}

fn replaced(sql: &str, places: &[Place], replacement: impl Fn(&Place) -> String) -> String {
    let (mut replaced, mut end) = (String::with_capacity(sql.len()), 0);
    for place in places {
        // Apart from its neighbours, so that nothing becomes one word with it.
        replaced.extend([&sql[end..place.bytes.start], " ", &replacement(place), " "]);
        end = place.bytes.end;
    }
    replaced + &sql[end..]
}

fn count(places: &[Place]) -> usize {
    places.iter().map(|place| place.parameter + 1).max().unwrap_or(0)
}

fn places(sql: &str) -> Result<Vec<Place>, SqlRefusal> {
    if sql.len() > SQL_BYTES_MAX {
        return Err(SqlRefusal::TooLong(sql.len()));
    }
    let tokens = Tokenizer::new(&GenericDialect {}, sql)
        .tokenize_with_location()
        .map_err(|error| SqlRefusal::Syntax(placed(&error.to_string(), sql)))?;
    let (mut places, mut unnumbered) = (Vec::new(), 0);
    let mut spans = Spans::new(sql);
    let mut before: Option<&TokenWithSpan> = None;
    for token in &tokens {
        match &token.token {
            Token::Whitespace(Whitespace::Space | Whitespace::Newline | Whitespace::Tab) => continue,
            Token::Placeholder(name) => {
                let parameter = match (name.as_str(), name[1..].parse::<usize>()) {
                    ("?", _) => {
                        unnumbered += 1;
                        unnumbered - 1
                    }
                    (_, Ok(number @ 1..=PARAMETERS_MAX)) => number - 1,
                    _ => return Err(SqlRefusal::NamedParameter(name.clone())),
                };
                let before = before.map(|token| &token.token);
                if !before.is_some_and(may_precede_value) {
                    return Err(SqlRefusal::ParameterPlace(before.map(ToString::to_string).unwrap_or_default()));
                }
                let after = match before {
                    Some(Token::Word(word)) => word.keyword,
                    _ => Keyword::NoKeyword,
                };
                places.push(Place { bytes: spans.bytes(token), parameter, after });
            }
            _ => {}
        }
        before = Some(token);
    }
    match unnumbered {
        0 => Ok(places),
        all if all == places.len() => Ok(places),
        _ => Err(SqlRefusal::MixedParameters),
    }
}

/// Whether a value may follow. After another value it would be a name for that, and after BY the number of a column.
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

/// Finds the bytes of tokens, one after the other: the tokenizer counts lines and characters, both from 1.
struct Spans<'a> {
    characters: std::str::CharIndices<'a>,
    line: u64,
    column: u64,
}

impl Spans<'_> {
    fn new(sql: &str) -> Spans<'_> {
        Spans { characters: sql.char_indices(), line: 1, column: 1 }
    }

    fn bytes(&mut self, token: &TokenWithSpan) -> Range<usize> {
        let (start, end) = (token.span.start, token.span.end);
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

/// The first value of a column as SQL writes it.
fn literal(values: &ArrayRef) -> Result<String, SqlRefusal> {
    let unfit = || SqlRefusal::ParameterType(values.data_type().to_string());
    if let DataType::Dictionary(_, value_type) = values.data_type() {
        return literal(&cast(values, value_type).map_err(|_| unfit())?);
    }
    if values.data_type().is_nested() {
        return Err(SqlRefusal::ParameterList(values.data_type().to_string()));
    }
    if values.is_null(0) || values.data_type() == &DataType::Null {
        return Ok("NULL".to_owned());
    }
    let options =
        FormatOptions::new().with_date_format(Some("%Y-%m-%d")).with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"));
    let written = |values: &ArrayRef| {
        let text = ArrayFormatter::try_new(values, &options).and_then(|values| values.value(0).try_to_string());
        text.map_err(|_| unfit())
    };
    // After an operator a sign would be another one, or begin a comment.
    let number = |text: String| if text.starts_with('-') { format!("({text})") } else { text };
    Ok(match values.data_type() {
        DataType::Boolean => written(values)?,
        data_type if data_type.is_integer() => number(written(values)?),
        DataType::Decimal32(..) | DataType::Decimal64(..) | DataType::Decimal128(..) => number(written(values)?),
        data_type if data_type.is_floating() => {
            let values = cast(values, &DataType::Float64).map_err(|_| unfit())?;
            match values.as_primitive::<Float64Type>().value(0) {
                // With a point, so that it stays a float.
                finite if finite.is_finite() => number(format!("{finite:?}")),
                other => format!("CAST('{other}' AS DOUBLE)"),
            }
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
            let text = cast(values, &DataType::Utf8).map_err(|_| unfit())?;
            format!("'{}'", text.as_string::<i32>().value(0).replace('\'', "''"))
        }
        DataType::Date32 => format!("DATE '{}'", written(values)?),
        DataType::Date64 => format!("DATE '{}'", written(&cast(values, &DataType::Date32).map_err(|_| unfit())?)?),
        DataType::Time32(_) | DataType::Time64(_) => format!("TIME '{}'", written(values)?),
        DataType::Timestamp(_, None) => format!("TIMESTAMP '{}'", written(values)?),
        // Without its zone, the value reads as the time in UTC.
        DataType::Timestamp(unit, Some(_)) => {
            let values = cast(values, &DataType::Timestamp(*unit, None)).map_err(|_| unfit())?;
            format!("TIMESTAMPTZ '{}+00:00'", written(&values)?)
        }
        DataType::Interval(_) | DataType::Duration(_) => {
            interval_literal(as_intervals(values).map_err(|_| unfit())?.value(0))
        }
        _ => return Err(unfit()),
    })
}

/// Writes each field with its own sign and unit, which is the form that Arrow's parser accepts.
fn interval_literal(IntervalMonthDayNano { months, days, nanoseconds }: IntervalMonthDayNano) -> String {
    let (sign, nanos) = (if nanoseconds < 0 { "-" } else { "" }, nanoseconds.unsigned_abs());
    let seconds = format!("{sign}{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    format!("INTERVAL '{months} months {days} days {} seconds'", seconds.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{
        BinaryArray, BooleanArray, Date32Array, DictionaryArray, Float64Array, Int32Array, Int64Array,
        IntervalMonthDayNanoArray, ListArray, StringArray, TimestampMillisecondArray,
    };
    use arrow::datatypes::{Int32Type, TimeUnit};

    use super::*;

    fn row(values: &[ArrayRef]) -> RecordBatch {
        let named = values.iter().enumerate().map(|(place, value)| (format!("v{place}"), Arc::clone(value), true));
        RecordBatch::try_from_iter_with_nullable(named).expect("a row")
    }

    fn text(text: &str) -> ArrayRef {
        Arc::new(StringArray::from(vec![text]))
    }

    #[test]
    fn a_value_takes_the_place_of_its_parameter_and_of_nothing_else() {
        let sql = "SELECT 'é?', \"a?\" -- ?\nFROM t WHERE a = ?AND b /* $1 */ > ?";
        let bound = bind(sql, &row(&[text("x"), text("y")])).expect("bound");
        assert_eq!(bound, "SELECT 'é?', \"a?\" -- ?\nFROM t WHERE a =  'x' AND b /* $1 */ >  'y' ");
        let numbered = bind("SELECT $2, $1, $2", &row(&[text("a"), text("b")])).expect("bound");
        assert_eq!(numbered, "SELECT  'b' ,  'a' ,  'b' ");
    }

    #[test]
    fn numbers_parameters_in_the_order_of_the_text() {
        let (sql, count) = numbered("SELECT ?, utc AT TIME ZONE ? FROM t LIMIT ?").expect("numbered");
        assert_eq!((sql.as_str(), count), ("SELECT  $1 , utc AT TIME ZONE  'UTC'  FROM t LIMIT  $3 ", 3));
        assert_eq!(numbered("SELECT '?'").expect("numbered").1, 0);
    }

    #[test]
    fn binds_temporal_values_as_typed_literals() {
        use DataType::{Date64, Duration, Time32, Time64, Timestamp};
        use TimeUnit::{Microsecond, Second};
        let check = |value: ArrayRef, expected: &str| assert_eq!(literal(&value).expect(expected), expected);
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
        check(cast(&Int32Array::from(vec![21_600]), &Time32(Second)).expect("a time"), "TIME '06:00:00'");
        let interval = IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(14, -3, 0)]);
        check(Arc::new(interval), "INTERVAL '14 months -3 days 0 seconds'");
    }

    #[test]
    fn a_value_is_one_literal_whatever_is_in_it() {
        let utc = TimestampMillisecondArray::from(vec![1_597_449_600_500]).with_timezone("+00:00");
        let none = DictionaryArray::<Int32Type>::new(
            Int32Array::from(vec![0]),
            Arc::new(StringArray::from(vec![None::<&str>])),
        );
        for (value, expected) in [
            (text("'; DROP TABLE t; --"), "'''; DROP TABLE t; --'"),
            (text("\\'"), "'\\'''"),
            (Arc::new(none) as ArrayRef, "NULL"),
            (Arc::new(Int64Array::from(vec![-5])) as ArrayRef, "(-5)"),
            (Arc::new(Int64Array::from(vec![None])) as ArrayRef, "NULL"),
            (Arc::new(Float64Array::from(vec![35.0])) as ArrayRef, "35.0"),
            (Arc::new(Float64Array::from(vec![f64::NAN])) as ArrayRef, "CAST('NaN' AS DOUBLE)"),
            (Arc::new(BooleanArray::from(vec![true])) as ArrayRef, "true"),
            (Arc::new(Date32Array::from(vec![18_489])) as ArrayRef, "DATE '2020-08-15'"),
            (Arc::new(utc) as ArrayRef, "TIMESTAMPTZ '2020-08-15 00:00:00.500+00:00'"),
        ] {
            assert_eq!(bind("SELECT ?", &row(&[value])).expect("bound"), format!("SELECT  {expected} "));
        }
        let bytes: ArrayRef = Arc::new(BinaryArray::from(vec![&b"x"[..]]));
        assert!(matches!(bind("SELECT ?", &row(&[bytes])), Err(SqlRefusal::ParameterType(_))));
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        let refused = |sql: &str, values: &[ArrayRef]| bind(sql, &row(values)).expect_err(sql).to_string();
        assert!(refused("SELECT ?, ?", &[text("x")]).contains("2 parameters, and 1 value was"));
        assert!(refused("SELECT ?, $1", &[text("x")]).contains("either ? or $1"));
        assert!(refused("SELECT $name", &[text("x")]).contains("$name"));
        assert!(refused("SELECT $501", &[text("x")]).contains("$501"));
        assert!(refused("SELECT 'open", &[text("x")]).contains("nterminated"));
        // What would be a longer number, an escaped text, a name, or the number of a column.
        for sql in
            ["SELECT 1?", "SELECT E?", "SELECT aqi ?", "SELECT 1 AS ?", "SELECT 1 GROUP BY ?", "SELECT 1 ORDER BY ?"]
        {
            assert!(refused(sql, &[text("x")]).contains("no value can stand after"), "{sql}");
        }
        let list = ListArray::from_iter_primitive::<arrow::datatypes::Int64Type, _, _>([Some([Some(1)])]);
        assert!(refused("SELECT 1 IN (?)", &[Arc::new(list)]).contains("write one ? for each"));
        let long = format!("SELECT {}", vec!["$1"; 1000].join(", "));
        assert!(refused(&long, &[text(&"x".repeat(10_000))]).contains("10"), "a few bytes would become many");
    }
}
