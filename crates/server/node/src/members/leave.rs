//! Removes a member from the cluster. Runs on the Leader.
//!
//! A running member is removed only after its partitions, both stored and newly placed, are on the disks of enough
//! other members. That number is `replicas`, or the number of remaining team members if that is lower. The Leader
//! queries the leaving member and the receiving members directly, because announcements lag and omit partitions that
//! are not loaded yet.
//!
//! A running member also records its removal before the Leader does. Otherwise a split could hide the removal from it,
//! and it would cancel its handover, acknowledge writes alone, and stop when the split ends.
//!
//! Removing a dead member destroys no live replica, so the Leader waits only for as many replicas as the live members
//! can hold. The removal is rejected if a partition has no live replica, unless the operator forces it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::{JoinState, JoinedNode, Replicas};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::lengths::to_u32;
use overlay_core::plural::{agree, plural};
use overlay_core::{NodeId, PartitionId, Team};
use overlay_membership::Membership;
use overlay_membership::context::NodeContext;
use overlay_rpc::dialer::Dialer;
use overlay_transport::services::LeaveOutcome;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::configured::local_datasets::HostData;

/// How long a handover may continue without another partition being confirmed.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may take to list its replicas, or to record its removal.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a Leader looks for handovers that a previous Leader began.
const RESUME_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of dates listed in a failure, which must fit in a response header.
const DATES_MAX: usize = 50;

type PartitionSet = BTreeSet<PartitionId>;

/// Runs the handovers of leaving members.
pub struct DepartureManager {
    node: Arc<NodeContext>,
    dialer: Dialer,
    data: Option<Arc<HostData>>,
    /// The id of the leaving node of each handover in progress. An id may occur more than once.
    active_handovers: Mutex<Vec<NodeId>>,
}

impl DepartureManager {
    pub fn new(node: Arc<NodeContext>, dialer: Dialer, data: Option<Arc<HostData>>) -> DepartureManager {
        DepartureManager { node, dialer, data, active_handovers: Mutex::default() }
    }

