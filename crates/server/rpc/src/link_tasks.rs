//! The tasks that maintain this node's links. Each performs a handshake, then sends announcements as they change, or a
//! heartbeat.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_host::files;
use overlay_membership::{HEARTBEAT_INTERVAL, Membership, OutgoingBatch};
use overlay_runtime::periodic;
use overlay_transport::services::{AnnounceResponse, HelloResponse, LinkKind};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::dialer::Dialer;
use crate::peer_link::{PeerLink, PeerLinks};
use crate::spares;

/// The timeout for one call. It is generous because a process on a busy machine may wait for the CPU.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of announcing calls in progress on a link between hosts.
const CALLS_MAX: usize = 16;
/// The least time between overlapping calls, in which a burst of announcements collects into one.
const CALL_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// The time after a handshake within which a neighbour that can dial this node calls back.
const CALL_BACK_TIME: Duration = Duration::from_millis(900);
/// The delay after a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay after a rejection, which usually requires operator action.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of round trips in one reconciliation.
const SHARED_ROUNDS_MAX: usize = 4;

/// Maintains one link: a configured link until the node stops, and an adopted link until the peer rejects it or stays
/// unreachable. Returns the reason why the link ended.
pub async fn maintain_link(
    dialer: Dialer,
    links: Arc<PeerLinks>,
    neighbor: NodeId,
    link: PeerLink,
    kind: LinkKind,
) -> String {
    let is_uncalled = Notify::new();
    tokio::select! {
        biased;
        reason = call_neighbor(&dialer, &links, neighbor.clone(), link, kind, &is_uncalled) => reason,
        never = spares::provide(&dialer, &neighbor, &is_uncalled) => match never {},
    }
}

