//! Interprets the names of a table's columns, or of the fields of line protocol, by `mappings/shared/standard.toml`.
//! Mappings bind their keys by the same rules.
//!
//! The names are interpreted together, because one may change the meaning of another: beside `pm100`, `pm10` is PM1.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use overlay_air_rules::names::fold;
use overlay_air_rules::units::unit_for;
use serde::Deserialize;

use crate::mapping::{ANY_PASCALS, Column, Key, Placement, Rule, STANDARD, STANDARD_FILE};

/// The words that make a name describe a quantity instead of holding it, as in `pm25_flag`.
const DESCRIBING_WORDS: [&str; 6] = ["aqi", "index", "flag", "count", "status", "id"];

/// The further ones that do so as the first word, as in `stddev_pm10` or the number concentration `nc_pm1`.
const DESCRIBING_FIRST_WORDS: [&str; 8] = ["std", "stddev", "sd", "qc", "err", "error", "n", "nc"];
/// The words before a quantity that leave no doubt about it, unlike those of `ref_pm25` or `heater_temp`.
const AMBIENT_WORDS: [&str; 7] = ["air", "ambient", "outdoor", "outside", "relative", "barometric", "mass"];

static NAMES: LazyLock<Names> =
    LazyLock::new(|| STANDARD_FILE["names"].clone().try_into().expect("the file is tested"));

/// The part of the vocabulary that fills no shared column.
#[derive(Deserialize)]
struct Names {
    roles: BTreeMap<Role, Vec<String>>,
    parameters: BTreeMap<String, Vec<Rule>>,
}

/// The purpose of a column that is not named after a quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Site,
    SiteName,
    Parameter,
    Value,
    Unit,
    /// A part of the time.
    Clock,
}

/// The meaning of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quantity<'a> {
    pub name: &'a str,
    pub parameter: &'static str,
    /// The unit that the name states.
    pub unit: Option<&'static str>,
    /// Whether the numbers would be misread without a unit, as a rate of rain would be.
    pub needs_unit: bool,
    /// The other name on which the meaning depends.
    pub beside: Option<&'a str>,
    /// The complete meaning, if it is certain enough to be declared without a review.
    pub column: Option<Column>,
    /// Orders the names of one parameter; the best is the least.
    rank: (bool, bool, bool, usize),
}

impl Role {
    /// Returns the position of a name among the usual ones for this role, of which the first is the best.
    pub fn rank(self, name: &str) -> Option<usize> {
        let name = fold(name);
        NAMES.roles.get(&self)?.iter().position(|usual| *usual == name)
    }

    /// Returns the best of `names` for this role.
    pub fn find<'a>(self, names: &[&'a str]) -> Option<&'a str> {
        let ranked = names.iter().filter_map(|name| Some((self.rank(name)?, *name)));
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, name)| name)
    }
}

impl Quantity<'_> {
    /// Returns a name for these values, if theirs is that of a shared column of another parameter.
    pub(crate) fn alias(&self) -> Option<String> {
        let shared = STANDARD.columns.get(self.name)?.parameter.as_deref()?;
        (shared != self.parameter).then(|| format!("{}_as_{}", self.name, fold(self.parameter)))
    }
}

/// Returns the meanings of those `names` that have one. Of several with the same parameter, the best is first.
pub fn quantities<'a>(names: &[&'a str]) -> Vec<Quantity<'a>> {
    let mut found = Vec::from_iter(names.iter().filter_map(|name| quantity(name, names)));
    found.sort_by_key(|quantity| (quantity.rank, quantity.column.as_ref().map(|_| quantity.name.len())));
    found
}

/// Returns the names of the latitude and the longitude, if there are both.
pub fn position<'a>(names: &[&'a str]) -> Option<[&'a str; 2]> {
    let [north, east] = crate::POSITION_COLUMNS.map(|column| {
        let has_spelling = |name: &&str| {
            let key = Key::usual(name);
            STANDARD.values.iter().any(|rule| rule.column == column && key.name.is_some_and(|it| rule.key.matches(it)))
        };
        names.iter().copied().filter(has_spelling).min_by_key(|name| name.len())
    });
    Some([north?, east?])
}

/// Interprets one of `names`. If no rule knows all of it, tries its first words, as for `pm25_raw`.
fn quantity<'a>(name: &'a str, names: &[&'a str]) -> Option<Quantity<'a>> {
    let key = Key::usual(name);
    let stem = key.name.filter(|_| key.placement() != Some(Placement::Indoor))?;
    let first_words = stem.match_indices(is_separator).map(|(end, _)| &stem[..end]);
    let mut starts = [name, stem].into_iter().chain(first_words);
    let (start, (index, (parameter, rule))) = starts.find_map(|start| {
        let applies = |rule: &Rule| (rule.key.matches(start) || rule.key_b.matches(start)) && rule.suits(names);
        Some((start, rules().enumerate().find(|(_, (_, rule))| applies(rule))?))
    })?;
    let rest = fold(&name[start.len()..]);
    if DESCRIBING_WORDS.iter().any(|word| rest.contains(word)) {
        return None;
    }
    let (first_word, others) = start.split_once(is_separator).unwrap_or((start, ""));
    let first_word = fold(first_word);
    let has_prefix = !others.is_empty() && (rule.key.matches(others) || rule.key_b.matches(others));
    if has_prefix && DESCRIBING_WORDS.iter().chain(&DESCRIBING_FIRST_WORDS).any(|word| first_word == *word) {
        return None;
    }
    let is_qualified = has_prefix && !AMBIENT_WORDS.contains(&first_word.as_str());

    let last_words = name.match_indices(is_separator).map(|(start, _)| &name[start..]);
    let stated = [rule.unit.as_deref(), rule.key.group(start, "unit"), key.unit].into_iter().flatten();
    // The number in `no2_1` is not the code of a unit.
    let mut spellings = stated.chain(last_words).filter(|spelling| fold(spelling).parse::<u32>().is_err());
    let unit = spellings.find_map(|spelling| unit_for(parameter, spelling));

    let shared = STANDARD.columns.get(&rule.column);
    let is_partial = start.len() < stem.len();
    let has_usual_unit = key.unit.is_none() && !rule.needs_unit && rule.unit.as_deref() != Some(ANY_PASCALS);
    let column = match (shared, unit) {
        _ if is_partial || is_qualified => None,
        (Some(shared), None) if has_usual_unit => Some(shared.clone()),
        (Some(shared), Some(unit)) if shared.unit.as_deref() == Some(unit) => Some(shared.clone()),
        (_, Some(unit)) => {
            Some(Column { parameter: Some(parameter.to_owned()), unit: Some(unit.to_owned()), range: None })
        }
        (_, None) => None,
    };
    Some(Quantity {
        name,
        parameter,
        unit,
        needs_unit: shared.is_none() && rule.needs_unit,
        beside: names.iter().copied().filter(|other| rule.beside.matches(other)).min_by_key(|other| other.len()),
        column,
        rank: (is_qualified, is_partial, shared.is_none(), index),
    })
}

/// Returns each rule with its parameter. Those of the shared columns are last, because they accept any first words.
fn rules() -> impl Iterator<Item = (&'static str, &'static Rule)> {
    let own = NAMES.parameters.iter().flat_map(|(name, rules)| rules.iter().map(move |rule| (name.as_str(), rule)));
    let shared = STANDARD.values.iter();
    own.chain(shared.filter_map(|rule| Some((STANDARD.columns[&rule.column].parameter.as_deref()?, rule))))
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric()
}