    /// Removes a member. `force` removes a dead member immediately, and has no effect on a running one.
    ///
    /// # Errors
    ///
    /// `LAST_REPLICA` if partitions would be lost, `NOT_HELD` if too few members confirm them. The node stays a member.
    /// After `OUTCOME_UNKNOWN`, it may have left.
    pub async fn remove(&self, id: &NodeId, force: bool) -> Result<LeaveOutcome, Failure> {
        let membership = &*self.node.membership;
        // A leaving Leader must get as far as cancelling its own handover.
        self.node.ensure_supported("members are added and removed").await?;
        // A client repeats its request if the Leader failed before it responded.
        if membership.joined_nodes().has_state(id, JoinState::Left) {
            return Ok(LeaveOutcome::default());
        }
        self.check_removable(id)?;
        let may_write_alone = membership.write_mode() == WriteMode::Available;
        let handover = Handover::begin(self, id);
        let mut affected = PartitionSet::new();
        let mut min_pending = usize::MAX;
        let mut last_progress_at = Instant::now();
        let (outcome, version_to_confirm) = loop {
            let leaving_version = self.leaving_version(id);
            let stored_replicas = self.list_replicas(id).await;
            self.node.ensure_leader("members are added and removed")?;
            affected.extend(stored_replicas.iter().flatten());
            affected.extend(membership.placement().partitions_attributed_to(id));
            let required = self.required_partitions(&affected);
            let outcome = LeaveOutcome { partitions: to_u32(required.len()), abandoned: 0 };
            if membership.joined_nodes().has_state(id, JoinState::Left) {
                return Ok(outcome);
            }
            let is_running = stored_replicas.is_some();
            if !is_running && membership.is_alive(id) {
                // The node has just died or is too slow; the failure detector decides which.
                self.wait_for_next_poll(last_progress_at, || format!("{id} is alive but does not list its replicas"))
                    .await?;
                continue;
            }
            let lost_partitions = self.partitions_lost_by_removal(id, is_running, &affected);
            if force && !is_running {
                handover.set_state(JoinState::Leaving)?;
                let partitions = to_u32(required.keys().filter(|id| !lost_partitions.contains(id)).count());
                break (LeaveOutcome { partitions, abandoned: to_u32(lost_partitions.len()) }, None);
            }
            self.check_nothing_lost(id, is_running, &lost_partitions)?;
            if !is_running && may_write_alone {
                let message = format!(
                    "{id} is unreachable, and in the write mode `available` it may have acknowledged writes that no other \
                     member has; start it again, or abandon them with `overlay cluster leave {id} --force`"
                );
                return Err(self.node.fail(Reason::LastReplica, message));
            }
            let replicas_per_team = match is_running {
                true => self.replicas_needed(id, required.values().collect())?,
                false => BTreeMap::new(),
            };
            if leaving_version.is_none() {
                // From here on nothing new is placed on the node, so the next list of its replicas is complete.
                handover.set_state(JoinState::Leaving)?;
                continue;
            }
            if id == self.node.me() {
                let message = format!("cannot remove {id}: no reachable member could take over as Leader");
                return Err(self.node.fail(Reason::NotReplicated, message));
            }
            let pending_count = self.count_unconfirmed(&required, &replicas_per_team).await;
            // A member may know of a write that has not reached this Leader.
            let has_agreed = match membership.write_mode() {
                WriteMode::Available => membership.peer_agreement().iter().all(|(_, is_same)| *is_same),
                // Changes do not wait for a slow member, so it may never have the latest.
                WriteMode::Majority => pending_count == 0 && membership.wait_until_everywhere().await.is_ok(),
            };
            let is_synchronized = has_agreed && (!is_running || membership.is_alive(id));
            // The Leader replaces the logs of a leaving member by itself.
            let catalog = membership.catalog().current();
            let has_log = catalog.logs().iter().any(|(_, log)| log.nodes.contains(id));
            // Its copy may be intact, and only wait for a later log.
            let gap = catalog.gaps().into_iter().find(|(_, log)| is_running && log.nodes.contains(id));
            let is_needed = pending_count > 0 || has_log || gap.is_some();
            if !is_needed && is_synchronized && self.leaving_version(id) == leaving_version {
                // In the write mode `available`, the node may have written alone. Its partitions are required only once
                // this Leader has its catalog, which may have arrived after they were selected.
                affected.extend(self.list_replicas(id).await.into_iter().flatten());
                affected.extend(membership.placement().partitions_attributed_to(id));
                if self.required_partitions(&affected).keys().all(|partition| required.contains_key(partition)) {
                    break (outcome, leaving_version.filter(|_| is_running));
                }
                continue;
            }
            if pending_count < min_pending {
                (min_pending, last_progress_at) = (pending_count, Instant::now());
            }
            self.wait_for_next_poll(last_progress_at, || match pending_count {
                0 if let Some((table, _)) = &gap => {
                    format!("{id} has a copy of a log that table {table:?} lacks; see `overlay doctor`")
                }
                0 if has_log => format!("{id} has a copy of a log that cannot be flushed"),
                0 => "the members have not agreed on the table catalog".to_owned(),
                _ => format!(
                    "{pending_count} of the {} of {id} {} not confirmed elsewhere",
                    plural(required.len(), "partition"),
                    agree(pending_count, "is", "are")
                ),
            })
            .await?;
        };
        self.node.ensure_writable("members are added and removed").await?;
        if membership.write_mode() == WriteMode::Majority && membership.voters().contains(id) {
            let message =
                format!("without {id}, the reachable members would be no majority; start or remove the others first");
            return Err(self.node.fail(Reason::NotReplicated, message));
        }
        if let Some(version) = version_to_confirm {
            self.confirm_removal(id, version).await?;
        }
        handover.set_state(JoinState::Left)?;
        membership.wait_until_durable().await?;
        Ok(outcome)
    }

