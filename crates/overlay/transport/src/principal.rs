//! The identity of a request, and the access decisions that depend on its content.

use std::sync::Arc;

use axum::http::Extensions;
use overlay_cluster::devices::DeviceGrant;
use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::problem::Problem;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::UnassignedDays;
use overlay_core::api::snapshot::ClusterSnapshot;
use overlay_core::api::status::NodeStatus;
use overlay_core::api::table_scope::TableScope;
use overlay_core::api::write::write_verb;
use overlay_core::site_edits;

use crate::refusals::hide_parameters;

/// The sender of a request, as [`crate::access_control`] has identified it.
#[derive(Debug, Clone, Default, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "with TLS, nearly every principal is a token")]
pub enum Principal {
    /// A caller without a valid credential. In a cluster with authentication, it reaches only public routes.
    #[default]
    Anonymous,
    /// A node, or a caller with the cluster key or an operator session.
    Operator,
    Token(AccessToken),
}

impl Principal {
    /// Returns the principal of a request.
    pub fn of(extensions: &Extensions) -> &Principal {
        extensions.get().unwrap_or(&Principal::Anonymous)
    }

    /// Returns the principal's access token, if it has one.
    pub fn token(&self) -> Option<&AccessToken> {
        match self {
            Principal::Token(token) => Some(token),
            Principal::Anonymous | Principal::Operator => None,
        }
    }

    /// Returns the grant of the principal's token, if that belongs to a device.
    pub fn device(&self) -> Option<&DeviceGrant> {
        self.token()?.device.as_ref()
    }

    /// Returns the name under which the history of a table lists the principal's changes.
    pub fn name(&self) -> &str {
        match self {
            Principal::Anonymous => "(anonymous)",
            Principal::Operator => "(operator)",
            Principal::Token(token) => &token.name,
        }
    }

    /// Returns the role in effect. Administration affects all tables, so a restricted token can at most write.
    pub fn role(&self) -> AccessRole {
        match self {
            Principal::Anonymous => AccessRole::Read,
            Principal::Operator => AccessRole::Admin,
            Principal::Token(token) if token.tables.is_unrestricted() => token.role,
            Principal::Token(token) => token.role.min(AccessRole::Write),
        }
    }

    /// Returns whether the principal may read rows. An append token may not, because it is stored in devices and
    /// travels without TLS.
    pub fn may_read(&self) -> bool {
        self.role() != AccessRole::Append
    }

    /// Returns whether the principal may change flags, sites, calibrations and alerts.
    pub fn may_annotate(&self) -> bool {
        self.role() >= AccessRole::Caretaker
    }

    /// Returns whether the principal may manage devices, public pages and webhooks.
    pub fn may_tend(&self) -> bool {
        self.role().satisfies(AccessRole::Caretaker) && !self.is_restricted()
    }

    /// Returns the name under which a caretaker owns devices: that of the person, or else that of the token.
    pub fn caretaker_name(&self) -> Option<&str> {
        let token = self.token().filter(|token| token.role == AccessRole::Caretaker)?;
        Some(token.person_name().unwrap_or(&token.name))
    }

    /// Fails with `FORBIDDEN`, and logs that, unless the principal may read rows.
    pub fn check_read(&self) -> Result<(), Failure> {
        if self.may_read() { Ok(()) } else { Err(self.deny("read")) }
    }

    /// Returns whether the principal has a token that is restricted to some tables.
    pub fn is_restricted(&self) -> bool {
        self.token().is_some_and(|token| !token.tables.is_unrestricted())
    }

    /// Returns whether the principal may use `table`, as far as its role allows. The entries of alerts and
    /// publications are for administrators.
    pub fn may_use(&self, table: &str) -> bool {
        match is_object_name(table) {
            true => self.role() == AccessRole::Admin,
            false => self.token().is_none_or(|token| token.tables.includes(table)),
        }
    }

    /// Like [`Self::may_use`], but includes the site edits of such a table, so that no backup lacks its statuses.
    pub fn may_back_up(&self, table: &str) -> bool {
        let network = table.strip_suffix(site_edits::SUFFIX).filter(|_| !is_object_name(table));
        self.may_use(table) || network.is_some_and(|network| self.may_use(network))
    }

    /// Fails with `FORBIDDEN`, and logs that, unless the principal may use `table`.
    pub fn check_table(&self, table: &str) -> Result<(), Failure> {
        if self.may_use(table) { Ok(()) } else { Err(self.deny(&format!("use the table {table:.64}"))) }
    }

    /// Logs that the principal may not perform `action`, such as `replace rows`, and returns the failure.
    pub fn deny(&self, action: &str) -> Failure {
        self.audit(&format!("denied: {action}"));
        let subject = match self.token() {
            Some(AccessToken { name, role, tables, .. }) if tables.is_unrestricted() => format!("{role} token {name}"),
            Some(AccessToken { name, role, tables, .. }) => format!("{role} token {name} (tables: {tables})"),
            None => "caller".to_owned(),
        };
        Failure::new(Reason::Forbidden, format!("the {subject} may not {action}; use a token with more permissions"))
    }

    /// Applies the team and the tables of the principal's token to a query. Every frontend must call this.
    pub fn restrict_query(&self, spec: QuerySpec) -> QuerySpec {
        match self.token() {
            Some(token) => QuerySpec { team: Some(token.team.clone()), tables: token.tables.clone(), ..spec },
            None => spec,
        }
    }

