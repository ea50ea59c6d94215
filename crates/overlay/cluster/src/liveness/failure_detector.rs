//! A failure detector based on SWIM (Das, Gupta and Motivala, 2002), implemented with the `foca` crate.
//!
//! In each interval, a member probes one other member. If there is no response, it requests indirect probes from three
//! more members. If those fail too, it marks the target as suspect and piggybacks the suspicion on its next datagrams.
//! A suspected member that receives the suspicion refutes it; otherwise it is declared down. As a result, the traffic
//! per member does not grow with the cluster size, and one faulty path cannot get a member declared down.
//!
//! The detector identifies members by id only. The caller supplies the membership and manages addresses, the socket and
//! the cluster key.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use foca::{
    AccumulatingRuntime, Codec, Foca, Header, Identity, Member, Message, NoCustomBroadcast, PeriodicParams,
    PostcardCodec, Runtime, State, Timer,
};
use overlay_core::NodeId;
use overlay_core::moment::Moment;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

/// The maximum payload size. With its signature, a datagram fits in the IPv6 minimum MTU of 1,280 bytes.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;
/// The typical number of probe intervals from a member's failure until it is suspected.
///
/// The first probe takes place after e / (e − 1) ≈ 1.6 intervals (see the SWIM paper) and lasts one interval. The sum
/// is rounded up.
pub const SUSPECTED_AFTER_PROBES: u32 = 3;
/// The maximum number of tracked members, including those that are down. At the limit, datagrams are dropped until some
/// members expire.
const MEMBERS_MAX: usize = 10_000;
/// The time for which a member is remembered as down, so that a delayed message cannot revive it.
const DOWN_RETENTION: Duration = Duration::from_secs(3600);

/// The intervals and timeouts of the failure detector. The node derives them from its `MembershipConfig`.
#[derive(Debug, Clone, Copy)]
pub struct ProbeSettings {
    pub probe_interval: Duration,
    /// The time from a member's last message until it is declared down. Must exceed [`SUSPECTED_AFTER_PROBES`]
    /// intervals.
    pub down_after: Duration,
    pub gossip_interval: Duration,
    /// The number of members to which each round of gossip is sent.
    pub gossip_fanout: NonZeroUsize,
    /// The interval at which the member list is requested from another member, and down members are contacted.
    pub anti_entropy_interval: Duration,
}

/// The state of a member according to the probes of this node and of other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeVerdict {
    Alive,
    Suspect,
    Down,
}

/// The SWIM identity of a member. Being down is permanent for an identity, so a member that was wrongly declared down
/// continues under a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MemberIdentity {
    id: NodeId,
    /// Incremented each time the member starts.
    incarnation: u64,
    /// Incremented each time the member rejoins without restarting.
    renewal: u32,
}

impl MemberIdentity {
    fn initial(id: &NodeId, incarnation: u64) -> MemberIdentity {
        MemberIdentity { id: id.clone(), incarnation, renewal: 0 }
    }
}

impl Identity for MemberIdentity {
    type Addr = NodeId;

    fn renew(&self) -> Option<MemberIdentity> {
        Some(MemberIdentity { renewal: self.renewal.checked_add(1)?, ..self.clone() })
    }

    fn addr(&self) -> NodeId {
        self.id.clone()
    }

    fn win_addr_conflict(&self, other: &MemberIdentity) -> bool {
        (self.incarnation, self.renewal) > (other.incarnation, other.renewal)
    }
}

/// The failure detector of one member. After each call, drain the outgoing datagrams with
/// [`FailureDetector::next_datagram`].
pub struct FailureDetector {
    swim: Foca<MemberIdentity, PostcardCodec, SmallRng, NoCustomBroadcast>,
    output: AccumulatingRuntime<MemberIdentity>,
    /// Pending timers: a few periodic ones, plus one for each member that is suspect or down.
    timers: BTreeMap<Moment, Vec<Timer<MemberIdentity>>>,
}

