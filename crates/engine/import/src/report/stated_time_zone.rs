//! Finds the time zone that a file states outside its times, and warns if they are read in another.
//!
//! A statement is never applied. It may describe the site instead of the clock, an abbreviation has several meanings,
//! and `(UTC+01:00) Brussels` does not say whether the clock follows summer time.

use std::sync::LazyLock;

use overlay_core::time_zone::TimeZone;
use regex::Regex;

use crate::read::Inputs;
use crate::read::profile::Profile;
use crate::rejects::shorten;
use crate::values::time::SourceTimeZone;
use crate::{Note, names};

/// The length up to which the text before a time zone is quoted with it.
const CONTEXT_BYTES_MAX: usize = 32;

static NAME: LazyLock<Regex> = LazyLock::new(|| {
    compile(r"(?i-u)\b(Africa|America|Antarctica|Asia|Atlantic|Australia|Canada|Etc|Europe|Indian|Pacific|US)/[\w/+-]+")
});
static OFFSET: LazyLock<Regex> =
    LazyLock::new(|| compile(r"(?i-u)\b(?:UTC|GMT) ?(\+ ?|-)(1[0-4]|0?\d)(?::?(00|30|45))?(?:\.?$|(?u:[^0-9.]))"));
/// Omits the abbreviations that are also words, such as WET and WEST.
static LOCAL: LazyLock<Regex> = LazyLock::new(|| {
    compile(concat!(
        r"(?-u)\b(([ACEHMNP]|A[CEKW]|NZ)[DS]T|([BIJKL]|SA)ST|[CE]ES?T|MES?Z|BRT|HKT|MSK|SGT|WIB)\b",
        r"|\d:\d\d:\d\d ?[-+]\d\d:?\d\d\b",
        r"|(?i:\b(UTC|GMT) ?(offset|[-+] ?\d)|(offset|ahead|behind) (\w+ )?(UTC|GMT)\b|(date|time|stamp)[ .(]*local",
        r"|(local|standard|daylight|savings?|summer|eastern|central|mountain|pacific|european)[ .]?(date)?time",
        r"|ortszeit|heure locale|hora local)",
    ))
});
static UNIVERSAL: LazyLock<Regex> = LazyLock::new(|| compile(r"(?i-u)\b(UTC|GMT)\b"));
static HEADING: LazyLock<Regex> =
    LazyLock::new(|| compile(r"(?i-u)time[ .-]?zone|\btz\b|zeitzone|tijdzone|tidszon|fuseau|zona horaria"));

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// The meaning of a statement, from the most useful to the least. A string is an argument of `--time-zone`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Meaning {
    Name(String),
    Offset(String),
    Unclear,
    Utc,
}

/// A mention of a time zone.
pub struct Statement {
    meaning: Meaning,
    /// The file or column that has it.
    place: String,
    quote: String,
}

/// Returns the most useful statement in the name and the skipped lines of each file, and that of each column.
pub fn find(inputs: &Inputs, profiles: &[Profile]) -> Vec<Statement> {
    let mut statements = Vec::new();
    for file in &inputs.files {
        let texts = [&file.preamble, &file.units, &file.other_sheets].into_iter().chain(&file.footer);
        let lines = texts.flat_map(|text| text.lines()).chain([file.base_name()]);
        let found = lines.filter_map(|line| Statement::new(file.base_name(), line));
        statements.extend(found.min_by(|a, b| a.meaning.cmp(&b.meaning)));
    }
    for profile in profiles {
        let label = &profile.label;
        let text = profile.words.first().map_or(label.clone(), |word| format!("{label}: {word}"));
        let mut found = Statement::new("a column", &text);
        // `time_est` names a time zone, but `pm25_est` does not.
        if found.is_none() && names::is_time(label) {
            found = Statement::new("a column", &label.to_uppercase());
        }
        statements.extend(found);
    }
    statements
}

