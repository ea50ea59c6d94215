//! The requests that manage alerts and publications. gRPC and HTTP carry the same JSON.

use futures::future::BoxFuture;
use overlay_cluster::alerts::{AlertRule, Instance};
use overlay_cluster::held::Held;
use overlay_cluster::jobs::{BackupTask, JobSpec, Progress};
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::ChangeId;
use overlay_cluster::tokens::AccessRole;
use overlay_core::air_index::AirIndex;
use overlay_core::api::failure::Failure;
use overlay_core::api::problem::Problem;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::network::Rules;
use overlay_core::public_list::PublicList;
use serde::{Deserialize, Serialize};

use crate::devices::{DeviceReply, DeviceRequest};
use crate::people::{PeopleReply, PeopleRequest};
use crate::principal::Principal;

/// Manages alerts and publications on the Leader.
pub trait ObjectService: Send + Sync + 'static {
    /// Applies a request once for each `change`, and lists the objects afterwards.
    fn manage<'a>(
        &'a self,
        request: ObjectRequest,
        change: ChangeId,
        caller: &'a Principal,
    ) -> BoxFuture<'a, Result<Objects, Failure>>;
}

/// A request about alerts, jobs, publications, networks or devices. Adding an object replaces the one of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectRequest {
    List,
    AddAlert { name: String, alert: NewAlert },
    RemoveAlert { name: String },
    TestAlert { name: String },
    PauseAlert { name: String, pause: Option<Pause> },
    Publish(Publication),
    Unpublish { table: String },
    ChangePublicList { table: String, list: ListChange },
    AddToNetwork { network: String, table: String },
    RemoveFromNetwork { network: String, table: String },
    SetRules { table: String, rules: RulesChange },
    Devices(DeviceRequest),
    People(PeopleRequest),
    Notifications(NotificationRequest),
    ListJobs,
    AddJob(JobSpec),
    RemoveJob { name: String },
    BackUpNow,
    Hold(Held),
    TakeOver,
}

/// The end of a pause of an alert. A request without one resumes the alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pause {
    /// A Unix time in milliseconds.
    Until(u64),
    /// The seconds from now, by the Leader's clock.
    ForS(u32),
}

/// A change of the public list of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListChange {
    /// Adds the sites with these IDs.
    Accept(Vec<String>),
    /// Applies the list that the `network` has in a backup. It adds sites only to the unstarted list of that very network.
    Restore { network: String, saved: PublicList },
}

/// A change of the rules of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RulesChange {
    /// Applies to the network of any of its tables.
    Choose(RulesChoice),
    /// Replaces the rules that are stored under the name, even if no table has it.
    Restore(Rules),
}

/// The rules that a user names. Omitted ones are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RulesChoice {
    pub jurisdiction: Option<Jurisdiction>,
    /// The user's own limits as CSV. An empty string removes them.
    pub limits: Option<String>,
}

/// The definition of an alert as a user gives it: `sql`, or `table` with one of the templates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NewAlert {
    /// The display name.
    pub title: Option<String>,
    /// Whether to keep the destination of the replaced alert, which responses do not reveal, instead of `webhook`.
    pub keeps_webhook: bool,
    pub sql: Option<String>,
    /// The table of a template. With `sql`, the only table that must be fresh.
    pub table: Option<String>,
    /// Fires for a site without a reading in this many seconds.
    pub silent_s: Option<u32>,
    /// Fires for a site and pollutant with at least this value of `index`.
    pub aqi: Option<u32>,
    /// The index of `aqi`. The default is the one that the table's jurisdiction has now.
    pub index: Option<AirIndex>,
    /// Fires for a site and parameter whose value has not changed in this many seconds.
    pub stuck_s: Option<u32>,
    /// Fires for a site and problem that `TABLE_health` lists.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub health: bool,
    /// The IDs or names of the sites to which a template is limited.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<String>,
    pub interval_s: Option<u32>,
    /// 0 turns the check for stale tables off.
    pub stale_after_s: Option<u32>,
    pub webhook: Option<String>,
}