impl FailureDetector {
    /// Creates a detector that tracks no other members yet.
    pub fn new(own_id: &NodeId, incarnation: u64, settings: &ProbeSettings, seed: u64) -> FailureDetector {
        let periodic = |frequency, num_members| Some(PeriodicParams { frequency, num_members });
        let config = foca::Config {
            probe_period: settings.probe_interval,
            // An indirect probe takes two more round trips.
            probe_rtt: settings.probe_interval / 3,
            suspect_to_down_after: settings.down_after.saturating_sub(settings.probe_interval * SUSPECTED_AFTER_PROBES),
            remove_down_after: Some(DOWN_RETENTION),
            max_packet_size: const { NonZeroUsize::new(DATAGRAM_BYTES_MAX).unwrap() },
            notify_down_members: true,
            periodic_gossip: periodic(settings.gossip_interval, settings.gossip_fanout),
            periodic_announce: periodic(settings.anti_entropy_interval, NonZeroUsize::MIN),
            periodic_announce_to_down_members: periodic(settings.anti_entropy_interval, settings.gossip_fanout),
            ..foca::Config::simple()
        };
        let identity = MemberIdentity::initial(own_id, incarnation);
        let swim = Foca::new(identity, config, SmallRng::seed_from_u64(seed), PostcardCodec);
        FailureDetector { swim, output: AccumulatingRuntime::new(), timers: BTreeMap::new() }
    }

    /// Registers an incarnation of a member and starts probing it. Does nothing if the incarnation is already known.
    ///
    /// If `member` is this node and `incarnation` is higher than its own, the detector switches to that incarnation.
    /// This happens after the node has lost its incarnation counter.
    pub fn register(&mut self, member: &NodeId, incarnation: u64, now: Moment) {
        let member = MemberIdentity::initial(member, incarnation);
        let result = if member.id != self.swim.identity().id {
            self.swim.apply_many([Member::alive(member)].into_iter(), false, &mut self.output)
        } else if member.win_addr_conflict(self.swim.identity()) {
            self.swim.change_identity(member, &mut self.output)
        } else {
            Ok(())
        };
        self.finish_step(result, now);
    }

    /// Contacts a member that is marked suspect or down, but that the caller believes to be running as `incarnation`.
    /// If it is running, both members consider each other alive after a few datagrams.
    pub fn reconnect(&mut self, member: &NodeId, incarnation: u64, now: Moment) {
        // A new node may reuse the id of one that has left, and its incarnation counter starts over.
        let is_previous_owner =
            |identity: &&MemberIdentity| identity.id == *member && identity.incarnation > incarnation;
        let previous_owner = self.swim.iter_membership_state().map(Member::id).find(is_previous_owner).cloned();
        if let Some(previous_owner) = previous_owner {
            let result = self.swim.handle_timer(Timer::RemoveDown(previous_owner), &mut self.output);
            self.finish_step(result, now);
        }
        self.repeat_suspicion(member);
        let result = self.swim.announce(MemberIdentity::initial(member, incarnation), &mut self.output);
        self.finish_step(result, now);
    }

    /// Processes a received datagram. Malformed datagrams are dropped.
    pub fn receive(&mut self, datagram: &[u8], now: Moment) {
        if self.swim.iter_membership_state().len() < MEMBERS_MAX {
            let readdressed = self.readdress(datagram);
            let result = self.swim.handle_data(readdressed.as_deref().unwrap_or(datagram), &mut self.output);
            self.finish_step(result, now);
        }
    }

    /// Fires the timers that are due. Process pending datagrams first; otherwise a pause of this process is mistaken
    /// for a failure of other members.
    pub fn advance(&mut self, now: Moment) {
        while let Some(due) = self.timers.first_entry().filter(|first| *first.key() <= now) {
            for timer in due.remove() {
                if !self.was_refuted(&timer) {
                    let result = self.swim.handle_timer(timer, &mut self.output);
                    self.finish_step(result, now);
                }
            }
        }
    }

    /// Notifies some other members that this member is leaving. The detector must not receive datagrams or be advanced
    /// afterwards.
    pub fn leave(&mut self, now: Moment) {
        let result = self.swim.leave_cluster(&mut self.output);
        self.finish_step(result, now);
    }

