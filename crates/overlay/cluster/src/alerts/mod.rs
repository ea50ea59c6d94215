//! Decides when the instances of an alert start and end, and which notifications are due.
//!
//! The transitions of an evaluation and their one notification are committed together, and the notification is removed
//! only after its delivery (the transactional outbox pattern). A new Leader therefore loses none, and one that it repeats
//! has the same id. New values alone change only the Leader's [`Sightings`], which are not stored.
//!
//! Rows come worst first. The Leader follows all of them, while the catalog and each notification keep only the first.

mod recipients;
mod transitions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_core::Team;
use overlay_core::air_index::AirIndex;
use overlay_core::observations::AQI;
use overlay_core::site_edits::SITE_NAME;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

pub use self::transitions::Sightings;
use crate::tables::names::ALERT_PREFIX;
use crate::tables::objects::Object;

/// The maximum number of rows that are read from a result: two pollutants at each of the 10,000 sites of a public page.
pub const ROWS_MAX: usize = 20_000;
/// The maximum number of instances that are stored or listed, and of the starts and of the ends in a notification.
pub const INSTANCES_MAX: usize = 250;
/// The maximum size of those instances as JSON. With the outbox and the statement, they must fit in a schema of 256 KiB.
const INSTANCE_BYTES_MAX: usize = 72 << 10;
/// The maximum size of the outbox as JSON. It has room for the start and the end of all instances.
const OUTBOX_BYTES_MAX: usize = 160 << 10;
/// How long a notification is retried: one day.
const RETRY_MS_MAX: u64 = 86_400_000;
/// The maximum length of a site's name or a page's title, in characters.
const NAME_CHARS_MAX: usize = 60;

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
    /// The IDs of the sites to which the template is limited. If there are none, it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<String>,
    /// The Unix time in milliseconds before which no notification is made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_until: Option<u64>,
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
    /// The worst firing instances, with their rows as of the last change. At most one is not a row.
    pub instances: Vec<Instance>,
    /// The undelivered notifications, oldest first.
    pub outbox: VecDeque<Notification>,
    /// The number of notifications that were given up.
    pub dropped: u64,
    /// The time since which the receiver has heard of nothing, because of a pause or because it is new. The next
    /// evaluation outside a pause announces all that fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub muted_since: Option<u64>,
    /// The id of the last notification that each recipient has got, while the outbox keeps it for another.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub delivered: BTreeMap<String, String>,
}

impl Object for Alert {
    const PREFIX: &'static str = ALERT_PREFIX;

    fn includes(&self, other: &Alert) -> bool {
        self.rule == other.rule
    }

    /// Also keeps the warnings that the other side could not deliver, because their episode may be over by now.
    fn merge(earlier: Option<Alert>, later: Option<Alert>) -> Option<Alert> {
        let Some(mut alert) = later else { return earlier };
        let Some(mut earlier) = earlier.filter(|earlier| earlier.rule.webhook == alert.rule.webhook) else {
            return Some(alert);
        };
        if earlier.instances.iter().any(Instance::is_row) {
            // This side may have missed the smoke.
            alert.outbox.retain(|notification| notification.firing > 0);
        }
        earlier.outbox.retain(|notification| notification.firing > 0 && !alert.outbox.contains(notification));
        if !earlier.outbox.is_empty() {
            alert.outbox.extend(earlier.outbox);
            alert.outbox.make_contiguous().sort_by_key(|notification| notification.at);
            alert.trim_outbox();
            // Those that precede a delivered one would count as delivered, and the last one must describe the present.
            alert.delivered.clear();
            alert.muted_since.get_or_insert(u64::MAX);
        }
        Some(alert)
    }
}

/// The content of one message to a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The time of the evaluation, in Unix milliseconds.
    pub at: u64,
    /// The instances that started or worsened, and those that ended, which have `ended_at`.
    pub instances: Vec<Instance>,
    /// The number of rows that fire afterwards.
    pub firing: usize,
    /// The number of sites of those rows, if each row has one.
    pub sites: Option<usize>,
    /// The page to which the message leads. It is stored so that another Leader repeats the same message.
    pub link: Option<Link>,
    #[serde(default)]
    pub overview: Overview,
}

