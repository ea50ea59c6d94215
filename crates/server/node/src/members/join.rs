//! Admits nodes to a running cluster. The Leader assigns a new node an id and a team, and sends it the shared
//! configuration and the member table. Any node readmits a restarted member, so that a cold start needs no Leader.
//! Removal is in [`super::leave`].

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use overlay_cluster::routing::member_table::MEMBERS_MAX;
use overlay_cluster::routing::{JoinState, JoinedNode, JoinedNodes};
use overlay_cluster::tokens::AccessToken;
use overlay_config::{is_loopback, is_name};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{NodeId, Team};
use overlay_membership::context::NodeContext;
use overlay_membership::key_rotation::KeyRotator;
use overlay_membership::token_authority::confirm_on_leader;
use overlay_rpc::adopted_links::AdoptedLinks;
use overlay_rpc::dialer::Dialer;
use overlay_runtime::key_file;
use overlay_transport::cluster_key::KeyStep;
use overlay_transport::services::{
    ForceOutcome, Hello, JoinAcceptance, JoinApplication, KeyRotation, LeaveOutcome, MemberService,
};

use super::applicants::Applicants;
use super::identity::is_id_in_use;
use super::leave::DepartureManager;
use super::token_requests;

/// Serves the calls that add and remove members, rotate the cluster key and manage access tokens.
pub struct MemberManager {
    pub node: Arc<NodeContext>,
    pub key_rotator: KeyRotator,
    pub departures: Arc<DepartureManager>,
    pub applicants: Arc<Applicants>,
    pub dialer: Dialer,
    /// Held from choosing an id until it is in the member table.
    pub admission_lock: tokio::sync::Mutex<()>,
}

impl MemberManager {
    /// Checks the id that a new node requests. The id of an unreachable member may be reused, for example after its
    /// disk was lost, unless the configuration file fixes that member.
    fn check_requested_id(&self, name: &NodeId) -> Result<(), Failure> {
        let membership = &self.node.membership;
        let truncated_id: String = name.as_str().chars().take(64).collect();
        let is_same_id = |id: &&NodeId| id.as_str().eq_ignore_ascii_case(name.as_str());
        let topology = membership.topology();
        let config = membership.config();
        let problem = match topology.members.keys().chain(config.processes.keys()).find(is_same_id) {
            _ if !is_name(name.as_str()) => {
                "is not a valid node id: expected 1 to 32 characters from A-Z, a-z, 0-9, _ and -"
            }
            Some(id) if !config.is_removable(id) => "is the id of a node in the configuration file; choose another id",
            Some(id) if id != name || membership.is_alive(id) => "is already in use; every node needs a unique id",
            Some(_) | None => return Ok(()),
        };
        Err(self.node.fail(Reason::InvalidQuery, format!("{truncated_id} {problem}")))
    }

    /// Returns the data-storing team with the fewest members.
    fn smallest_team(&self) -> Option<Team> {
        let members = self.node.membership.topology().data_members();
        let member_count = |team: &Team| members.values().filter(|other| *other == team).count();
        self.node.membership.config().team_ranges().into_keys().min_by_key(|team| (member_count(team), team.clone()))
    }

    /// Checks that a restarted node may have its id again.
    async fn check_rejoin(&self, id: &NodeId, admitted_ms: u64, has_key: bool) -> Result<(), Failure> {
        let membership = &self.node.membership;
        let truncated_id: String = id.as_str().chars().take(64).collect();
        let has_left_failure =
            || self.node.fail(Reason::HasLeft, format!("{truncated_id} has left this cluster, or never joined it"));
        let Some(entry) = membership.joined_nodes().get(id).cloned() else {
            // This node may have missed the admission, or lost its own state since.
            return if has_key { self.check_requested_id(id) } else { Err(has_left_failure()) };
        };
        let hello = Hello { nonce: 0, ..self.dialer.hello_as(id) };
        let is_replaced = match entry.state {
            JoinState::Left if admitted_ms == entry.admitted_ms => return Err(has_left_failure()),
            _ if admitted_ms < entry.admitted_ms || !membership.config().is_removable(id) => true,
            JoinState::Left => false,
            _ if !is_id_in_use(&self.dialer.member(id), hello).await => false,
            _ if admitted_ms > entry.admitted_ms => true,
            _ => {
                let message = format!(
                    "ID_IN_USE: another node has the id {id}: it runs at {}. One of the two state directories is a \
                     copy; keep both until you know which is the later one, and run only that",
                    self.node.address_of(id)
                );
                return Err(self.node.fail(Reason::IdInUse, message));
            }
        };
        if is_replaced {
            return Err(self.node.fail(Reason::Replaced, format!("a later node has taken over the id {id}")));
        }
        Ok(())
    }

