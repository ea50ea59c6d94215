//! Decides when the instances of an alert start and end, and which notifications are due.
//!
//! The transitions of an evaluation and their one notification are committed together, and the notification is removed
//! only after its delivery (the transactional outbox pattern). A new Leader therefore loses none, and one that it repeats
//! has the same id. New values alone change only the Leader's [`Sightings`], which are not stored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_core::Team;
use overlay_core::air_index::AirIndex;
use overlay_core::site_edits::SITE_NAME;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::tables::names::ALERT_PREFIX;
use crate::tables::objects::Object;

/// The maximum number of firing rows of an alert.
pub const INSTANCES_MAX: usize = 250;
/// The maximum size of the instances as JSON. With the outbox and the statement, they must fit in a schema of 256 KiB.
const INSTANCE_BYTES_MAX: usize = 72 << 10;
/// The maximum size of the outbox as JSON. It has room for the start and the end of all instances.
const OUTBOX_BYTES_MAX: usize = 160 << 10;
/// The maximum length of the description of a problem, in characters.
const MESSAGE_CHARS_MAX: usize = 500;
/// How long a notification is retried: one day.
const RETRY_MS_MAX: u64 = 86_400_000;
/// The age beyond which polluted air is announced again by a Leader that has not seen it yet: one day.
const UNSEEN_EPISODE_MS_MAX: u64 = 86_400_000;
/// The maximum length of a site's name, in characters.
const NAME_CHARS_MAX: usize = 60;
/// How long a row that can hover at a threshold must be absent before it ends: five readings of a usual sensor.
const ABSENCE_S: u32 = 600;
/// The bounds of that time, in evaluations.
const ABSENCES_MIN: u32 = 2;
const ABSENCES_MAX: u32 = 10;

/// The label of a site. Beside it, `site_name` and `time_zone` are no labels.
pub const SITE_ID: &str = "site_id";
const TIME_ZONE: &str = "time_zone";

/// The definition of an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRule {
    pub name: String,
    /// The display name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The SELECT whose rows fire.
    pub sql: String,
    pub interval_s: u32,
    /// The table that must have a row from the last `stale_after_s` seconds, instead of all that `sql` reads.
    pub table: Option<String>,
    /// 0 turns that check off.
    pub stale_after_s: u32,
    /// Whether `sql` is a template. It then sees only `table`, so that no other table can take the place of a view.
    pub is_template: bool,
    /// The options of the template.
    pub template: Option<Template>,
    /// A SELECT that returns a row with the text `problem` if the data is useless for `sql`.
    pub check: Option<String>,
    /// The destination: the URL of a webhook, or `mailto:` and addresses. Responses have only a part of it.
    pub webhook: Option<String>,
    /// Whether a caretaker has set `webhook`, which must then not lead to the node's own host or network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_public_only: bool,
    /// The team that is billed.
    pub team: Option<Team>,
}

/// A template with its options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Template {
    Silent { seconds: u32 },
    Aqi { index: AirIndex, lowest: u32 },
    Stuck { seconds: u32 },
    Health,
}

/// An alert as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub rule: AlertRule,
    /// The firing instances, oldest first, with their rows as of the last change. At most one is not a row.
    pub instances: Vec<Instance>,
    /// The undelivered notifications, oldest first.
    pub outbox: VecDeque<Notification>,
    /// The number of notifications that were given up.
    pub dropped: u64,
}

impl Object for Alert {
    const PREFIX: &'static str = ALERT_PREFIX;

    fn includes(&self, other: &Alert) -> bool {
        self.rule == other.rule
    }

    /// Also keeps the messages that the other side could not deliver, because their episode may be over by now.
    fn merge(earlier: Option<Alert>, later: Option<Alert>) -> Option<Alert> {
        let Some(mut alert) = later else { return earlier };
        if let Some(mut earlier) = earlier.filter(|earlier| earlier.rule.webhook == alert.rule.webhook) {
            earlier.outbox.retain(|notification| !alert.outbox.contains(notification));
            alert.outbox.extend(earlier.outbox);
            alert.outbox.make_contiguous().sort_by_key(|notification| notification.at);
            alert.trim_outbox();
        }
        Some(alert)
    }
}

/// The content of one message to a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The time of the evaluation, in Unix milliseconds.
    pub at: u64,
    /// The instances that started, and those that ended, which have `ended_at`.
    pub instances: Vec<Instance>,
    /// The number of rows that fire afterwards.
    pub firing: usize,
    /// The number of sites of those rows, if each row has one.
    pub sites: Option<usize>,
    /// The page to which the message leads. It is stored so that another Leader repeats the same message.
    pub link: Option<Link>,
}

/// The URL of a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Link {
    Console(String),
    Public(String),
}

