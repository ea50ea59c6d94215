//! Chooses the time column of a new table, and the way in which each column of times is parsed.

use arrow::datatypes::{DataType, TimeUnit};

use super::date_format_hint;
use crate::convert::Target;
use crate::read::profile::Profile;
use crate::read::staged::Staged;
use crate::settings::Settings;
use crate::sql_types::{is_time, type_name, utc_timestamp};
use crate::values::Classes;
use crate::values::time::{DateOrder, TimeFormat};
use crate::{Error, names};

/// Returns the index of the time column, and gives it the type of a time.
pub fn choose(targets: &mut [Target], staged: &Staged, settings: &Settings) -> Result<Option<usize>, Error> {
    let profile = |target: &Target| &staged.profiles[target.source.expect("a new table has only input columns")];
    let column = match stated_name(settings) {
        _ if settings.declines_time() => None,
        Some(name) => Some(names::resolve(targets.iter().map(|target| target.name.as_str()), name, "time")?),
        None => {
            let ranks = targets.iter().enumerate().filter_map(|(index, target)| {
                Some((rank(target, profile(target), staged.rows, settings)?, std::cmp::Reverse(index)))
            });
            let best = ranks.max();
            // A format that has no effect is a mistake, unless it is for the input of a select.
            let is_format_used = best.is_some_and(|([is_formatted, ..], _)| is_formatted)
                || targets.iter().any(|target| is_time(&target.data_type) && profile(target).matches_format());
            let is_format_needed = settings.spec.select.is_none() && staged.rows > 0;
            if let Some(format) = settings.spec.time_format.as_ref().filter(|_| is_format_needed && !is_format_used) {
                return Err(Error::usage(format!("found no time column whose values all have the format {format:?}"))
                    .with_hint("check the format, or name the column with --time"));
            }
            best.map(|(_, index)| index.0)
        }
    };
    let Some(target) = column.map(|column| &mut targets[column]).filter(|target| !is_time(&target.data_type)) else {
        return Ok(column);
    };
    let is_unreadable = target.data_type != DataType::Utf8 && settings.time_format.is_none();
    if target.is_declared || is_unreadable {
        let name = &target.name;
        let data_type = type_name(&target.data_type);
        return Err(Error::usage(format!("the time column {name:?} has type {data_type}")).with_hint(
            "it must be a DATE or TIMESTAMP; for numbers, pass a --time-format such as epoch, epoch_ms or %Y%m%d",
        ));
    }
    target.data_type = match settings.time_format {
        Some(TimeFormat::Epoch { scale: 0 }) => utc_timestamp(TimeUnit::Nanosecond),
        _ if profile(target).classes.any(Classes::SHORT_YEAR) && settings.time_format.is_none() => DataType::Date32,
        _ => profile(target).time_type(),
    };
    Ok(column)
}

/// Returns the name of the time column that the spec states.
pub fn stated_name(settings: &Settings) -> Option<&str> {
    if settings.time_parts.is_empty() { settings.spec.time.as_deref() } else { Some(&settings.joined_time_name) }
}

/// Returns how well a column suits as the time, or `None` if it cannot be inferred as such.
fn rank(target: &Target, profile: &Profile, rows: u64, settings: &Settings) -> Option<[bool; 5]> {
    let mentions = |words: &[&str]| names::mentions(&target.name, words);
    let is_named = names::is_time(&target.name);
    // Many numbers match a format such as `epoch` by accident.
    let is_number = target.data_type.is_numeric();
    let is_formatted = match settings.time_format {
        Some(_) if is_number => is_named && (profile.matches_format() || !profile.has_text),
        _ => profile.matches_format(),
    };
    let has_nulls = profile.values < rows || profile.classes.any(Classes::MARKER);
    (!has_nulls && (is_time(&target.data_type) || (is_formatted && !target.is_declared))).then(|| {
        let is_incidental = mentions(&["UPDATE", "MODIF", "CHANGE", "BIRTH", "EXPIR"]);
        [is_formatted, !is_incidental, target.data_type != DataType::Date32, is_named, mentions(&["UTC", "GMT"])]
    })
}

/// Sets how a column of dates or timestamps is parsed. Fails instead of guessing the order of day and month.
pub fn choose_syntax(target: &mut Target, profile: &Profile, settings: &Settings) -> Result<(), Error> {
    if !is_time(&target.data_type) {
        return Ok(());
    }
    let has_numbers = profile.types.iter().any(DataType::is_numeric);
    target.uses_format =
        settings.time_format.is_some() && (has_numbers || profile.classes.any(Classes::MATCHES_FORMAT));
    match (profile.date_order(), &settings.spec.time_format) {
        (Some(order), _) => target.date_order = order,
        (None, _) if target.uses_format => {}
        (None, _)
            if let Some(day_first) =
                settings.spec.day_first.filter(|_| profile.classes.only(Classes::EITHER_FIRST)) =>
        {
            target.date_order = if day_first { DateOrder::Day } else { DateOrder::Month };
        }
        (None, format) => {
            let name = &target.name;
            let example = profile.date_example.as_deref().unwrap_or_default();
            let problem = match format {
                Some(format) => format!("do not have the format {format:?}"),
                None => "do not show whether the day or the month is first".to_owned(),
            };
            return Err(Error::usage(format!("the dates of column {name:?}, such as {example:?}, {problem}"))
                .with_hint(date_format_hint(profile)));
        }
    }
    Ok(())
}