/// Greets the neighbour, and sends it announcements. Notifies `is_uncalled` if it responds, but does not call back.
async fn call_neighbor(
    dialer: &Dialer,
    links: &PeerLinks,
    neighbor: NodeId,
    mut link: PeerLink,
    kind: LinkKind,
    is_uncalled: &Notify,
) -> String {
    let membership = &dialer.membership;
    let is_configured = kind == LinkKind::Configured;
    let down_after = membership.config().membership.probe_settings().down_after;
    // Do not wait for an adoption candidate that is unreachable.
    let mut unreachable_timeout = if kind == LinkKind::Adopted { Duration::ZERO } else { down_after };
    let mut last_success_at = Instant::now();
    // The previous connection, if it timed out. It stays open because its scans may only be waiting for a busy peer.
    let mut timed_out_link: Option<PeerLink> = None;
    loop {
        let handshake = match link.hello(dialer.hello(kind), CALL_TIMEOUT).await {
            Ok(response) if response.process_id == neighbor => response,
            Ok(response) => {
                let rejection = format!("found node {} at the address of {neighbor}", response.process_id);
                dialer.routes.findings.record_stranger(membership, &neighbor);
                if !is_configured {
                    return rejection;
                }
                tracing::error!("{rejection}");
                membership.link_rejected(None, rejection);
                // The neighbour may have another address by now, which only a new connection looks up.
                replace_connection(&mut link, &neighbor, links);
                tokio::time::sleep(REJECTION_RETRY_DELAY).await;
                continue;
            }
            Err(failure) => {
                let is_rejected = matches!(failure.kind, FailureKind::FailedPrecondition | FailureKind::AlreadyExists);
                let is_stranger = matches!(failure.reason, Some(Reason::OtherCluster | Reason::ClusterKey))
                    || failure.node.as_ref().is_some_and(|node| *node != neighbor);
                if is_stranger {
                    dialer.routes.findings.record_stranger(membership, &neighbor);
                }
                match failure.reason {
                    Some(Reason::IdInUse) => {
                        // The member table tells the next start whether this node has been replaced.
                        if membership.has_joined_nodes() {
                            reconcile_with_neighbor(membership, &link, &neighbor).await;
                        }
                        membership.record_id_rejection(&neighbor);
                    }
                    // The member tables differ: one of the two nodes has missed a join or a removal.
                    Some(Reason::NotANeighbor | Reason::NotAdopted) if membership.has_joined_nodes() => {
                        reconcile_with_neighbor(membership, &link, &neighbor).await;
                    }
                    _ => {}
                }
                if !is_configured && (is_rejected || last_success_at.elapsed() >= unreachable_timeout) {
                    return failure.to_string();
                }
                if is_rejected {
                    tracing::error!(%neighbor, %failure, "the neighbour rejected the link");
                    membership.link_rejected(failure.reason, format!("{neighbor} rejected the link: {failure}"));
                    // Another member may have rejected it, at the neighbour's previous address.
                    replace_connection(&mut link, &neighbor, links);
                }
                membership.announce_failed(&neighbor, failure.kind == FailureKind::Unavailable);
                // A new connection failed too. Abort the old one so that its scans fail over to other nodes now.
                if let Some(previous) = timed_out_link.take() {
                    previous.abandon();
                }
                if failure.kind == FailureKind::DeadlineExceeded {
                    timed_out_link = Some(replace_connection(&mut link, &neighbor, links));
                }
                tokio::time::sleep(if is_rejected { REJECTION_RETRY_DELAY } else { RETRY_DELAY }).await;
                continue;
            }
        };
        membership.catch_up_incarnation(handshake.newest_incarnation);
        membership.handshake_succeeded(&neighbor, &handshake);
        timed_out_link = None;
        unreachable_timeout = down_after;
        let interruption = announce(dialer, &neighbor, &link, &handshake, is_uncalled, &mut last_success_at).await;
        let Interruption::Failed(failure) = interruption else { continue };
        membership.announce_failed(&neighbor, failure.kind == FailureKind::Unavailable);
        if failure.kind == FailureKind::DeadlineExceeded {
            timed_out_link = Some(replace_connection(&mut link, &neighbor, links));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The reason why a link needs another handshake.
enum Interruption {
    PeerRestarted,
    Failed(Failure),
}

/// Sends announcements and heartbeats after a handshake, and reconciles the shared state whenever it differs.
///
/// Between hosts, calls overlap. Each step of a change would otherwise wait for the response to an earlier announcement.
async fn announce(
    dialer: &Dialer,
    neighbor: &NodeId,
    link: &PeerLink,
    handshake: &HelloResponse,
    is_uncalled: &Notify,
    last_success_at: &mut Instant,
) -> Interruption {
    let membership = &dialer.membership;
    let may_have_firewall = !membership.config().is_on_loopback();
    let leaves_host = may_have_firewall && !handshake.is_over_unix_socket;
    let wakeup = membership.link_notifier(neighbor);
    let greeted_at = Instant::now();
    *last_success_at = greeted_at;
    let mut calls = FuturesOrdered::new();
    let mut reconciliations = FuturesOrdered::new();
    let mut needs_reconciliation = false;
    // If set, the next call may start then, although others are in progress.
    let mut overlap_at = None;
    wakeup.notify_one();
    loop {
        if reconciliations.is_empty() && std::mem::take(&mut needs_reconciliation) {
            reconciliations.push_back(reconcile_with_neighbor(membership, link, neighbor));
        }
        let pace = membership.link_pace(neighbor);
        let calls_max = if leaves_host && pace.may_overlap { CALLS_MAX } else { 1 };
        let is_idle = calls.is_empty();
        let heartbeat_at = *last_success_at + pace.heartbeat_interval;
        let earliest = if is_idle { Some(*last_success_at + pace.gap) } else { overlap_at };
        tokio::select! {
            biased;
            Some(Call { outgoing, sent_at, outcome }) = calls.next() => {
                let response = match outcome {
                    Ok(response) => response,
                    Err(failure) => return Interruption::Failed(failure),
                };
                *last_success_at = Instant::now();
                let differs = membership.announce_succeeded(neighbor, &outgoing, &response, *last_success_at - sent_at);
                if response.nonce != handshake.nonce {
                    return Interruption::PeerRestarted;
                }
                if may_have_firewall && sent_at >= greeted_at + CALL_BACK_TIME && !membership.is_called_by(neighbor) {
                    is_uncalled.notify_one();
                }
                // A neighbour that never calls back may be dialling this node's previous address.
                needs_reconciliation = differs || (membership.has_joined_nodes() && !membership.is_alive(neighbor));
            }
            Some(()) = reconciliations.next() => {}
            () = wait_until_due(&wakeup, earliest, is_idle.then_some(heartbeat_at)), if calls.len() < calls_max => {
                // Clear the notification before reading, so that a change in between triggers the next call.
                let _ = wakeup.notified().now_or_never();
                if let Some(faults) = &dialer.faults {
                    membership.set_injected_cost(neighbor, faults.link_cost(membership.me(), neighbor));
                }
                let outgoing = membership.next_outgoing(neighbor);
                overlap_at = outgoing.is_small.then(|| Instant::now() + CALL_INTERVAL_MIN);
                calls.push_back(send(link, outgoing));
            }
        }
    }
}

/// Waits until `earliest`, if there is such a time, and then for a new announcement or a heartbeat.
async fn wait_until_due(wakeup: &Notify, earliest: Option<Instant>, heartbeat_at: Option<Instant>) {
    let Some(earliest) = earliest else { return std::future::pending().await };
    if earliest > Instant::now() {
        tokio::time::sleep_until(earliest).await;
    }
    match heartbeat_at {
        Some(heartbeat_at) => drop(tokio::time::timeout_at(heartbeat_at, wakeup.notified()).await),
        None => wakeup.notified().await,
    }
}

/// An announcing call that has ended.
struct Call {
    outgoing: OutgoingBatch,
    sent_at: Instant,
    outcome: Result<AnnounceResponse, Failure>,
}

async fn send(link: &PeerLink, outgoing: OutgoingBatch) -> Call {
    let sent_at = Instant::now();
    let outcome = link.announce(outgoing.update.clone(), CALL_TIMEOUT).await;
    Call { outgoing, sent_at, outcome }
}

/// Reconciles the shared state with a neighbour. Whatever remains is sent after the next announcement.
async fn reconcile_with_neighbor(membership: &Membership, link: &PeerLink, neighbor: &NodeId) {
    if let Err(failure) = reconcile_shared_state(membership, link).await {
        tracing::debug!(%neighbor, %failure, "cannot reconcile the catalog");
    }
}

/// Reconciles the catalog, the member table, the tokens and the partition lists with a member, in a few round trips.
pub async fn reconcile_shared_state(membership: &Membership, link: &PeerLink) -> Result<(), Failure> {
    let mut request = membership.shared_summary();
    for _ in 0..SHARED_ROUNDS_MAX {
        let response = link.reconcile(request, CALL_TIMEOUT).await?;
        let may_have_more = response.has_payload();
        request = membership.reconcile(response)?;
        if !may_have_more && !request.has_payload() && request.joined_nodes.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Replaces a connection that timed out with a new one, and returns the old one. A stalled connection must not block
/// the link once the peer recovers.
fn replace_connection(link: &mut PeerLink, neighbor: &NodeId, links: &PeerLinks) -> PeerLink {
    let new_link = link.with_new_connection();
    links.insert(neighbor.clone(), new_link.clone());
    std::mem::replace(link, new_link)
}

/// Checks every second for changes caused by the passage of time, such as silent links and expired grace periods.
pub async fn run_membership_ticks(membership: Arc<Membership>) {
    let mut ticks = periodic(HEARTBEAT_INTERVAL);
    loop {
        ticks.tick().await;
        if let Ok(space) = files::disk_space(membership.state_dir().path()) {
            membership.set_disk_bytes_free(space.free);
        }
        membership.state_dir().disk().check();
        membership.tick();
    }
}