/// The URLs of the pages that show an alert.
#[derive(Debug, Clone, Default)]
pub struct Pages {
    pub console: Option<String>,
    /// The public page of the table, if the alert is about the air.
    pub public: Option<String>,
}

/// One period in which a row was in the result, or in which the alert had a problem. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub id: String,
    pub kind: InstanceKind,
    #[serde(flatten)]
    pub row: Row,
    pub started_at: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<u64>,
}

/// The reason why an instance fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceKind {
    Row,
    /// The data is missing or stale.
    NoData,
    /// The statement fails.
    Error,
}

/// A row of an alert's result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The text columns that are not NULL. They identify the row from one evaluation to the next.
    pub labels: BTreeMap<String, String>,
    /// The other columns. A problem has only `message`.
    pub values: Map<String, Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_name: Option<String>,
    /// The IANA name of the zone in which times are shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Whether the public page hides the site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_private: bool,
}

/// The result of running an alert's statement.
#[derive(Debug, Clone, Default)]
pub struct Evaluation {
    pub rows: Vec<Row>,
    /// The reason why `rows` may be incomplete, with [`InstanceKind::NoData`] or [`InstanceKind::Error`].
    pub problem: Option<(InstanceKind, String)>,
}

/// The rows of the firing instances as the Leader last saw them.
///
/// They also delay the end of an instance, as `keep_firing_for` does in Prometheus, so that a value that hovers at a
/// threshold is one instance. An instance without a sighting ends at once, as after a change of the rule.
#[derive(Debug, Clone, Default)]
pub struct Sightings {
    /// The number of evaluations in a row from which a row must be absent to end.
    absences_to_end: u32,
    by_id: BTreeMap<String, Sighting>,
}

#[derive(Debug, Clone)]
struct Sighting {
    row: Row,
    /// The number of complete evaluations since.
    absences: u32,
    /// The number of evaluations since, complete or not.
    evaluations: u32,
}

impl Alert {
    /// Creates an alert that has not been evaluated.
    pub fn new(rule: AlertRule) -> Alert {
        Alert { rule, instances: Vec::new(), outbox: VecDeque::new(), dropped: 0 }
    }

    /// Replaces the rule, and keeps the instances. A new webhook is told about those that fire.
    pub fn redefine(&mut self, rule: AlertRule, pages: &Pages, now_ms: u64) {
        let is_new_webhook = rule.webhook != self.rule.webhook;
        self.rule = rule;
        if is_new_webhook {
            for notification in &mut self.outbox {
                notification.instances.retain(|instance| instance.ended_at.is_some());
            }
            self.outbox.retain(|notification| !notification.instances.is_empty() && self.rule.webhook.is_some());
            self.notify(self.instances.clone(), pages, now_ms);
        }
        self.trim_outbox();
    }

    /// Starts and ends instances. If none does, it changes nothing unless a site was edited. While there is a problem no
    /// row ends, because its absence proves nothing. `sightings` are those of the earlier evaluations.
    pub fn apply(&mut self, evaluation: &Evaluation, sightings: &Sightings, pages: &Pages, now_ms: u64) {
        let mut next = self.instances_after(evaluation, sightings, now_ms);
        if !is_within_limits(&next) {
            // Rows that are only waiting to end must not cause an error.
            next = self.instances_after(evaluation, &Sightings::default(), now_ms);
        }
        let error = if is_within_limits(&next) {
            repeated_labels(&evaluation.rows)
        } else {
            let kibibytes = INSTANCE_BYTES_MAX >> 10;
            Some(format!("more than {INSTANCES_MAX} rows or {kibibytes} KiB are firing; group them in the statement"))
        };
        if let Some(message) = error {
            let problem = Some((InstanceKind::Error, message));
            next = self.instances_after(&Evaluation { rows: Vec::new(), problem }, &Sightings::default(), now_ms);
        }
        let mut changed: Vec<Instance> = missing_from(&self.instances, &next).cloned().collect();
        for old in missing_from(&next, &self.instances) {
            let has_restarted = next.iter().any(|new| new.kind == old.kind && new.row.labels == old.row.labels);
            if !has_restarted {
                changed.push(Instance { ended_at: Some(now_ms), ..sightings.current(old) });
            }
        }
        // The next Leader may end an instance without seeing its row, and must know the site's name and whether it is private.
        let has_edited_site = self.instances.iter().zip(&next).any(|(old, new)| old.row.site() != new.row.site());
        if !changed.is_empty() || has_edited_site {
            self.instances = next;
            self.notify(changed, pages, now_ms);
        }
    }

