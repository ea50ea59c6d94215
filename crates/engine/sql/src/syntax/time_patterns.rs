//! Translates PostgreSQL's patterns in `to_char`, `to_date` and `to_timestamp` to the `%` specifiers that DataFusion
//! takes; see "Data Type Formatting Functions" in the PostgreSQL manual. A format that contains `%` is not changed.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Function, Value};

use super::function_call::{arguments, call, name_of, string, string_constant};
use super::subqueries::{binary, combine_balanced};
use crate::rejection::SqlRejection;

/// Each pattern and its specifier. A pattern precedes those that it starts with.
const PATTERNS: [(&str, &str); 28] = [
    ("YYYY", "%Y"),
    ("YY", "%y"),
    ("IYYY", "%G"),
    ("IW", "%V"),
    ("ID", "%u"),
    ("Q", "%q"),
    ("MONTH", "%B"),
    ("MON", "%b"),
    ("MM", "%m"),
    ("DAY", "%A"),
    ("DY", "%a"),
    ("DDD", "%j"),
    ("DD", "%d"),
    ("HH24", "%H"),
    ("HH12", "%I"),
    ("HH", "%I"),
    ("MI", "%M"),
    // Seconds since midnight have no specifier.
    ("SSSS", ""),
    ("SS", "%S"),
    ("MS", "%3f"),
    ("FF3", "%3f"),
    ("US", "%6f"),
    ("FF6", "%6f"),
    ("AM", "%p"),
    ("PM", "%p"),
    ("TZH:TZM", "%:z"),
    ("TZH", "%:::z"),
    ("OF", "%#z"),
];

/// The specifiers that set a field, and the text that sets it to PostgreSQL's default, with the first of them.
const DEFAULTS: [(&[&str], &str); 4] =
    [(&["%m", "%B", "%b", "%j", "%V"], "01"), (&["%d", "%j", "%u"], "01"), (&["%H", "%I"], "00"), (&["%M"], "00")];

/// The length of "September" and "Wednesday", to which full names are padded.
const NAME_WIDTH: usize = 9;

enum Piece<'a> {
    Text(String),
    /// `is_padded` is false after the prefix `FM`.
    Field {
        written: &'a str,
        specifier: &'static str,
        is_padded: bool,
    },
}

/// Returns how many copies of its time the expansion of `function` makes, at most.
pub fn operand_copy_count(function: &Function) -> u64 {
    let format = pattern_call(function).filter(|(name, ..)| name == "to_char");
    format.and_then(|(.., format)| split(format)).map_or(1, |pieces| pieces.len().max(1) as u64)
}

/// Rewrites one expression, but not its operands.
///
/// # Errors
/// Fails if the format has a pattern that is not supported.
pub fn rewrite(expr: &mut Expr) -> Result<(), SqlRejection> {
    let Expr::Function(function) = &*expr else { return Ok(()) };
    let Some((name, value, format)) = pattern_call(function) else { return Ok(()) };
    let pieces = split(format).filter(|pieces| pieces.iter().any(|piece| matches!(piece, Piece::Field { .. })));
    // DataFusion would take the date in UTC.
    let is_offset = |piece: &Piece| matches!(piece, Piece::Field { specifier, .. } if specifier.ends_with('z'));
    let pieces = pieces.filter(|pieces| name != "to_date" || !pieces.iter().any(is_offset));
    let pieces = pieces.ok_or_else(|| SqlRejection::TimeFormat(format.to_owned()))?;
    *expr = if name == "to_char" { format_call(value, &pieces) } else { parse_call(&name, value, &pieces) };
    Ok(())
}

/// Returns the name, the value and the format of a call with PostgreSQL's patterns.
fn pattern_call(function: &Function) -> Option<(String, &Expr, &str)> {
    let name = name_of(function);
    let [value, format] = arguments(function)[..] else { return None };
    let format = string_constant(format).filter(|format| !format.contains('%'))?;
    ["to_char", "to_date", "to_timestamp"].contains(&&*name).then_some((name, value, format))
}