/// All alerts, jobs and publications, ordered by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objects {
    pub alerts: Vec<AlertStatus>,
    #[serde(default)]
    pub jobs: Vec<JobStatus>,
    pub publications: Vec<Publication>,
    /// Empty unless the request was about devices.
    #[serde(default)]
    pub devices: DeviceReply,
    /// Empty unless the request was about people.
    #[serde(default)]
    pub people: PeopleReply,
    /// Present if the request was to test an alert.
    #[serde(default)]
    pub test: Option<TestDelivery>,
    /// Present if the request was about notifications.
    #[serde(default)]
    pub notifications: Option<NotificationStatus>,
}

/// A request about the notification settings. It needs the role admin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationRequest {
    Show,
    Set(NotificationSettings),
    Test,
}

/// The notification settings, and the delivery status on the Leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationStatus {
    /// Has only the origins of the URLs, and no password.
    pub settings: NotificationSettings,
    pub problems: Vec<Problem>,
    /// Describes each destination to which the last delivery failed.
    pub errors: Vec<String>,
    /// Empty unless the request was a test.
    pub tests: Vec<TestDelivery>,
}

/// The outcome of sending a test message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestDelivery {
    /// Whether the response had a 2xx status.
    pub is_accepted: bool,
    /// Describes the response, or the reason why there was none.
    pub outcome: String,
    /// The text of the message.
    pub text: String,
}

/// An alert and what the Leader knows about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertStatus {
    #[serde(flatten)]
    pub rule: AlertRule,
    pub state: AlertState,
    /// Explains the states `no_data` and `error`, or why readings may be missing.
    pub message: Option<String>,
    /// The Unix time of this Leader's last evaluation, in milliseconds.
    pub evaluated_at: Option<u64>,
    /// The number of firing rows.
    #[serde(default)]
    pub firing: usize,
    /// The worst of those rows, in order.
    pub instances: Vec<InstanceStatus>,
    /// The number of notifications that wait for delivery.
    pub undelivered: usize,
    /// The number of notifications that were given up.
    pub dropped: u64,
    /// The reason why the last delivery failed.
    pub delivery_error: Option<String>,
}

/// A firing row with the name and the values of its latest evaluation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceStatus {
    #[serde(flatten)]
    pub instance: Instance,
    /// Describes the row in one line.
    pub summary: String,
    /// Whether the row has left the result, and ends unless it returns soon.
    pub is_ending: bool,
}

/// The outcome of an alert's last evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertState {
    /// This Leader has no recent evaluation.
    Pending,
    Ok,
    Firing,
    NoData,
    Error,
}

/// A scheduled job, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    pub name: String,
    /// Describes the work in a few words.
    pub task: String,
    /// The scheme, host and port of the job's URL.
    pub server: Option<String>,
    /// The settings, if this is the scheduled backup.
    pub backup: Option<BackupTask>,
    pub interval_s: u32,
    pub state: JobState,
    #[serde(flatten)]
    pub progress: Progress,
}

/// The outcome of a job's last run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The first run has not ended, or a backup is in progress.
    Pending,
    Ok,
    Failing,
}

impl Objects {
    /// Hides the origins of the webhooks and the details of jobs from callers who may not manage them.
    pub fn restricted_for(mut self, caller: &Principal) -> Objects {
        if !caller.may_tend() {
            for alert in &mut self.alerts {
                // The error can name recipients.
                alert
                    .rule
                    .webhook
                    .iter_mut()
                    .chain(&mut alert.delivery_error)
                    .for_each(|text| *text = "(hidden)".into());
            }
        }
        if caller.role() < AccessRole::Admin {
            for job in &mut self.jobs {
                job.server = None;
                job.backup = None;
                job.progress.message = "(shown to administrators)".into();
            }
        }
        self
    }
}