    /// Removes the notifications that were delivered. If `has_failed`, also gives up those that are too old.
    pub fn settle(&mut self, delivered: &[Notification], has_failed: bool, now_ms: u64) {
        self.outbox.retain(|notification| !delivered.contains(notification));
        let count = self.outbox.len();
        self.outbox.retain(|notification| !has_failed || now_ms.saturating_sub(notification.at) < RETRY_MS_MAX);
        self.dropped += (count - self.outbox.len()) as u64;
        self.trim_outbox();
    }

    /// Returns a notification about `instances`. It leads to the console if one is a problem, which only that explains.
    pub fn notification(&self, instances: Vec<Instance>, pages: &Pages, now_ms: u64) -> Notification {
        let link = match &pages.public {
            Some(url) if instances.iter().all(Instance::is_row) => Some(Link::Public(url.clone())),
            _ => pages.console.clone().map(Link::Console),
        };
        let rows = self.instances.iter().filter(|instance| instance.is_row());
        let sites: Option<BTreeSet<&String>> = rows.clone().map(|instance| instance.row.labels.get(SITE_ID)).collect();
        Notification { at: now_ms, instances, firing: rows.count(), sites: sites.map(|ids| ids.len()), link }
    }

    fn instances_after(&self, evaluation: &Evaluation, sightings: &Sightings, now_ms: u64) -> Vec<Instance> {
        let Evaluation { rows, problem } = evaluation;
        let mut instances = Vec::new();
        for instance in &self.instances {
            if !instance.is_row() {
                if problem.as_ref().is_some_and(|(kind, _)| *kind == instance.kind) {
                    instances.push(instance.clone());
                }
            } else if let Some(row) = instance.row.find_in(rows) {
                // Lost rows can be a problem for ever, which must not hide the next episode.
                let has_returned = problem.is_some() && sightings.would_have_ended(instance);
                // Nor must an outage, during which the air may have been clean.
                let may_have_returned = matches!(self.rule.template, Some(Template::Aqi { .. }))
                    && !sightings.by_id.contains_key(&instance.id)
                    && now_ms.abs_diff(instance.started_at) > UNSEEN_EPISODE_MS_MAX;
                if !has_returned && !may_have_returned {
                    instances.push(Instance { row: row.clone(), ..instance.clone() });
                }
            } else if problem.is_some() || sightings.outlasts_an_absence(instance) {
                instances.push(sightings.current(instance));
            }
        }
        let problem = problem.iter().map(|(kind, message)| {
            let message = Value::String(message.chars().take(MESSAGE_CHARS_MAX).collect());
            (*kind, Row { values: Map::from_iter([("message".to_owned(), message)]), ..Row::default() })
        });
        for (kind, row) in rows.iter().map(|row| (InstanceKind::Row, row.clone())).chain(problem) {
            if !instances.iter().any(|instance| instance.kind == kind && instance.row.labels == row.labels) {
                let id = xxh3_64(serde_json::json!([self.rule.name, kind, row.labels, now_ms]).to_string().as_bytes());
                instances.push(Instance { id: format!("{id:016x}"), kind, row, started_at: now_ms, ended_at: None });
            }
        }
        instances
    }

    fn notify(&mut self, instances: Vec<Instance>, pages: &Pages, now_ms: u64) {
        if self.rule.webhook.is_some() && !instances.is_empty() {
            let notification = self.notification(instances, pages, now_ms);
            self.outbox.push_back(notification);
            self.trim_outbox();
        }
    }

    fn trim_outbox(&mut self) {
        let mut bytes: usize = self.outbox.iter().map(json_bytes).sum();
        while bytes > OUTBOX_BYTES_MAX
            && let Some(oldest) = self.outbox.pop_front()
        {
            bytes -= json_bytes(&oldest);
            self.dropped += 1;
        }
    }
}

impl Sightings {
    /// Starts without sightings. A silence or a stuck value cannot return at once, so it ends without a delay.
    pub fn new(rule: &AlertRule) -> Sightings {
        let absences_to_end = match rule.template {
            Some(Template::Silent { .. } | Template::Stuck { .. }) => 1,
            _ => (ABSENCE_S / rule.interval_s.max(1)).clamp(ABSENCES_MIN, ABSENCES_MAX),
        };
        Sightings { absences_to_end, by_id: BTreeMap::new() }
    }

    /// Records an evaluation, unless its rows are too large. `instances` are those that fire after it.
    pub fn record(&mut self, instances: &[Instance], evaluation: &Evaluation) {
        let mut next = Sightings { absences_to_end: self.absences_to_end, by_id: BTreeMap::new() };
        for instance in instances.iter().filter(|instance| instance.is_row()) {
            if let Some(row) = instance.row.find_in(&evaluation.rows) {
                next.by_id.insert(instance.id.clone(), Sighting { row: row.clone(), absences: 0, evaluations: 0 });
            } else if let Some(earlier) = self.by_id.get(&instance.id) {
                let absences = earlier.absences.saturating_add(u32::from(evaluation.problem.is_none()));
                let evaluations = earlier.evaluations.saturating_add(1);
                next.by_id.insert(instance.id.clone(), Sighting { row: earlier.row.clone(), absences, evaluations });
            }
        }
        if is_within_limits(&next.all_current(instances)) {
            *self = next;
        }
    }

