//! The interface through which HTTP runs the operations on a network of sites, as the commands do.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_core::time_zone::TimeZone;
use overlay_transport::credential::Credential;
use overlay_transport::principal::Principal;
use serde_json::Value;

/// Runs the operations. Their arguments and results are JSON, because their types belong to a crate above this one.
pub trait NetworkService: Send + Sync + 'static {
    /// Returns the indices, statuses and limits that the console presents.
    fn rules(&self) -> Value;

    /// Describes the network of each table that has the air-quality views and that the caller may use.
    fn describe(&self, caller: &Principal) -> BTreeMap<String, Value>;

    /// Runs an operation with the permissions of its caller.
    fn run(&self, call: Call) -> BoxFuture<'_, Result<Value, Failure>>;
}

/// A request for an operation.
pub struct Call {
    pub operation: Operation,
    /// Any table of the network.
    pub table: String,
    pub arguments: Value,
    pub time_zone: TimeZone,
    pub caller: Principal,
    /// The caller's access token, if it has one.
    pub token: Option<Credential>,
}

/// An operation on a network.
#[derive(Debug, Clone, Copy)]
pub enum Operation {
    Series,
    ListFlags,
    AddFlag,
    RemoveFlag,
    ListSites,
    EditSite,
    AcceptSites,
    ListCalibrations,
    Compare,
    Calibrate,
    Health,
    TimeZone,
    Week,
    ListJobs,
    ChangeJobs,
    UseChannel,
    NoteRepair,
    Report,
}
