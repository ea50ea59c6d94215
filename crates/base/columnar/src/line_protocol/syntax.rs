//! Splits text into lines of the form `measurement[,tag=value]… field=value[,field=value]… [timestamp]`.
//!
//! The grammar is that of InfluxDB 1.6, with unsigned integers and CRLF. Outside strings, a backslash escapes only a
//! delimiter, so two backslashes remain two. A string may contain line breaks.

use std::borrow::Cow;
use std::ops::Range;
use std::str::FromStr;

use overlay_core::table::COLUMNS_MAX;

use super::{
    DATABASE_TAG, FIELD_SUFFIX, LINE_BYTES_MAX, MEASUREMENT_TAG, RETENTION_POLICY_TAG, TAG_SUFFIX, TIME_COLUMN,
};

/// Text without its escapes. It is valid UTF-8 if its line is accepted.
pub type Text<'a> = Cow<'a, [u8]>;

/// A parsed line. It is reused, to avoid allocations.
#[derive(Default)]
pub struct Line<'a> {
    pub number: u32,
    /// The length of the text of the line.
    pub bytes: usize,
    pub measurement: Text<'a>,
    /// The names and values of the tags and fields.
    pub values: Vec<(Text<'a>, Value<'a>)>,
    pub timestamp: Option<i64>,
    /// The offsets of the tags, with their leading comma, and of the fields.
    pub tags: Range<usize>,
    pub fields: Range<usize>,
}

#[derive(Clone)]
pub enum Value<'a> {
    Tag(Text<'a>),
    Float(f64),
    Integer(i64),
    Unsigned(u64),
    Boolean(bool),
    String(Text<'a>),
}

/// The syntax of one kind of token.
struct Token {
    /// The bytes that end the token, and the backslash.
    is_special: [bool; 256],
    /// The bytes that a backslash escapes.
    escaped: &'static [u8],
}

static MEASUREMENT: Token = Token::new(b", \n", b", =\"");
static TAG: Token = Token::new(b", =\n", b", =");
static FIELD_NAME: Token = Token::new(b", =\n", b", =\"");
static STRING: Token = Token::new(b"\"", b"\"\\");
static LITERAL: Token = Token::new(b", \r\n", b"");

impl Token {
    const fn new(mut ends: &[u8], escaped: &'static [u8]) -> Token {
        let mut is_special = [false; 256];
        is_special[b'\\' as usize] = true;
        while let [end, rest @ ..] = ends {
            is_special[*end as usize] = true;
            ends = rest;
        }
        Token { is_special, escaped }
    }
}

/// Reads the lines of a text.
pub struct Scanner<'a> {
    text: &'a [u8],
    offset: usize,
    line_number: u32,
}

impl<'a> Scanner<'a> {
    /// Starts at a result of [`Scanner::position`].
    pub fn new(text: &'a [u8], (offset, line_number): (usize, u32)) -> Scanner<'a> {
        Scanner { text, offset, line_number }
    }

    /// Returns the offset and the number of the next line.
    pub fn position(&self) -> (usize, u32) {
        (self.offset, self.line_number)
    }

    /// Reads the next line that is neither empty nor a comment. If it is invalid, only its number is set.
    pub fn next_line(&mut self, line: &mut Line<'a>) -> Option<Result<(), String>> {
        loop {
            self.skip_blanks();
            match self.peek()? {
                b'\n' => self.end_line(),
                b'#' => self.skip_to_line_break(),
                _ => break,
            }
        }
        let start = self.offset;
        line.number = self.line_number;
        let parsed = self.parse(line);
        if parsed.is_err() {
            self.offset = start;
            self.skip_invalid_line();
        }
        let text = &self.text[start..self.offset];
        line.bytes = text.len();
        self.line_number += memchr::memchr_iter(b'\n', text).count() as u32;
        self.end_line();
        Some(match str::from_utf8(text) {
            _ if text.len() > LINE_BYTES_MAX => Err(format!("the line is longer than {LINE_BYTES_MAX} bytes")),
            Err(_) => Err("the line is not valid UTF-8".to_owned()),
            Ok(_) => parsed,
        })
    }

    fn parse(&mut self, line: &mut Line<'a>) -> Result<(), String> {
        line.values.clear();
        line.measurement = self.token(&MEASUREMENT);
        if line.measurement.is_empty() {
            return Err("the line has no measurement".to_owned());
        }
        line.tags.start = self.offset;
        while self.accept(b',') {
            let name = self.name(&TAG, "tag")?;
            let value = self.token(&TAG);
            if value.is_empty() {
                return Err(format!("the tag {} has no value; omit it", quoted(&name)));
            }
            if self.peek() == Some(b'=') {
                return Err(format!("the value of the tag {} contains =; write \\=", quoted(&name)));
            }
            if *name == *TIME_COLUMN.as_bytes() {
                return Err(format!("the tag name {TIME_COLUMN:?} is reserved"));
            }
            push(line, name, Value::Tag(value))?;
        }
        line.tags.end = self.offset;
        self.skip_blanks();
        line.fields.start = self.offset;
        let tag_count = line.values.len();
        let mut has_field = !self.is_at_line_end();
        while has_field {
            let name = self.name(&FIELD_NAME, "field")?;
            let value = self.field_value(&name)?;
            // InfluxDB drops this field too, and stores the others.
            if *name != *TIME_COLUMN.as_bytes() {
                push(line, name, value)?;
            }
            has_field = self.accept(b',');
        }
        if line.values.len() == tag_count {
            return Err("the line has no fields".to_owned());
        }
        line.fields.end = self.offset;
        line.timestamp = self.timestamp()?;
        Ok(())
    }

    /// Reads the name of a tag or a field, and the equals sign.
    fn name(&mut self, token: &Token, kind: &str) -> Result<Text<'a>, String> {
        let name = self.token(token);
        if name.is_empty() || !self.accept(b'=') {
            return Err(format!("expected a {kind} of the form name=value, found {}", quoted(&name)));
        }
        if is_reserved(&name) {
            return Err(format!("the {kind} name {} is reserved", quoted(&name)));
        }
        Ok(name)
    }

