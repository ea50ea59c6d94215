//! Starts, worsens and ends the instances of an alert, from one evaluation to the next.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::{Alert, AlertRule, Evaluation, INSTANCES_MAX, Instance, InstanceKind, Pages, ROWS_MAX, Row, Template};

/// The maximum length of the description of a problem, in characters.
const MESSAGE_CHARS_MAX: usize = 500;
/// The age beyond which polluted air is announced again by a Leader that has not seen it yet: one day.
pub(super) const UNSEEN_EPISODE_MS_MAX: u64 = 86_400_000;
/// How long a row that can hover at a threshold must be absent before it ends: five readings of a usual sensor.
pub(super) const ABSENCE_S: u32 = 600;
/// The bounds of that time, in evaluations.
const ABSENCES_MIN: u32 = 2;
const ABSENCES_MAX: u32 = 10;

/// All firing instances as the Leader last saw them, including those for which the catalog has no room.
///
/// They also delay the end of an instance, as `keep_firing_for` does in Prometheus, so that a value that hovers at a
/// threshold is one instance. An instance without a sighting ends at once, as after a change of the rule.
#[derive(Debug, Clone, Default)]
pub struct Sightings {
    /// The problem, the rows of the last result in its order, and then the absent ones.
    all: Vec<Sighting>,
    is_truncated: bool,
}

#[derive(Debug, Clone)]
struct Sighting {
    instance: Instance,
    /// Whether this Leader has seen the row.
    is_seen: bool,
    is_stored: bool,
    /// The number of evaluations since the row was seen, and of those in which its absence was proof.
    evaluations: u32,
    absences: u32,
    /// The number of evaluations in a row in which the index was well below the announced category.
    improvements: u32,
}

impl Alert {
    /// Starts, worsens and ends instances, and returns the sightings that replace `earlier` once that is stored. New
    /// values alone do not change the alert.
    pub fn apply(&mut self, evaluation: &Evaluation, earlier: &Sightings, pages: &Pages, now_ms: u64) -> Sightings {
        let muted_before = self.muted_since;
        let is_paused = self.rule.is_paused(now_ms);
        if is_paused {
            self.muted_since.get_or_insert(now_ms);
        }
        let may_end = evaluation.proves_absence(&self.rule);
        let mut known = BTreeMap::new();
        for sighting in earlier.merged(&self.instances) {
            known.insert((sighting.instance.kind, sighting.instance.row.labels.clone()), sighting);
        }
        let problem = evaluation.problem.as_ref().map(|(kind, message)| (*kind, problem_row(message)));
        let rows = evaluation.rows.iter().map(|row| (InstanceKind::Row, row.clone()));

        let mut next = Vec::new();
        let mut announced = Vec::new();
        let mut has_changed = false;
        for (kind, row) in problem.into_iter().chain(rows) {
            let previous = known.remove(&(kind, row.labels.clone()));
            let Some(previous) = previous.filter(|it| !self.has_restarted(it, may_end, now_ms)) else {
                let instance = self.start(kind, row, now_ms);
                // Near the end of a truncated result, rows come and go although they fire all the time.
                if !earlier.is_truncated || next.len() < INSTANCES_MAX {
                    announced.push(instance.clone());
                }
                next.push(Sighting::new(instance, true));
                continue;
            };
            let category = previous.announced_category(&self.rule);
            // The next Leader may end an instance without seeing its row, and must know the site's name and whether it is private.
            has_changed |= previous.instance.row.site() != row.site();
            let sighting = previous.seen_again(row, &self.rule);
            if sighting.instance.announced_category > category {
                announced.push(sighting.instance.clone());
            }
            has_changed |= sighting.instance.announced_category != category;
            next.push(sighting);
        }

        let mut ended = Vec::new();
        for mut sighting in known.into_values() {
            sighting.evaluations = sighting.evaluations.saturating_add(1);
            sighting.absences = sighting.absences.saturating_add(u32::from(may_end));
            let was_announced = self.muted_since.is_none_or(|since| sighting.instance.started_at < since);
            let is_due = may_end && (!sighting.is_seen || sighting.absences >= absences_to_end(&self.rule));
            // An end waits for the end of a pause, so that the receiver hears of it.
            let must_wait = is_paused && was_announced;
            if sighting.instance.is_row() && (!is_due || must_wait) {
                next.push(sighting);
                continue;
            }
            has_changed = true;
            if was_announced {
                ended.push(Instance { ended_at: Some(now_ms), ..sighting.instance });
            }
        }
        next.truncate(ROWS_MAX + usize::from(evaluation.problem.is_some()));

        let muted_after = if is_paused { self.muted_since } else { None };
        if has_changed || !announced.is_empty() || muted_after != muted_before {
            let firing = Vec::from_iter(next.iter().map(|sighting| sighting.instance.clone()));
            self.instances = super::within_limits(&firing);
            if muted_before.is_some() {
                announced.clone_from(&firing);
            }
            if !is_paused && self.rule.webhook.is_some() && announced.len() + ended.len() > 0 {
                self.outbox.push_back(self.notification(&announced, ended, &firing, evaluation, pages, now_ms));
                self.trim_outbox();
            }
        }
        self.muted_since = muted_after;
        let stored = BTreeSet::from_iter(self.instances.iter().map(|instance| &instance.id));
        for sighting in &mut next {
            sighting.is_stored = stored.contains(&sighting.instance.id);
        }
        Sightings { all: next, is_truncated: evaluation.is_truncated }
    }