    /// Resumes the handovers that a previous Leader began. Runs until this node shuts down.
    pub async fn resume_handovers(self: Arc<Self>) -> Infallible {
        let membership = &self.node.membership;
        loop {
            tokio::time::sleep(RESUME_INTERVAL).await;
            let joined = membership.joined_nodes();
            let is_orphaned =
                |id: &&NodeId| joined.has_state(id, JoinState::Leaving) && !self.active_handovers.lock().contains(id);
            let orphaned = joined.members().map(|(id, _)| id).find(is_orphaned);
            let Some(id) = orphaned.filter(|_| membership.is_leader()) else { continue };
            tracing::info!(%id, "resuming the handover of a leaving node");
            if let Err(failure) = self.remove(id, false).await {
                tracing::warn!(%id, %failure, "the handover failed");
            }
        }
    }

    fn check_removable(&self, id: &NodeId) -> Result<(), Failure> {
        let membership = &self.node.membership;
        let topology = membership.topology();
        let problem = if !topology.members.contains_key(id) {
            "is not a member of this cluster; see `overlay status`"
        } else if !membership.config().is_removable(id) {
            "is defined in the configuration file. To remove it, delete it from the configuration file on every \
                 host and restart the nodes; first check with `overlay inspect partitions` that other nodes hold its \
                 partitions"
        } else if topology.members.len() == 1 {
            "is the only member of this cluster"
        } else {
            return Ok(());
        };
        let truncated_id: String = id.as_str().chars().take(64).collect();
        Err(self.node.fail(Reason::InvalidQuery, format!("{truncated_id} {problem}")))
    }

    /// Returns the version of a member's entry, if it is leaving.
    fn leaving_version(&self, id: &NodeId) -> Option<u64> {
        let joined = self.node.membership.joined_nodes();
        joined.get(id).filter(|entry| entry.state == JoinState::Leaving).map(|entry| entry.version)
    }