    /// Returns `instances` with their latest rows.
    pub fn all_current(&self, instances: &[Instance]) -> Vec<Instance> {
        instances.iter().map(|instance| self.current(instance)).collect()
    }

    /// Returns whether the row of an instance was absent from the last complete evaluation.
    pub fn is_ending(&self, instance: &Instance) -> bool {
        self.by_id.get(&instance.id).is_some_and(|sighting| sighting.absences > 0)
    }

    fn current(&self, instance: &Instance) -> Instance {
        let row = self.by_id.get(&instance.id).map_or(&instance.row, |sighting| &sighting.row);
        Instance { row: row.clone(), ..instance.clone() }
    }

    /// Returns whether a row has been absent for long enough to end, had the data been complete.
    fn would_have_ended(&self, instance: &Instance) -> bool {
        let evaluations_min = self.absences_to_end.max(ABSENCES_MIN);
        self.by_id.get(&instance.id).is_some_and(|sighting| sighting.evaluations >= evaluations_min)
    }

    fn outlasts_an_absence(&self, instance: &Instance) -> bool {
        self.by_id.get(&instance.id).is_some_and(|sighting| sighting.absences.saturating_add(1) < self.absences_to_end)
    }
}

impl Notification {
    /// Returns an id that is the same in every attempt to deliver the notification.
    pub fn id(&self) -> String {
        let transitions: Vec<_> = self.instances.iter().map(|instance| (&instance.id, instance.ended_at)).collect();
        format!("{:016x}", xxh3_64(serde_json::json!([self.at, transitions]).to_string().as_bytes()))
    }
}

impl Instance {
    /// Returns whether this is a row, and not a problem.
    pub fn is_row(&self) -> bool {
        self.kind == InstanceKind::Row
    }

    /// Returns the description of a problem.
    pub fn message(&self) -> &str {
        self.row.values.get("message").and_then(Value::as_str).unwrap_or_default()
    }
}

impl Row {
    /// Creates a row from its text columns and its other columns. If it has a [`SITE_ID`], the columns `site_name`,
    /// `time_zone` and `is_private` describe that site, and can change while the instance lasts.
    pub fn new(labels: BTreeMap<String, String>, values: Map<String, Value>) -> Row {
        let mut row = Row { labels, values, ..Row::default() };
        if row.labels.contains_key(SITE_ID) {
            let name = row.labels.remove(SITE_NAME).filter(|name| !name.trim().is_empty());
            row.site_name = name.map(|name| name.chars().take(NAME_CHARS_MAX).collect());
            row.time_zone = row.labels.remove(TIME_ZONE);
            row.is_private = row.values.remove("is_private") == Some(Value::Bool(true));
        }
        row
    }

    /// Returns the columns that describe the site.
    fn site(&self) -> (Option<&str>, Option<&str>, bool) {
        (self.site_name.as_deref(), self.time_zone.as_deref(), self.is_private)
    }

    /// Finds the row with the same labels.
    fn find_in<'a>(&self, rows: &'a [Row]) -> Option<&'a Row> {
        rows.iter().find(|row| row.labels == self.labels)
    }
}

/// Returns a message if two rows cannot be told apart.
pub fn repeated_labels(rows: &[Row]) -> Option<String> {
    let mut seen = BTreeSet::new();
    let repeated = rows.iter().find(|row| !seen.insert(&row.labels))?;
    Some(format!(
        "several rows have the text columns {}, which must identify a row; select a key as text, such as id::text",
        serde_json::json!(repeated.labels)
    ))
}

/// Returns those of `instances` whose ids are not in `others`.
fn missing_from<'a>(others: &'a [Instance], instances: &'a [Instance]) -> impl Iterator<Item = &'a Instance> {
    instances.iter().filter(move |instance| others.iter().all(|other| other.id != instance.id))
}

fn is_within_limits(instances: &[Instance]) -> bool {
    let rows = instances.iter().filter(|instance| instance.is_row());
    rows.clone().count() <= INSTANCES_MAX && rows.map(json_bytes).sum::<usize>() <= INSTANCE_BYTES_MAX
}

fn json_bytes<T: Serialize>(value: &T) -> usize {
    serde_json::json!(value).to_string().len() + 1
}

#[cfg(test)]
mod tests;
