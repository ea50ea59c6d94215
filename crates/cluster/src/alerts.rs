//! Decides when the instances of an alert start and end, and which notifications are due.
//!
//! A transition and its notification are committed together, and the notification is removed only after its delivery
//! (the transactional outbox pattern). A new Leader therefore loses none, and one that it repeats has the same id.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_core::Team;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::tables::objects::{ALERT_PREFIX, Object};

/// The maximum number of firing rows of an alert.
pub const INSTANCES_MAX: usize = 250;
/// The maximum size of the instances as JSON. With the outbox and the statement, they must fit in a schema of 256 KiB.
const INSTANCE_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the outbox as JSON. It has room for the start and the end of all instances.
const OUTBOX_BYTES_MAX: usize = 160 << 10;
/// The maximum length of the description of a problem, in characters.
const MESSAGE_CHARS_MAX: usize = 500;
/// How long a notification is retried: one day.
const RETRY_MS_MAX: u64 = 86_400_000;

/// The definition of an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRule {
    pub name: String,
    /// The SELECT whose rows fire.
    pub sql: String,
    pub interval_s: u32,
    /// The table that must have a row from the last `stale_after_s` seconds, instead of all that `sql` reads.
    pub table: Option<String>,
    /// 0 turns that check off.
    pub stale_after_s: u32,
    /// Whether `sql` is a template. It then sees only `table`, so that no other table can take the place of a view.
    pub is_template: bool,
    /// A SELECT that returns a row with the text `problem` if the data is useless for `sql`.
    pub check: Option<String>,
    /// The URL to which notifications are posted. Responses have only its origin.
    pub webhook: Option<String>,
    /// The team that is billed.
    pub team: Option<Team>,
}

/// An alert as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub rule: AlertRule,
    /// The firing instances, oldest first. At most one is not a row.
    pub instances: Vec<Instance>,
    /// The undelivered notifications, oldest first. Those of instances that have ended have `ended_at`.
    pub outbox: VecDeque<Instance>,
    /// The number of notifications that were given up.
    pub dropped: u64,
}

impl Object for Alert {
    const PREFIX: &'static str = ALERT_PREFIX;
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
    /// The other columns when the instance started. A problem has only `message`.
    pub values: Map<String, Value>,
}

/// The result of running an alert's statement.
#[derive(Debug, Clone, Default)]
pub struct Evaluation {
    pub rows: Vec<Row>,
    /// The reason why `rows` may be incomplete, with [`InstanceKind::NoData`] or [`InstanceKind::Error`].
    pub problem: Option<(InstanceKind, String)>,
}

impl Alert {
    /// Creates an alert that has not been evaluated.
    pub fn new(rule: AlertRule) -> Alert {
        Alert { rule, instances: Vec::new(), outbox: VecDeque::new(), dropped: 0 }
    }

    /// Replaces the rule, and keeps the instances. A new webhook is told about those that fire.
    pub fn redefine(&mut self, rule: AlertRule) {
        let is_new_webhook = rule.webhook != self.rule.webhook;
        self.rule = rule;
        if is_new_webhook {
            self.outbox.retain(|notification| notification.ended_at.is_some() && self.rule.webhook.is_some());
            self.notify(self.instances.clone());
        }
    }

    /// Starts and ends instances. While there is a problem no row ends, because its absence proves nothing.
    pub fn apply(&mut self, evaluation: &Evaluation, now_ms: u64) {
        let mut next = self.instances_after(evaluation, now_ms);
        let rows = next.iter().filter(|instance| instance.kind == InstanceKind::Row);
        let error = if rows.clone().count() > INSTANCES_MAX || rows.map(json_bytes).sum::<usize>() > INSTANCE_BYTES_MAX
        {
            let kibibytes = INSTANCE_BYTES_MAX >> 10;
            Some(format!("more than {INSTANCES_MAX} rows or {kibibytes} KiB are firing; group them in the statement"))
        } else {
            repeated_labels(&evaluation.rows)
        };
        if let Some(message) = error {
            let problem = Some((InstanceKind::Error, message));
            next = self.instances_after(&Evaluation { rows: Vec::new(), problem }, now_ms);
        }
        let ended = self.instances.iter().filter(|old| !next.contains(old));
        let ended = ended.map(|old| Instance { ended_at: Some(now_ms), ..old.clone() });
        let started = next.iter().filter(|new| !self.instances.contains(new)).cloned();
        self.notify(ended.chain(started).collect());
        self.instances = next;
    }

    /// Removes the notifications that were delivered. If `has_failed`, also gives up those that are too old.
    pub fn settle(&mut self, delivered: &[Instance], has_failed: bool, now_ms: u64) {
        self.outbox.retain(|notification| !delivered.contains(notification));
        let count = self.outbox.len();
        let is_recent = |it: &Instance| now_ms.saturating_sub(it.ended_at.unwrap_or(it.started_at)) < RETRY_MS_MAX;
        self.outbox.retain(|notification| !has_failed || is_recent(notification));
        self.dropped += (count - self.outbox.len()) as u64;
    }