/// What a notification says beyond its instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The numbers of firing and of ended instances for which the notification had no room.
    pub omitted_firing: usize,
    pub omitted_ended: usize,
    /// The categories of a high index in ascending order, each with the number of firing sites whose worst it is.
    pub sites_by_category: Vec<(i8, usize)>,
    /// The title of the public page.
    pub title: Option<String>,
    /// Whether the ended rows may have been seen long ago.
    pub follows_pause: bool,
    /// The remaining fields describe the [`Evaluation`].
    pub sites_measured: Option<usize>,
    pub has_problem: bool,
    pub is_stale: bool,
    pub is_truncated: bool,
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
    /// The title of that page.
    pub title: Option<String>,
}

/// One period in which a row was in the result, or in which the alert had a problem. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub id: String,
    pub kind: InstanceKind,
    #[serde(flatten)]
    pub row: Row,
    /// The category of a high index, from 1, above which the instance is announced again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced_category: Option<i8>,
    pub started_at: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<u64>,
}

/// The reason why an instance fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The rows, the worst first, each with other labels.
    pub rows: Vec<Row>,
    /// The reason why a row that should fire may be absent, with [`InstanceKind::NoData`] or [`InstanceKind::Error`].
    pub problem: Option<(InstanceKind, String)>,
    /// Whether unreachable members may have rows and edits that this node lacks.
    pub is_stale: bool,
    /// Whether the result has reached [`ROWS_MAX`].
    pub is_truncated: bool,
    /// The number of sites that have an index, if the alert watches that of all sites.
    pub sites_measured: Option<usize>,
}

impl AlertRule {
    /// Returns whether notifications are paused at a Unix time in milliseconds.
    pub fn is_paused(&self, now_ms: u64) -> bool {
        self.paused_until.is_some_and(|until| now_ms < until)
    }

    /// Returns the number of the category of a value, if the rule is about an index.
    fn category(&self, value: Option<i64>) -> Option<i8> {
        let Some(Template::Aqi { index, .. }) = self.template else { return None };
        index.scale().category_number(value?)
    }
}

impl Evaluation {
    /// Keeps the first of the rows that have the same labels, and reports the others as an error.
    pub fn remove_repeated_rows(&mut self) {
        let mut seen = BTreeSet::new();
        for row in self.rows.extract_if(.., |row| !seen.insert(row.labels.clone())) {
            self.problem.get_or_insert_with(|| {
                let labels = serde_json::json!(row.labels);
                let message = format!(
                    "several rows have the text columns {labels}, which must identify a row; select a key as text, such \
                     as id::text"
                );
                (InstanceKind::Error, message)
            });
        }
    }

    /// Returns whether an absent row may end. On stale data, only that of a template may: it leaves the result because of
    /// newer readings, or says that it has none. The row of another statement may only lack the readings of its period.
    fn proves_absence(&self, rule: &AlertRule) -> bool {
        self.problem.is_none() && !self.is_truncated && (!self.is_stale || rule.template.is_some())
    }
}

impl Alert {
    /// Creates an alert that has not been evaluated.
    pub fn new(rule: AlertRule) -> Alert {
        Alert {
            rule,
            instances: Vec::new(),
            outbox: VecDeque::new(),
            dropped: 0,
            muted_since: None,
            delivered: BTreeMap::new(),
        }
    }

    /// Replaces the rule, and keeps the pause and the instances. A new webhook is told about those that fire.
    pub fn redefine(&mut self, rule: AlertRule, now_ms: u64) {
        let is_new_webhook = rule.webhook != self.rule.webhook;
        self.rule = AlertRule { paused_until: self.rule.paused_until, ..rule };
        if is_new_webhook {
            for notification in &mut self.outbox {
                notification.instances.retain(|instance| instance.ended_at.is_some());
                notification.overview.omitted_firing = 0;
            }
            self.outbox.retain(|notification| !notification.instances.is_empty() && self.rule.webhook.is_some());
            if self.instances.iter().any(Instance::is_row) {
                // An all-clear is outdated.
                self.outbox.retain(|notification| notification.firing > 0);
            }
            self.muted_since.get_or_insert(now_ms);
        }
        // The air at a site that is no longer watched has not improved.
        let sites = &self.rule.sites;
        self.instances.retain(|it| sites.is_empty() || it.row.labels.get(SITE_ID).is_none_or(|id| sites.contains(id)));
    }