    /// Chooses an id for a new node. The id is unique even if another Leader admits a node during a network split.
    ///
    /// Only the first node in the succession assigns plain ids, such as `N4`. It does so only after every member has announced
    /// itself since the Leader started, because its member table may come from an old backup. In all other cases the id
    /// has a random suffix: `N4-7c1e09`.
    fn new_id(&self, joined: &JoinedNodes) -> Result<NodeId, Failure> {
        let membership = &self.node.membership;
        let config = self.node.membership.config();
        let ids = joined.iter().map(|(id, _)| id).chain(config.processes.keys());
        let stems: BTreeSet<String> =
            ids.filter_map(|id| id.as_str().split('-').next()).map(str::to_ascii_uppercase).collect();
        let name = (1..u32::MAX).map(|n| format!("N{n}")).find(|name| !stems.contains(name)).unwrap_or_default();
        let uptime_ms = u64::try_from(self.node.now().since_start().as_millis()).unwrap_or(u64::MAX);
        let started_ms = membership.unix_ms().saturating_sub(uptime_ms);
        let has_announced = |(id, node): (&NodeId, &JoinedNode)| {
            node.admitted_ms >= started_ms || membership.newest_incarnation(id) > 0
        };
        if membership.topology().succession.first() == Some(membership.me()) && joined.members().all(has_announced) {
            return Ok(name.as_str().into());
        }
        let suffix = self.node.new_query_id()?.0 & 0xff_ffff;
        Ok(format!("{name}-{suffix:06x}").as_str().into())
    }
}

#[async_trait]
impl MemberService for MemberManager {
    fn create_token(&self) -> Result<String, Failure> {
        self.key_rotator.tokens.issue()
    }

    fn revoke_tokens(&self) -> Result<u32, Failure> {
        self.node.ensure_leader("members are added and removed")?;
        Ok(u32::try_from(self.key_rotator.tokens.revoke()).unwrap_or(u32::MAX))
    }

    async fn create_access_token(&self, token: AccessToken) -> Result<(), Failure> {
        token_requests::create(&self.node, token).await
    }

    async fn list_access_tokens(&self) -> Result<Vec<AccessToken>, Failure> {
        token_requests::list(&self.node).await
    }

    async fn restore_access_tokens(&self, tokens: Vec<AccessToken>) -> Result<Vec<AccessToken>, Failure> {
        token_requests::restore(&self.node, tokens).await
    }

    async fn confirm_access_token(&self, token: &AccessToken) -> Result<(), Failure> {
        confirm_on_leader(&self.node, token).await
    }

    async fn revoke_access_token(&self, name: &str) -> Result<(), Failure> {
        token_requests::revoke(&self.node, name).await
    }