    fn start(&self, kind: InstanceKind, row: Row, now_ms: u64) -> Instance {
        let id = xxh3_64(json!([self.rule.name, kind, row.labels, now_ms]).to_string().as_bytes());
        let announced_category = self.rule.category(row.worst_index());
        Instance { id: format!("{id:016x}"), kind, row, announced_category, started_at: now_ms, ended_at: None }
    }

    /// Returns whether a row that is present may belong to a new episode, although its instance has not ended.
    fn has_restarted(&self, sighting: &Sighting, may_end: bool, now_ms: u64) -> bool {
        if !sighting.instance.is_row() || self.muted_since.is_some() {
            return false;
        }
        // Rows can be missing for ever, which must not hide the next episode.
        let has_returned = !may_end && sighting.evaluations >= absences_to_end(&self.rule).max(ABSENCES_MIN);
        // Nor must an outage, during which the air may have been clean.
        let may_have_returned = matches!(self.rule.template, Some(Template::Aqi { .. }))
            && !sighting.is_seen
            && now_ms.abs_diff(sighting.instance.started_at) > UNSEEN_EPISODE_MS_MAX;
        has_returned || may_have_returned
    }
}

impl Sightings {
    /// Returns all firing instances with their latest rows. `stored` are those of the alert.
    pub fn all_current(&self, stored: &[Instance]) -> Vec<Instance> {
        self.merged(stored).into_iter().map(|sighting| sighting.instance).collect()
    }

    /// Returns whether the row of an instance was absent from the last complete evaluation.
    pub fn is_ending(&self, instance: &Instance) -> bool {
        self.all.iter().any(|sighting| sighting.absences > 0 && sighting.instance.id == instance.id)
    }

    /// Returns a sighting for each of `stored`, and for each instance that had no room there.
    fn merged(&self, stored: &[Instance]) -> Vec<Sighting> {
        let mut unseen = BTreeSet::from_iter(stored.iter().map(|instance| &instance.id));
        let mut merged = Vec::new();
        for sighting in &self.all {
            if unseen.remove(&sighting.instance.id) || !sighting.is_stored {
                merged.push(sighting.clone());
            }
        }
        for instance in stored.iter().filter(|instance| unseen.contains(&instance.id)) {
            merged.push(Sighting::new(instance.clone(), false));
        }
        merged
    }
}

impl Sighting {
    fn new(instance: Instance, is_seen: bool) -> Sighting {
        Sighting { instance, is_seen, is_stored: true, evaluations: 0, absences: 0, improvements: 0 }
    }

    /// Returns the category above which the instance is announced again. Release 0.3.0 stored only the row.
    fn announced_category(&self, rule: &AlertRule) -> Option<i8> {
        self.instance.announced_category.or_else(|| rule.category(self.instance.row.worst_index()))
    }

    /// Takes the new row. The announced category rises at once. It falls only after the index has been a fifth below it
    /// for as long as an end takes, so that an index that hovers at a boundary is announced once.
    fn seen_again(self, row: Row, rule: &AlertRule) -> Sighting {
        let index = row.worst_index();
        let mut announced_category = self.announced_category(rule).max(rule.category(index));
        let with_margin = rule.category(index.map(|index| index.saturating_add((index + 3) / 4)));
        let mut improvements = 0;
        if with_margin.is_some() && with_margin < announced_category {
            improvements = self.improvements + 1;
        }
        if improvements >= absences_to_end(rule) {
            announced_category = with_margin;
            improvements = 0;
        }
        Sighting { improvements, ..Sighting::new(Instance { row, announced_category, ..self.instance }, true) }
    }
}

/// Returns the number of evaluations in a row from which a row must be absent to end. A silence or a stuck value cannot
/// return at once, so it ends without a delay.
fn absences_to_end(rule: &AlertRule) -> u32 {
    match rule.template {
        Some(Template::Silent { .. } | Template::Stuck { .. }) => 1,
        _ => (ABSENCE_S / rule.interval_s.max(1)).clamp(ABSENCES_MIN, ABSENCES_MAX),
    }
}

fn problem_row(message: &str) -> Row {
    let message = Value::String(message.chars().take(MESSAGE_CHARS_MAX).collect());
    Row { values: Map::from_iter([("message".to_owned(), message)]), ..Row::default() }
}