    /// Permits a statement to write on the principal's behalf, and logs that. Keeps its change id, if it has one.
    ///
    /// # Errors
    /// `CLUSTER_KEY` or `FORBIDDEN` unless the principal has at least the role `caretaker`. The Leader checks the table.
    pub fn permit_write(&self, mut spec: QuerySpec) -> Result<QuerySpec, Failure> {
        let action = format!("run {}", spec.kind.as_write().and_then(write_verb).unwrap_or("a write"));
        let request = spec.write.get_or_insert_default();
        match self {
            Principal::Anonymous => {
                return Err(Failure::new(Reason::ClusterKey, format!("the cluster key is required to {action}")));
            }
            Principal::Token(_) if !self.may_annotate() => return Err(self.deny(&action)),
            Principal::Token(token) => request.token_hash = Some(token.hash.clone()),
            // The node that forwards the statement has logged its caller.
            Principal::Operator if request.token_hash.is_some() => return Ok(spec),
            Principal::Operator => {}
        }
        self.audit(&action);
        Ok(spec)
    }

    /// Leaves only the kinds of the problems, unless the principal may read all tables. The texts name sites.
    pub fn restrict_metrics(&self, mut metrics: Metrics) -> Metrics {
        if *self == Principal::Anonymous || self.is_restricted() {
            for problem in &mut metrics.problems {
                let message = format!("There is a problem of the kind {}.", problem.kind.name());
                *problem = Problem::new(problem.kind, "", message, "See it with a token for all tables.");
            }
        }
        metrics
    }

    /// Removes the tables that the principal may not read from a status.
    pub fn restrict_status(&self, mut status: NodeStatus) -> NodeStatus {
        status.partitions.retain(|partition| self.may_read() && self.may_use(&partition.table));
        status.table_rows.retain(|table, _| self.may_read() && self.may_use(table));
        // The totals would reveal each write to another table.
        if self.is_restricted() || !self.may_read() {
            status.rows = 0;
            status.members.iter_mut().for_each(|member| member.rows = 0);
        }
        NodeStatus { unassigned_days: self.restrict_days(status.unassigned_days), ..status }
    }

    /// Leaves a restricted token only its own tables in a snapshot, and no nodes, links, teams or queries.
    pub fn restrict_snapshot(&self, snapshot: Arc<ClusterSnapshot>) -> Arc<ClusterSnapshot> {
        if !self.is_restricted() {
            return snapshot;
        }
        Arc::new(ClusterSnapshot {
            time_ms: snapshot.time_ms,
            served_by: snapshot.served_by.clone(),
            reported_by: snapshot.reported_by.clone(),
            leader: snapshot.leader.clone(),
            no_majority: snapshot.no_majority.clone(),
            faults: false,
            memory_bytes_max: snapshot.memory_bytes_max,
            strategies: snapshot.strategies.clone(),
            nodes: Vec::new(),
            links: Vec::new(),
            teams: Vec::new(),
            tables: snapshot.tables.iter().filter(|table| self.may_use(&table.name)).cloned().collect(),
            queries: Vec::new(),
        })
    }

    /// Removes the entries that name a table which the principal may not read.
    pub fn restrict_days(&self, mut days: Vec<UnassignedDays>) -> Vec<UnassignedDays> {
        days.retain(|days| self.may_read() && days.table.iter().all(|table| self.may_use(table)));
        days
    }

    /// Returns the team to bill. A token determines it; other callers choose it.
    pub fn billed_team(&self, requested: Option<Team>) -> Option<Team> {
        match self {
            Principal::Token(token) => Some(token.team.clone()),
            Principal::Anonymous | Principal::Operator => requested,
        }
    }

    /// Returns `id` if the principal may read and cancel that query. See [`bind_to_owner`].
    pub fn check_query(&self, id: QueryId) -> Result<QueryId, Failure> {
        self.check_owner(|token| bind_to_owner(id, &token.team, &token.tables) == id).map(|()| id)
    }

    /// Fails if the principal is limited to its own results, and `is_owner` returns false for its token.
    pub fn check_owner(&self, is_owner: impl FnOnce(&AccessToken) -> bool) -> Result<(), Failure> {
        match self {
            Principal::Token(token) if self.role() < AccessRole::Admin && !is_owner(token) => {
                let message = format!("the result does not belong to team {}, or is for other tables", token.team);
                Err(Failure::new(Reason::Forbidden, message))
            }
            _ => Ok(()),
        }
    }

    /// Logs that the principal requested a write or an administrative action.
    pub fn audit(&self, action: &str) {
        let token = match self {
            Principal::Anonymous => "(none)",
            Principal::Operator => "(cluster key)",
            Principal::Token(token) => &token.name,
        };
        tracing::info!(token, action = hide_parameters(action).chars().take(256).collect::<String>(), "audit");
    }
}

/// Replaces the last 32 bits of a random id with a hash of the other bits, the team and the tables.
///
/// Every node can then check the owner of a query without a request to the Leader. The hash needs no key: changing it
/// yields the id of a query that does not exist.
pub fn bind_to_owner(id: QueryId, team: &Team, tables: &TableScope) -> QueryId {
    let mut bytes = id.0.to_be_bytes();
    let (random, tag) = bytes.split_at_mut(12);
    blake3::Hasher::new().update(random).update(format!("{team} {tables}").as_bytes()).finalize_xof().fill(tag);
    QueryId(u128::from_be_bytes(bytes))
}