    async fn join(&self, application: JoinApplication) -> Result<JoinAcceptance, Failure> {
        let JoinApplication { id, admitted_ms, name, team, host, port, token, contact, cluster } = application;
        if id.is_none() || token.is_some() {
            self.node.ensure_synchronized_leader("members are added and removed").await?;
        }
        // Verify the token first, because the errors below reveal details of the cluster.
        if let Some(token) = &token {
            self.key_rotator.tokens.verify(token)?;
        }
        let membership = &self.node.membership;
        let config = self.node.membership.config();
        // The exact time of an admission proves it too. A member that has missed much may have derived another id.
        let entry = id.as_ref().and_then(|id| membership.joined_nodes().get(id).cloned());
        if entry.is_none_or(|entry| admitted_ms == 0 || entry.admitted_ms != admitted_ms) {
            membership.check_cluster(cluster)?;
        }
        // The node could not start, and would remain as a dead member.
        if !(config.uses_tls() || config.plaintext || is_loopback(&host)) {
            let message = format!(
                "a node on {host} needs a cluster with TLS or \"plaintext\": true; advertise a loopback address instead"
            );
            return Err(self.node.fail(Reason::InvalidQuery, message));
        }
        if id.is_none() {
            self.node.ensure_writable("members are added and removed").await?;
        }
        let admission_guard = self.admission_lock.lock().await;
        match (&id, &name) {
            (Some(id), _) => self.check_rejoin(id, admitted_ms, token.is_none()).await?,
            (None, Some(name)) => self.check_requested_id(name)?,
            (None, None) => {}
        }
        let is_rejoining = id.is_some();
        // A repeated request replaces the earlier one, whose response may have been lost.
        let earlier_id = if is_rejoining { None } else { self.applicants.withdraw_at(&host, port) };
        let joined = membership.joined_nodes();
        let id = id.or(name).or(earlier_id).map_or_else(|| self.new_id(&joined), Ok)?;
        let admitted_ms = match is_rejoining {
            true => admitted_ms,
            // Later than every other admission, even if an earlier Leader's clock was ahead.
            false => {
                joined.iter().map(|(_, node)| node.admitted_ms.saturating_add(1)).fold(membership.unix_ms(), u64::max)
            }
        };
        let previous_entry = joined.member(&id);
        let ranges = config.team_ranges();
        let team = match team {
            Some(team) if !ranges.contains_key(&team) => {
                let teams = ranges.keys().map(Team::as_str).collect::<Vec<_>>().join(", ");
                let message = format!("team {team:?} does not exist or stores no data; available teams: {teams}");
                return Err(self.node.fail(Reason::InvalidQuery, message));
            }
            Some(team) => Some(team),
            None => previous_entry.map(|previous_entry| previous_entry.team.clone()).or_else(|| self.smallest_team()),
        };
        let Some(team) = team else {
            return Err(self.node.fail(Reason::InvalidQuery, "the cluster has no team that stores data"));
        };
        if previous_entry.is_none() && joined.members().count() >= MEMBERS_MAX {
            let message = format!("the limit of {MEMBERS_MAX} joined nodes is reached; remove a node first");
            return Err(self.node.fail(Reason::CatalogLimit, message));
        }
        // An absent member of a pair would continue to write alone.
        let is_new = !is_rejoining && !membership.topology().members.contains_key(&id);
        if is_new {
            self.node.ensure_pair_is_complete("a third member is added").await?;
        }
        // Redeem the token after all validation, so that an invalid request does not consume it.
        if let Some(token) = token {
            self.key_rotator.tokens.redeem(&token)?;
        }
        // A node that cannot dial the Leader may reach no other member than its contact.
        let neighbors = Vec::from_iter(contact.filter(|contact| *contact != id && membership.is_alive(contact)));
        // A restart does not cancel a handover.
        let state =
            previous_entry.filter(|_| is_rejoining).map_or(JoinState::Member, |previous_entry| previous_entry.state);
        // The node looks for its router again once it runs.
        let router = previous_entry.filter(|previous| previous.host == host).and_then(|previous| previous.router);
        let entry = JoinedNode {
            admitted_ms,
            version: 0,
            state,
            team: team.clone(),
            host,
            port,
            neighbors: neighbors.clone(),
            router,
        };
        membership.update_member(id.clone(), entry.clone())?;
        // A node that replaces a dead member stays, because that member may have had replicas.
        let mut admission = is_new.then(|| self.applicants.admit(&id, entry));
        drop(admission_guard);
        if is_rejoining {
            membership.wait_until_propagated(&id).await;
        } else {
            membership.wait_until_durable().await?;
        }
        let address_of = |id: &NodeId| {
            let address = membership.dial_address(id)?;
            let (host, port) = address.rsplit_once(':')?;
            Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
        };
        let key = key_file::read_hex(config).map_err(|error| self.node.fail(Reason::Storage, error.to_string()))?;
        let shared_config = config.to_shared_json(membership.cluster_id(), &membership.joined_nodes(), address_of);
        if let Some(admission) = &mut admission {
            admission.is_accepted = true;
        }
        Ok(JoinAcceptance { id, team, neighbors, shared_config, key })
    }

    async fn leave(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure> {
        self.departures.remove(id, force).await
    }

    async fn force_majority(&self, is_confirmed: bool) -> Result<ForceOutcome, Failure> {
        self.node.ensure_leader("a majority is forced")?;
        self.node.membership.force_majority(is_confirmed).await
    }

    async fn rotate_key(&self) -> Result<KeyRotation, Failure> {
        // A member that has not announced itself yet would be locked out.
        self.node.ensure_writable("the cluster key is rotated").await?;
        self.key_rotator.rotate(&self.node).await
    }

    fn change_key(&self, step: KeyStep, key: &str) -> Result<(), Failure> {
        self.key_rotator.apply_step(&self.node, step, key)
    }
}

/// Maintains the links to neighbours that joined, and shuts this node down once it has left the cluster.
pub async fn maintain_joined_links(node: Arc<NodeContext>, links: Arc<AdoptedLinks>) {
    let membership = &node.membership;
    let configured_topology = membership.config().topology();
    let mut topologies = membership.topology_changes();
    loop {
        let topology = Arc::clone(&topologies.borrow_and_update());
        if membership.has_left() {
            tracing::info!("this node has left the cluster");
            node.shutdown.send_replace(Some(true));
            return;
        }
        let is_joined_link = |peer: &&NodeId| !configured_topology.are_neighbors(node.me(), peer);
        links.set_joined_peers(topology.links.neighbors(node.me()).filter(is_joined_link).cloned().collect());
        if topologies.changed().await.is_err() {
            return;
        }
    }
}