/// Returns a warning if a statement contradicts `time_zone`, which is the option of the import. `time` is the name of
/// the time column, or those of its parts.
pub fn warning(statements: &[Statement], time_zone: Option<&str>, time: &str) -> Option<Note> {
    // Beside a time such as `time_utc`, another time zone is that of the site. Otherwise, UTC may describe another time.
    let is_named_utc = Statement::new("", time).is_some_and(|name| name.meaning == Meaning::Utc);
    let relevant = statements.iter().filter(|statement| (statement.meaning == Meaning::Utc) == is_named_utc);
    let contradicting = relevant.filter(|statement| statement.meaning.contradicts(time_zone));
    let Statement { meaning, place, quote } = contradicting.min_by(|a, b| a.meaning.cmp(&b.meaning))?;
    let start = format!("times are read as {}, but {place} says {quote:?}.", time_zone.unwrap_or("UTC"));
    let (value, remark) = match meaning {
        Meaning::Name(name) => (name.as_str(), ""),
        Meaning::Offset(offset) => (offset.as_str(), " (or the name of the time zone, if it has summer time)"),
        Meaning::Utc => ("UTC", ""),
        Meaning::Unclear => {
            let text = format!("{start} If they are local, pass --time-zone and a name or an offset.");
            return Some(Note::warning(text).with_options(&["time_zone"]).with_replace());
        }
    };
    let note = Note::warning(format!("{start} If that describes them, pass --time-zone {value}{remark}."));
    Some(note.with_options(&["time_zone"]).with_value(value).with_replace())
}

impl Statement {
    fn new(place: &str, line: &str) -> Option<Statement> {
        let line = line.replace('−', "-");
        let (meaning, start) = interpret(&line)?;
        let quote = if start > CONTEXT_BYTES_MAX { &line[start..] } else { line.as_str() };
        let quote = shorten(quote.trim_matches([',', ';', '\t', ' ', '"']));
        Some(Statement { meaning, place: place.to_owned(), quote })
    }
}

impl Meaning {
    /// Returns whether times that are read in `time_zone` may be wrong. A name is not compared with an offset, because
    /// the user may know better whether the clock follows summer time.
    fn contradicts(&self, time_zone: Option<&str>) -> bool {
        let Some(time_zone) = time_zone else { return *self != Meaning::Utc };
        match (self, SourceTimeZone::new(time_zone)) {
            (Meaning::Name(name), Ok(SourceTimeZone::Named(used))) => used.name() != name.as_str(),
            (Meaning::Offset(offset), Ok(SourceTimeZone::Offset(used))) => {
                !matches!(SourceTimeZone::new(offset), Ok(SourceTimeZone::Offset(stated)) if stated == used)
            }
            (Meaning::Utc, Ok(used)) => !matches!(used, SourceTimeZone::Offset(0)),
            _ => false,
        }
    }
}

/// Returns what a line says about a time zone, and the position in bytes at which it does.
fn interpret(line: &str) -> Option<(Meaning, usize)> {
    if let Some(found) = NAME.find(line)
        && let Some(time_zone) = TimeZone::find(found.as_str())
        && !["Etc/UTC", "Etc/GMT"].contains(&time_zone.name())
    {
        return Some((Meaning::Name(time_zone.name().to_owned()), found.start()));
    }
    let words = line.replace('_', " ");
    if let Some(parts) = OFFSET.captures(&words) {
        let minutes = parts.get(3).map_or("00", |minutes| minutes.as_str());
        let offset = format!("{}{:0>2}:{minutes}", parts[1].trim_end(), &parts[2]);
        // Windows calls British time "(UTC+00:00) Dublin, Edinburgh, Lisbon, London".
        let meaning = match offset.ends_with("00:00") {
            true if names::mentions(line, &["LONDON"]) => Meaning::Unclear,
            true => Meaning::Utc,
            false => Meaning::Offset(offset),
        };
        return Some((meaning, parts.get(0)?.start()));
    }
    for (pattern, meaning) in [(&LOCAL, Meaning::Unclear), (&UNIVERSAL, Meaning::Utc), (&HEADING, Meaning::Unclear)] {
        if let Some(found) = pattern.find(&words) {
            return Some((meaning, found.start()));
        }
    }
    None
}