    fn instances_after(&self, Evaluation { rows, problem }: &Evaluation, now_ms: u64) -> Vec<Instance> {
        let continues = |instance: &&Instance| match (instance.kind, problem) {
            (InstanceKind::Row, None) => rows.iter().any(|row| row.labels == instance.row.labels),
            (InstanceKind::Row, Some(_)) => true,
            (kind, problem) => problem.as_ref().is_some_and(|problem| problem.0 == kind),
        };
        let mut instances: Vec<Instance> = self.instances.iter().filter(continues).cloned().collect();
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

    fn notify(&mut self, notifications: Vec<Instance>) {
        if self.rule.webhook.is_none() {
            return;
        }
        self.outbox.extend(notifications);
        let mut bytes: usize = self.outbox.iter().map(json_bytes).sum();
        while bytes > OUTBOX_BYTES_MAX
            && let Some(oldest) = self.outbox.pop_front()
        {
            bytes -= json_bytes(&oldest);
            self.dropped += 1;
        }
    }
}

impl Instance {
    /// Describes the labels and values in one line.
    pub fn summary(&self) -> String {
        let Row { labels, values } = &self.row;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let labels = labels.iter().map(|(name, label)| format!("{name}={label}"));
        let values = values.iter().map(|(name, value)| match self.kind {
            InstanceKind::Row => format!("{name}={}", text(value)),
            InstanceKind::NoData | InstanceKind::Error => text(value),
        });
        labels.chain(values).collect::<Vec<_>>().join(" ")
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

fn json_bytes(instance: &Instance) -> usize {
    serde_json::json!(instance).to_string().len() + 1
}

#[cfg(test)]
mod tests {
    use overlay_core::TableSchema;

    use super::*;

    fn alert() -> Alert {
        Alert::new(AlertRule {
            name: "test".to_owned(),
            sql: String::new(),
            interval_s: 60,
            table: None,
            stale_after_s: 0,
            is_template: false,
            check: None,
            webhook: Some("http://127.0.0.1/".to_owned()),
            team: None,
        })
    }

    fn rows(sites: impl IntoIterator<Item = impl ToString>) -> Evaluation {
        let row = |site: String| Row { labels: [("site".to_owned(), site)].into(), ..Row::default() };
        Evaluation { rows: sites.into_iter().map(|site| row(site.to_string())).collect(), problem: None }
    }

    /// Empties the outbox, and describes its notifications.
    fn deliver(alert: &mut Alert) -> Vec<String> {
        let describe = |it: Instance| format!("{}{}", if it.ended_at.is_some() { '-' } else { '+' }, it.summary());
        alert.outbox.drain(..).map(describe).collect()
    }

    #[test]
    fn an_instance_keeps_its_id_until_it_ends() {
        let mut alert = alert();
        alert.apply(&rows(["a"]), 1);
        alert.apply(&rows(["a", "b"]), 2);
        alert.apply(&rows(["b"]), 3);
        alert.apply(&rows(["a", "b"]), 4);
        let ids: Vec<String> = alert.outbox.iter().map(|notification| notification.id.clone()).collect();
        assert_eq!(deliver(&mut alert), ["+site=a", "+site=b", "-site=a", "+site=a"]);
        assert_eq!(ids[0], ids[2]);
        assert_ne!(ids[0], ids[3]);
    }

    #[test]
    fn no_row_ends_while_the_data_is_stale() {
        let mut alert = alert();
        alert.apply(&rows(["a"]), 1);
        let stale = Evaluation { problem: Some((InstanceKind::NoData, "stale".to_owned())), ..rows(["b"]) };
        alert.apply(&stale, 2);
        alert.apply(&stale, 3);
        assert_eq!(deliver(&mut alert), ["+site=a", "+site=b", "+stale"]);
        alert.apply(&rows(["b"]), 4);
        assert_eq!(deliver(&mut alert), ["-site=a", "-stale"]);
    }

    #[test]
    fn excess_or_indistinct_rows_are_an_error() {
        let long = "x".repeat(INSTANCE_BYTES_MAX);
        for evaluation in [rows(0..=INSTANCES_MAX), rows([long]), rows(["a", "a"])] {
            let mut alert = alert();
            alert.apply(&evaluation, 1);
            assert_eq!(Vec::from_iter(alert.instances.iter().map(|it| it.kind)), [InstanceKind::Error]);
        }
    }

    #[test]
    fn a_full_alert_drops_the_oldest_notifications_and_can_be_stored() {
        let mut alert = alert();
        alert.rule.sql = "\"".repeat(8 << 10);
        for round in 0..4 {
            alert.apply(&rows((0..INSTANCES_MAX).map(|site| format!("{round} {site:160}"))), round);
        }
        assert_eq!(alert.instances.len(), INSTANCES_MAX);
        assert_eq!(alert.outbox.len() + alert.dropped as usize, 7 * INSTANCES_MAX);
        assert!(alert.dropped > 0);
        assert_eq!(alert.outbox.back(), alert.instances.last());
        TableSchema::of_document(serde_json::json!(alert)).unwrap();
    }

    #[test]
    fn a_notification_is_given_up_only_after_a_day_and_a_failure() {
        let mut alert = alert();
        alert.apply(&rows(["a"]), 0);
        alert.settle(&[], true, RETRY_MS_MAX - 1);
        alert.settle(&[], false, RETRY_MS_MAX);
        assert_eq!((alert.outbox.len(), alert.dropped), (1, 0));
        alert.settle(&[], true, RETRY_MS_MAX);
        assert_eq!((alert.outbox.len(), alert.dropped), (0, 1));
    }
}