/// Returns `None` for unquoted letters that are no pattern, because PostgreSQL may know them as one.
fn split(mut format: &str) -> Option<Vec<Piece<'_>>> {
    let starts_with =
        |text: &str, start: &str| text.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start));
    let mut pieces = Vec::new();
    while let Some(first) = format.chars().next() {
        let is_padded = !starts_with(format, "FM");
        format = if is_padded { format } else { &format[2..] };
        let (piece, rest) = match PATTERNS.iter().find(|(pattern, _)| starts_with(format, pattern)) {
            Some((pattern, specifier)) if !specifier.is_empty() => {
                let (written, rest) = format.split_at(pattern.len());
                (Piece::Field { written, specifier, is_padded }, rest)
            }
            _ if first == '"' => format[1..].split_once('"').map(|(text, rest)| (Piece::Text(text.into()), rest))?,
            _ if first.is_ascii_alphabetic() && !matches!(first, 'T' | 'Z') => return None,
            _ if starts_with(format, "TZ") || starts_with(format, "TH") || starts_with(format, "TM") => return None,
            _ => (Piece::Text(first.into()), &format[first.len_utf8()..]),
        };
        pieces.push(piece);
        format = rest;
    }
    Some(pieces)
}

/// Builds the call of `to_char`. A field whose case or width has no specifier is formatted by a call of its own.
fn format_call(time: &Expr, pieces: &[Piece]) -> Expr {
    let to_char = |format: &str| call("to_char", vec![time.clone(), string(format)]);
    let mut parts = Vec::new();
    let mut format = String::new();
    for piece in pieces {
        match *piece {
            Piece::Text(ref text) => format += text,
            Piece::Field { written, specifier: "%p", .. } => {
                format += if written.starts_with(['A', 'P']) { "%p" } else { "%P" }
            }
            Piece::Field { written, specifier: specifier @ ("%B" | "%b" | "%A" | "%a" | "%#z"), is_padded } => {
                let mut field = match specifier {
                    "%#z" => call("replace", vec![to_char("%:z"), string(":00"), string("")]),
                    _ if written.starts_with(char::is_lowercase) => call("lower", vec![to_char(specifier)]),
                    _ if written[1..].starts_with(char::is_uppercase) => call("upper", vec![to_char(specifier)]),
                    _ => to_char(specifier),
                };
                if is_padded && matches!(specifier, "%B" | "%A") {
                    let padded = binary(field, BinaryOperator::StringConcat, string(&" ".repeat(NAME_WIDTH)));
                    field = call("left", vec![padded, Expr::value(Value::Number(NAME_WIDTH.to_string(), false))]);
                }
                parts.extend(text_or_call(&std::mem::take(&mut format), to_char));
                parts.push(field);
            }
            Piece::Field { specifier, is_padded: false, .. } if specifier.len() == 2 => {
                format += &specifier.replace('%', "%-")
            }
            Piece::Field { specifier, .. } => format += specifier,
        }
    }
    parts.extend(text_or_call(&format, to_char));
    combine_balanced(parts, &BinaryOperator::StringConcat).unwrap_or_else(|| string(""))
}

fn text_or_call(format: &str, to_char: impl Fn(&str) -> Expr) -> Option<Expr> {
    (!format.is_empty()).then(|| if format.contains('%') { to_char(format) } else { string(format) })
}

/// Builds the call of `to_date` or `to_timestamp`. The fields that the format lacks are appended to it and to the text.
fn parse_call(name: &str, text: &Expr, pieces: &[Piece]) -> Expr {
    let mut format = String::new();
    for piece in pieces {
        match *piece {
            Piece::Text(ref text) => format += text,
            // A fraction may have any number of digits, or be absent.
            Piece::Field { specifier: "%3f" | "%6f", .. } if format.ends_with('.') => {
                format.replace_range(format.len() - 1.., "%.f")
            }
            Piece::Field { specifier: "%:::z", .. } => format += "%#z",
            Piece::Field { specifier, .. } => format += specifier,
        }
    }
    let mut defaults = String::new();
    let half_day = format.contains("%I").then_some((&["%p"][..], "AM"));
    let needs_time = name != "to_date" || format.contains("%H") || half_day.is_some();
    for (specifiers, default) in DEFAULTS.into_iter().take(if needs_time { 4 } else { 2 }).chain(half_day) {
        if !specifiers.iter().any(|specifier| format.contains(specifier)) {
            format.extend([" | ", specifiers[0]]);
            defaults.extend([" | ", default]);
        }
    }
    let text = binary(Expr::Nested(Box::new(text.clone())), BinaryOperator::StringConcat, string(&defaults));
    call(name, vec![text, string(&format)])
}