    /// Has a running member record its removal, unless its entry has changed since `version`.
    async fn confirm_removal(&self, id: &NodeId, version: u64) -> Result<(), Failure> {
        let membership = &self.node.membership;
        let Err(failure) = self.dialer.member(id).confirm_removal(id, version, CALL_TIMEOUT).await else {
            return Ok(());
        };
        // The member stops once it has left, possibly through a concurrent request. Its relay can then close the
        // connection before the response has passed, and before the news of the removal arrives here.
        let deadline = Instant::now() + CALL_TIMEOUT;
        while !membership.joined_nodes().has_state(id, JoinState::Left) {
            if failure.reason == Some(Reason::NotSynchronized) {
                return Err(failure);
            }
            if Instant::now() >= deadline {
                let message = format!("{id} did not confirm its removal: {}", failure.message);
                return Err(membership.unknown_outcome(&message));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Requests the list of replicas on a member's disk. Returns `None` if that member does not respond.
    async fn list_replicas(&self, id: &NodeId) -> Option<PartitionSet> {
        if id == self.node.me() {
            return Some(self.data.iter().flat_map(|data| data.replicas().ids()).collect());
        }
        let link = self.dialer.member(id);
        // Another node may have taken over the address of a dead one.
        if !self.node.membership.is_member(id, &link.identify(CALL_TIMEOUT).await.ok()?) {
            return None;
        }
        Some(link.list_replicas(CALL_TIMEOUT).await.ok()?.into_iter().collect())
    }

    /// Selects the partitions that belong to a retained version or to a write in progress, each with its team if it has one.
    fn required_partitions(&self, partitions: &PartitionSet) -> BTreeMap<PartitionId, Option<Team>> {
        let membership = &self.node.membership;
        let catalog = membership.catalog().snapshot();
        let placement = membership.placement().current();
        let topology = membership.topology();
        let team_of = |id: &PartitionId| {
            let first = placement.as_ref().and_then(|placement| placement.replica_nodes.get(id)?.first());
            let placed_team = first.and_then(|node| topology.members.get(node)).map(|member| member.team.clone());
            catalog.entry(id).map(|entry| entry.team.clone()).or(placed_team.map(Some))
        };
        partitions.iter().filter_map(|id| Some((*id, team_of(id)?))).collect()
    }

    /// Returns the partitions that no handover can save if the member is removed.
    fn partitions_lost_by_removal(&self, id: &NodeId, is_running: bool, affected: &PartitionSet) -> PartitionSet {
        let membership = &self.node.membership;
        let catalog = membership.catalog().snapshot();
        let available = membership.placement().partitions_available_without(id);
        let lost = catalog.entries().filter(|entry| {
            let partition = &entry.partition.id;
            // A partition of a configured table exists only while a member has its source files.
            let is_configured = entry.partition.table_id.get_in(&membership.config().datasets).is_some();
            if is_configured && entry.source_nodes.as_slice() == std::slice::from_ref(id) {
                return true;
            }
            // A node that died while loading had replicas that it never announced.
            !is_running
                && !available.contains(partition)
                && (affected.contains(partition) || entry.source_nodes.is_empty())
        });
        lost.map(|entry| entry.partition.id).collect()
    }

    fn check_nothing_lost(&self, id: &NodeId, is_running: bool, lost: &PartitionSet) -> Result<(), Failure> {
        let count = lost.len();
        let message = match is_running {
            _ if lost.is_empty() => return Ok(()),
            true => format!(
                "only {id} has the source files of {}; copy them to another host first",
                plural(count, "partition")
            ),
            false => format!(
                "{id} is unreachable, and {count} of its partitions would lose the last replica; start it again, or \
                 abandon them with `overlay cluster leave {id} --force`"
            ),
        };
        let dates = lost.iter().take(DATES_MAX).map(|partition| partition.date_label()).collect();
        Err(Failure { dates, ..self.node.fail(Reason::LastReplica, message) })
    }

    /// Returns how many replicas each team must confirm. Fails if too few of its members are alive.
    fn replicas_needed(
        &self,
        id: &NodeId,
        teams: BTreeSet<&Option<Team>>,
    ) -> Result<BTreeMap<Option<Team>, usize>, Failure> {
        let membership = &self.node.membership;
        let joined = membership.joined_nodes();
        let members = membership.topology().data_members();
        let mut replicas_per_team = BTreeMap::new();
        for team in teams {
            let team_members = members
                .iter()
                .filter(|(_, member_team)| team.as_ref().is_none_or(|team| team == *member_team))
                .map(|(member, _)| member);
            let remaining_members =
                team_members.filter(|member| *member != id && !joined.has_state(member, JoinState::Leaving));
            let (alive, unreachable): (Vec<&NodeId>, Vec<&NodeId>) =
                remaining_members.partition(|member| membership.is_alive(member));
            let count = match membership.config().effective_replicas(&joined) {
                Replicas::Count(count) => (alive.len() + unreachable.len()).min(count as usize),
                Replicas::All => alive.len() + unreachable.len(),
            };
            let group = team.as_ref().map_or_else(|| "the cluster".to_owned(), |team| format!("team {team}"));
            if count == 0 {
                let message = format!("{id} is the last member of {group}; let another node join first");
                return Err(self.node.fail(Reason::LastReplica, message));
            }
            if alive.len() < count {
                let message = format!(
                    "the partitions of {id} need {} of {group}, but only {} {} reachable; start or \
                     remove {} first",
                    plural(count, "other member"),
                    alive.len(),
                    agree(alive.len(), "is", "are"),
                    overlay_core::ids::join_ids(unreachable, ", ")
                );
                return Err(self.node.fail(Reason::NotReplicated, message));
            }
            replicas_per_team.insert(team.clone(), count);
        }
        Ok(replicas_per_team)
    }

    /// Counts the partitions whose handover is incomplete: they are placed on too few nodes, or one of those nodes does
    /// not serve and store them yet.
    async fn count_unconfirmed(
        &self,
        required: &BTreeMap<PartitionId, Option<Team>>,
        replicas_per_team: &BTreeMap<Option<Team>, usize>,
    ) -> usize {
        let membership = &self.node.membership;
        let joined = membership.joined_nodes();
        let placement = membership.placement().current();
        let mut served: Vec<(&PartitionId, &Vec<NodeId>)> = Vec::new();
        for (id, team) in required {
            let Some(nodes) = placement.as_ref().and_then(|placement| placement.replica_nodes.get(id)) else {
                continue;
            };
            if nodes.len() >= replicas_per_team.get(team).copied().unwrap_or(1)
                && nodes.iter().all(|node| !joined.has_state(node, JoinState::Leaving))
                && membership.placement().is_held_by_all(id, nodes)
            {
                served.push((id, nodes));
            }
        }
        if served.len() < required.len() {
            return required.len() - served.len();
        }
        let replica_nodes: BTreeSet<&NodeId> =
            served.iter().flat_map(|(_, replica_nodes)| replica_nodes.iter()).collect();
        let lists = join_all(replica_nodes.iter().map(|node| self.list_replicas(node))).await;
        let stored: BTreeMap<&NodeId, PartitionSet> =
            replica_nodes.into_iter().zip(lists.into_iter().map(Option::unwrap_or_default)).collect();
        served.iter().filter(|(id, nodes)| !nodes.iter().all(|node| stored[node].contains(*id))).count()
    }

    /// Pauses before the next poll, or fails if there was no progress for too long.
    async fn wait_for_next_poll(
        &self,
        last_progress_at: Instant,
        problem: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        if last_progress_at.elapsed() >= PROGRESS_TIMEOUT {
            let message = format!("{} after {} s; the node remains a member", problem(), PROGRESS_TIMEOUT.as_secs());
            return Err(self.node.fail(Reason::NotReplicated, message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// A handover in progress. If a node's last handover is dropped unfinished, the node stays a member, unless another
/// node has become the Leader and resumes the handover.
struct Handover<'a> {
    departures: &'a DepartureManager,
    id: &'a NodeId,
}

impl<'a> Handover<'a> {
    fn begin(departures: &'a DepartureManager, id: &'a NodeId) -> Handover<'a> {
        departures.active_handovers.lock().push(id.clone());
        Handover { departures, id }
    }

    fn membership(&self) -> &Membership {
        &self.departures.node.membership
    }

    fn set_state(&self, state: JoinState) -> Result<(), Failure> {
        let membership = self.membership();
        // The cluster's founding node has no entry if it died before it could publish one.
        let entry = membership.joined_nodes().get(self.id).cloned().unwrap_or_else(|| {
            let founder = membership.config().leader();
            let team = founder.team.clone();
            let host = founder.host.clone();
            let port = founder.port;
            JoinedNode { admitted_ms: 0, version: 0, state, team, host, port, neighbors: Vec::new(), router: None }
        });
        membership.update_member(self.id.clone(), JoinedNode { state, ..entry })
    }
}

impl Drop for Handover<'_> {
    fn drop(&mut self) {
        let is_last = {
            let mut active_handovers = self.departures.active_handovers.lock();
            if let Some(index) = active_handovers.iter().position(|id| id == self.id) {
                active_handovers.swap_remove(index);
            }
            !active_handovers.contains(self.id)
        };
        let membership = self.membership();
        if is_last
            && membership.is_leader()
            && membership.joined_nodes().has_state(self.id, JoinState::Leaving)
            && let Err(error) = self.set_state(JoinState::Member)
        {
            tracing::warn!(id = %self.id, %error, "the handover could not be cancelled");
        }
    }
}