    /// Returns a notification about the `announced` and the `ended` instances, after which those in `firing` fire. If it
    /// is only about a problem, it leads to the console, which explains that.
    pub fn notification(
        &self,
        announced: &[Instance],
        mut ended: Vec<Instance>,
        firing: &[Instance],
        evaluation: &Evaluation,
        pages: &Pages,
        now_ms: u64,
    ) -> Notification {
        // An end without a value is worse than one in clean air.
        ended.sort_by_key(|instance| instance.row.has_fresh_index());
        let kept_firing = within_limits(announced);
        let kept_ended = within_limits(&ended);
        let rows = Vec::from_iter(firing.iter().filter(|instance| instance.is_row()).map(|instance| &instance.row));
        let mut categories = BTreeMap::new();
        for row in &rows {
            let worst = categories.entry(row.labels.get(SITE_ID)).or_insert(None);
            *worst = self.rule.category(row.worst_index()).max(*worst);
        }
        let mut sites_by_category = BTreeMap::new();
        for category in categories.values().flatten() {
            *sites_by_category.entry(*category).or_default() += 1;
        }
        let overview = Overview {
            omitted_firing: announced.len() - kept_firing.len(),
            omitted_ended: ended.len() - kept_ended.len(),
            sites_by_category: sites_by_category.into_iter().collect(),
            title: pages.title.as_deref().map(shorten),
            follows_pause: self.muted_since.is_some(),
            sites_measured: evaluation.sites_measured,
            has_problem: evaluation.problem.is_some(),
            is_stale: evaluation.is_stale,
            is_truncated: evaluation.is_truncated,
        };
        let instances = [kept_firing, kept_ended].concat();
        let link = match &pages.public {
            Some(url) if instances.is_empty() || instances.iter().any(Instance::is_row) => {
                Some(Link::Public(url.clone()))
            }
            _ => pages.console.clone().map(Link::Console),
        };
        let sites = if categories.contains_key(&None) { None } else { Some(categories.len()) };
        Notification { at: now_ms, instances, firing: rows.len(), sites, link, overview }
    }

    /// Drops the oldest notifications beyond the limit. The newest always fits, and describes all that fires.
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
            row.site_name = name.as_deref().map(shorten);
            row.time_zone = row.labels.remove(TIME_ZONE);
            row.is_private = row.values.remove("is_private") == Some(Value::Bool(true));
        }
        row
    }

    /// Returns the greater of the index and its warning, in the row of a high index.
    pub fn worst_index(&self) -> Option<i64> {
        self.integer(AQI).max(self.integer("warning_aqi"))
    }

    /// Returns whether the row of a high index has an index that is not stale.
    pub fn has_fresh_index(&self) -> bool {
        self.integer(AQI).is_some() && self.values.get("last_seen").is_none_or(Value::is_null)
    }

    /// Returns the value of a column, if it is an integer.
    pub fn integer(&self, column: &str) -> Option<i64> {
        self.values.get(column)?.as_i64()
    }

    /// Returns the columns that describe the site.
    fn site(&self) -> (Option<&str>, Option<&str>, bool) {
        (self.site_name.as_deref(), self.time_zone.as_deref(), self.is_private)
    }
}

/// Returns the first of `instances` for which there is room.
fn within_limits(instances: &[Instance]) -> Vec<Instance> {
    let mut kept = Vec::new();
    let mut bytes_left = INSTANCE_BYTES_MAX;
    for instance in instances.iter().take(INSTANCES_MAX) {
        let Some(left) = bytes_left.checked_sub(json_bytes(instance)) else { break };
        bytes_left = left;
        kept.push(instance.clone());
    }
    kept
}

fn shorten(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

fn json_bytes<T: Serialize>(value: &T) -> usize {
    serde_json::json!(value).to_string().len() + 1
}

#[cfg(test)]
mod tests;