    /// Returns the time at which [`FailureDetector::advance`] should next be called.
    pub fn next_due(&self) -> Option<Moment> {
        self.timers.keys().next().copied()
    }

    /// Returns the next outgoing datagram and its recipient. The protocol tolerates loss, duplication and delay.
    pub fn next_datagram(&mut self) -> Option<(NodeId, Bytes)> {
        self.output.to_send().map(|(to, datagram)| (to.id, datagram))
    }

    /// Returns the verdict for every other tracked member.
    pub fn verdicts(&self) -> impl Iterator<Item = (&NodeId, ProbeVerdict)> {
        let peers = self.swim.iter_membership_state().filter(|member| member.id().id != self.swim.identity().id);
        peers.map(|member| {
            let verdict = match member.state() {
                State::Alive => ProbeVerdict::Alive,
                State::Suspect => ProbeVerdict::Suspect,
                State::Down => ProbeVerdict::Down,
            };
            (&member.id().id, verdict)
        })
    }

    /// Notifies a member if this node suspects it. Only the member itself can refute a suspicion, and gossip is
    /// retransmitted a limited number of times, so a suspicion raised during a split could otherwise persist forever.
    fn repeat_suspicion(&mut self, member: &NodeId) -> Option<()> {
        let suspect = self
            .swim
            .iter_members()
            .find(|candidate| candidate.id().id == *member && candidate.state() == State::Suspect)?;
        let src = self.swim.identity().clone();
        let dst = suspect.id().clone();
        // Follow foca's wire format: the header, the number of updates, then the updates.
        let header = Header { src, src_incarnation: 0, dst, message: Message::Gossip };
        let mut datagram = Vec::new();
        PostcardCodec.encode_header(&header, &mut datagram).ok()?;
        datagram.extend(1_u16.to_be_bytes());
        PostcardCodec.encode_member(suspect, &mut datagram).ok()?;
        self.output.send_to(header.dst, &datagram);
        Some(())
    }

    /// Rewrites a datagram that is addressed to an earlier identity of this member so that it targets the current one.
    ///
    /// foca would drop the datagram, so two members that renew their identities simultaneously would never reconnect.
    /// See `findings/foca-simultaneous-renewal.sh`.
    fn readdress(&self, mut datagram: &[u8]) -> Option<Vec<u8>> {
        let header: Header<MemberIdentity> = PostcardCodec.decode_header(&mut datagram).ok()?;
        let identity = Some(self.swim.identity())
            .filter(|identity| identity.id == header.dst.id && identity.win_addr_conflict(&header.dst))?;
        // `TurnUndead` tells the recipient that it was declared down, which applies only to the earlier identity. Treat
        // it as gossip, so that the sender's identity is still learned.
        let message = if header.message == Message::TurnUndead { Message::Gossip } else { header.message };
        let mut readdressed = Vec::new();
        PostcardCodec.encode_header(&Header { dst: identity.clone(), message, ..header }, &mut readdressed).ok()?;
        readdressed.extend_from_slice(datagram);
        Some(readdressed)
    }

    /// Returns whether the timer belongs to a suspicion that has been refuted. foca would still notify the member that
    /// it is down; see `findings/foca-down-after-refutation.sh`.
    fn was_refuted(&self, timer: &Timer<MemberIdentity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        self.swim.iter_members().any(|member| member.id() == member_id && member.incarnation() > *incarnation)
    }

    fn finish_step(&mut self, result: Result<(), foca::Error>, now: Moment) {
        // After an identity change, foca stops probing until it applies a list of updates, even an empty one.
        let resumed = self.swim.apply_many(std::iter::empty(), false, &mut self.output);
        if let Err(error) = result.and(resumed) {
            tracing::debug!(%error, "skipped a failure detector step because of an error");
        }
        while let Some((delay, timer)) = self.output.to_schedule() {
            self.timers.entry(now + delay).or_default().push(timer);
        }
        // Discard notifications: unlike the member list, they do not report suspicions.
        while self.output.to_notify().is_some() {}
    }
}