    fn field_value(&mut self, name: &[u8]) -> Result<Value<'a>, String> {
        if self.accept(b'"') {
            let string = self.token(&STRING);
            let is_closed = self.accept(b'"') && self.peek().is_none_or(|next| b", \r\n".contains(&next));
            let unclosed = || format!("the string of the field {} has unbalanced quotes", quoted(name));
            return is_closed.then_some(Value::String(string)).ok_or_else(unclosed);
        }
        let literal = self.token(&LITERAL);
        let value = match &*literal {
            b"t" | b"T" | b"true" | b"True" | b"TRUE" => Some(Value::Boolean(true)),
            b"f" | b"F" | b"false" | b"False" | b"FALSE" => Some(Value::Boolean(false)),
            [digits @ .., b'i'] => number(digits).map(Value::Integer),
            [digits @ .., b'u'] => number(digits).map(Value::Unsigned),
            digits => number(digits).filter(|float: &f64| float.is_finite()).map(Value::Float),
        };
        value.ok_or_else(|| {
            let expected = "expected a finite number, a 64-bit integer such as 3i, a Boolean or a quoted string";
            format!("the field {} has the value {}; {expected}", quoted(name), quoted(&literal))
        })
    }

    /// Reads the rest of a line after its fields.
    fn timestamp(&mut self) -> Result<Option<i64>, String> {
        self.skip_blanks();
        if self.is_at_line_end() {
            return Ok(None);
        }
        let literal = self.token(&LITERAL);
        self.skip_blanks();
        match number(&literal) {
            None => Err(format!("the timestamp {} is not a 64-bit integer", quoted(&literal))),
            Some(_) if !self.is_at_line_end() => Err("the line continues after its timestamp".to_owned()),
            timestamp => Ok(timestamp),
        }
    }

    /// Moves to the end of the line without interpreting it. The lines within a string must not be taken for rows.
    fn skip_invalid_line(&mut self) {
        let mut is_after_tags = false;
        loop {
            self.token(&TAG);
            match self.peek() {
                None | Some(b'\n') => return,
                Some(b' ') => is_after_tags = true,
                Some(b'=') if is_after_tags && self.text.get(self.offset + 1) == Some(&b'"') => {
                    let start = self.offset;
                    self.offset += 2;
                    self.token(&STRING);
                    if self.peek().is_none() {
                        // The string never ends, so the following lines are not part of it.
                        self.offset = start;
                    }
                }
                Some(_) => {}
            }
            self.offset += 1;
        }
    }

    fn token(&mut self, token: &Token) -> Text<'a> {
        let text = self.text;
        let mut start = self.offset;
        let mut unescaped = Vec::new();
        let mut has_escape = false;
        loop {
            let rest = &text[self.offset..];
            self.offset += rest.iter().position(|byte| token.is_special[usize::from(*byte)]).unwrap_or(rest.len());
            match text[self.offset..] {
                [b'\\', next, ..] if token.escaped.contains(&next) => {
                    unescaped.extend_from_slice(&text[start..self.offset]);
                    has_escape = true;
                    start = self.offset + 1;
                    self.offset += 2;
                }
                [b'\\', ..] => self.offset += 1,
                _ if has_escape => {
                    unescaped.extend_from_slice(&text[start..self.offset]);
                    return Cow::Owned(unescaped);
                }
                _ => return Cow::Borrowed(&text[start..self.offset]),
            }
        }
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.offset).copied()
    }

    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.offset += usize::from(is_next);
        is_next
    }

    fn is_at_line_end(&self) -> bool {
        matches!(self.peek(), None | Some(b'\n'))
    }

    fn end_line(&mut self) {
        self.line_number += u32::from(self.accept(b'\n'));
    }

    fn skip_blanks(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\r')) {
            self.offset += 1;
        }
    }

    fn skip_to_line_break(&mut self) {
        let rest = &self.text[self.offset..];
        self.offset += memchr::memchr(b'\n', rest).unwrap_or(rest.len());
    }
}

/// Returns whether a name could be that of a column which holds something else.
fn is_reserved(name: &[u8]) -> bool {
    [MEASUREMENT_TAG, DATABASE_TAG, RETENTION_POLICY_TAG].iter().any(|tag| name == tag.as_bytes())
        || name.ends_with(TAG_SUFFIX.as_bytes())
        || name.ends_with(FIELD_SUFFIX.as_bytes())
}

fn push<'a>(line: &mut Line<'a>, name: Text<'a>, value: Value<'a>) -> Result<(), String> {
    // The time is a column too.
    if line.values.len() == COLUMNS_MAX - 1 {
        return Err(format!("the line has more than {} tags and fields", COLUMNS_MAX - 1));
    }
    line.values.push((name, value));
    Ok(())
}

fn number<T: FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?.parse().ok()
}

/// Quotes the start of a token for a message.
pub fn quoted(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(64)]))
}
