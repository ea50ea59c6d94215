//! The tasks that maintain this node's links. Each performs a handshake, then sends announcements as they change, or a
//! heartbeat every second.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use overlay_core::NodeId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_host::files;
use overlay_membership::Membership;
use overlay_runtime::periodic;
use overlay_transport::services::LinkKind;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::dialer::Dialer;
use crate::peer_link::{PeerLink, PeerLinks};
use crate::spares;

/// The heartbeat interval.
pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for one call. It is generous because a process on a busy machine may wait for the CPU.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after a handshake within which a neighbour that can dial this node calls back.
const CALL_BACK_TIME: Duration = Duration::from_millis(900);
/// The delay after a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay after a rejection, which usually requires operator action.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of round trips in one reconciliation. More would delay the link's heartbeat.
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
    let may_have_firewall = !membership.config().is_on_loopback();
    let down_after = membership.config().membership.probe_settings().down_after;
    // Do not wait for an adoption candidate that is unreachable.
    let mut unreachable_timeout = if kind == LinkKind::Adopted { Duration::ZERO } else { down_after };
    let mut last_success_at = Instant::now();
    let wakeup = membership.link_notifier(&neighbor);
    // The previous connection, if it timed out. It stays open because its scans may only be waiting for a busy peer.
    let mut timed_out_link: Option<PeerLink> = None;
    'greet: loop {
        let handshake = match link.hello(dialer.hello(kind), CALL_TIMEOUT).await {
            Ok(response) if response.process_id == neighbor => response,
            Ok(response) => {
                let rejection = format!("found node {} at the address of {neighbor}", response.process_id);
                if !is_configured {
                    return rejection;
                }
                tracing::error!("{rejection}");
                membership.link_rejected(None, rejection);
                tokio::time::sleep(REJECTION_RETRY_DELAY).await;
                continue 'greet;
            }
            Err(failure) => {
                let is_rejected = matches!(failure.kind, FailureKind::FailedPrecondition | FailureKind::AlreadyExists);
                match failure.reason {
                    Some(Reason::IdInUse) => membership.record_id_rejection(&neighbor),
                    // The member tables differ: one of the two nodes has missed a join or a removal.
                    Some(Reason::NotANeighbor | Reason::NotAdopted) if membership.has_joined_nodes() => {
                        reconcile_shared_state(membership, &link, &neighbor).await;
                    }
                    _ => {}
                }
                if !is_configured && (is_rejected || last_success_at.elapsed() >= unreachable_timeout) {
                    return failure.to_string();
                }
                if is_rejected {
                    tracing::error!(%neighbor, %failure, "the neighbour rejected the link");
                    membership.link_rejected(failure.reason, format!("{neighbor} rejected the link: {failure}"));
                }
                membership.announce_failed(&neighbor, None, failure.kind == FailureKind::Unavailable);
                // A new connection failed too. Abort the old one so that its scans fail over to other nodes now.
                if let Some(previous) = timed_out_link.take() {
                    previous.abandon();
                }
                if failure.kind == FailureKind::DeadlineExceeded {
                    timed_out_link = Some(replace_connection(&mut link, &neighbor, links));
                }
                tokio::time::sleep(if is_rejected { REJECTION_RETRY_DELAY } else { RETRY_DELAY }).await;
                continue 'greet;
            }
        };
        membership.catch_up_incarnation(handshake.newest_incarnation);
        membership.handshake_succeeded(&neighbor, &handshake);
        timed_out_link = None;
        let greeted_at = Instant::now();
        (unreachable_timeout, last_success_at) = (down_after, greeted_at);
        loop {
            // Clear the notification before reading, so that a change in between triggers the next round.
            let _ = wakeup.notified().now_or_never();
            if let Some(faults) = &dialer.faults {
                membership.set_injected_cost(&neighbor, faults.link_cost(membership.me(), &neighbor));
            }
            let outgoing = membership.next_outgoing(&neighbor);
            let sent_at = Instant::now();
            match link.announce(outgoing.update.clone(), CALL_TIMEOUT).await {
                Ok(response) => {
                    let has_peer_restarted = response.nonce != handshake.nonce;
                    membership.announce_succeeded(&neighbor, &outgoing, &response, sent_at.elapsed());
                    last_success_at = Instant::now();
                    if has_peer_restarted {
                        continue 'greet;
                    }
                    if may_have_firewall
                        && sent_at >= greeted_at + CALL_BACK_TIME
                        && !membership.is_called_by(&neighbor)
                    {
                        is_uncalled.notify_one();
                    }
                    // A neighbour that never calls back may be dialling this node's previous address.
                    let is_silent = membership.has_joined_nodes() && !membership.is_alive(&neighbor);
                    if is_silent || membership.shared_state_differs_from(&neighbor) {
                        reconcile_shared_state(membership, &link, &neighbor).await;
                    }
                }
                Err(failure) => {
                    let is_down = failure.kind == FailureKind::Unavailable;
                    membership.announce_failed(&neighbor, Some(outgoing), is_down);
                    if failure.kind == FailureKind::DeadlineExceeded {
                        timed_out_link = Some(replace_connection(&mut link, &neighbor, links));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue 'greet;
                }
            }
            // A new announcement wakes the task immediately. Otherwise the timeout triggers a heartbeat.
            let _ = tokio::time::timeout(ANNOUNCE_INTERVAL, wakeup.notified()).await;
        }
    }
}

/// Reconciles the catalog, the member table and the partition lists with a neighbour. Whatever remains is sent
/// after the next announcement.
async fn reconcile_shared_state(membership: &Membership, link: &PeerLink, neighbor: &NodeId) {
    let mut request = membership.shared_summary();
    for _ in 0..SHARED_ROUNDS_MAX {
        let response = match link.reconcile(request, CALL_TIMEOUT).await {
            Ok(response) => response,
            Err(failure) => {
                // This call has delayed the heartbeat, so it stands for one.
                if failure.kind == FailureKind::DeadlineExceeded {
                    membership.announce_failed(neighbor, None, false);
                }
                return tracing::debug!(%neighbor, %failure, "cannot reconcile the catalog");
            }
        };
        let may_have_more = response.has_payload();
        request = membership.reconcile(response);
        if !may_have_more && !request.has_payload() {
            return;
        }
    }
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
    let mut ticks = periodic(ANNOUNCE_INTERVAL);
    loop {
        ticks.tick().await;
        if let Ok(space) = files::disk_space(membership.state_dir().path()) {
            membership.set_disk_bytes_free(space.free);
        }
        membership.state_dir().disk().check();
        membership.tick();
    }
}
