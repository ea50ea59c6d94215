//! SWIM (Das, Gupta and Motivala, 2002), by the crate `foca`. In each interval a member probes one other. Without an
//! answer it asks three more to try; then it suspects it, and says so with its next datagrams. A member that hears of
//! the suspicion refutes it; else it is down. So what a member sends does not grow with their number, and one bad path
//! kills nobody.
//!
//! It is told who the members are, and does not know where: addresses, the socket and the key are the node's.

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

/// With its signature a datagram fits into the 1,280 bytes that every path of IPv6 carries.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;
/// Intervals from a member's last word until it is suspected, as a rule: 1.6 until somebody probes it (e ÷ (e − 1), by
/// the paper), and one for the probe.
pub const SUSPECTED_AFTER_PROBES: u32 = 3;
/// Members that are remembered, those that are down among them. With more, no datagram is read until some are forgotten.
const MEMBERS_MAX: usize = 10_000;
/// How long a member is remembered as down, so that a late word does not bring it back.
const DOWN_KEPT: Duration = Duration::from_secs(3600);

/// How often, and how patiently; see [`overlay::config::MembershipConfig`].
#[derive(Debug, Clone, Copy)]
pub struct ProbeSettings {
    pub probe_interval: Duration,
    /// From a member's last word; more than [`SUSPECTED_AFTER_PROBES`] intervals.
    pub down_after: Duration,
    pub gossip_interval: Duration,
    pub gossip_fanout: NonZeroUsize,
    pub anti_entropy_interval: Duration,
}

/// What probes say of a member, this node's and those of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeVerdict {
    Alive,
    Suspect,
    Down,
}

/// One life of a member. Down is for ever, so one that was taken for dead goes on as the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MemberIdentity {
    id: NodeId,
    /// Counts its starts.
    incarnation: u64,
    /// Counts how often it came back without one.
    renewal: u32,
}

impl MemberIdentity {
    fn at_start(id: &NodeId, incarnation: u64) -> MemberIdentity {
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

/// That of one member. After each call, [`FailureDetector::next_datagram`] has what is to be sent.
pub struct FailureDetector {
    swim: Foca<MemberIdentity, PostcardCodec, SmallRng, NoCustomBroadcast>,
    output: AccumulatingRuntime<MemberIdentity>,
    /// A few, and one for each member that is suspected or down.
    timers: BTreeMap<Moment, Vec<Timer<MemberIdentity>>>,
}

impl FailureDetector {
    /// Knows nobody yet.
    pub fn new(me: &NodeId, incarnation: u64, settings: &ProbeSettings, seed: u64) -> FailureDetector {
        let every = |frequency, num_members| Some(PeriodicParams { frequency, num_members });
        let config = foca::Config {
            probe_period: settings.probe_interval,
            // The probe by others takes two round trips.
            probe_rtt: settings.probe_interval / 3,
            suspect_to_down_after: settings.down_after.saturating_sub(settings.probe_interval * SUSPECTED_AFTER_PROBES),
            remove_down_after: Some(DOWN_KEPT),
            max_packet_size: const { NonZeroUsize::new(DATAGRAM_BYTES_MAX).unwrap() },
            notify_down_members: true,
            periodic_gossip: every(settings.gossip_interval, settings.gossip_fanout),
            periodic_announce: every(settings.anti_entropy_interval, NonZeroUsize::MIN),
            periodic_announce_to_down_members: every(settings.anti_entropy_interval, settings.gossip_fanout),
            ..foca::Config::simple()
        };
        let me = MemberIdentity::at_start(me, incarnation);
        let swim = Foca::new(me, config, SmallRng::seed_from_u64(seed), PostcardCodec);
        FailureDetector { swim, output: AccumulatingRuntime::new(), timers: BTreeMap::new() }
    }

    /// A member has started, for the so-manieth time; this one too, if it had lost count. It is probed from now on. Of
    /// a start that is known, nothing changes.
    pub fn introduce(&mut self, member: &NodeId, incarnation: u64, now: Moment) {
        let member = MemberIdentity::at_start(member, incarnation);
        let done = if member.id != self.swim.identity().id {
            self.swim.apply_many([Member::alive(member)].into_iter(), false, &mut self.output)
        } else if member.win_addr_conflict(self.swim.identity()) {
            self.swim.change_identity(member, &mut self.output)
        } else {
            Ok(())
        };
        self.conclude(done, now);
    }

    /// Speaks to a member that seems to be there, in this start, although it is suspected or down. If it is, both are
    /// alive to each other after a few datagrams.
    pub fn recall(&mut self, member: &NodeId, incarnation: u64, now: Moment) {
        // A newcomer may have the name of one that has left, and counts its starts anew.
        let is_namesake = |known: &&MemberIdentity| known.id == *member && known.incarnation > incarnation;
        let namesake = self.swim.iter_membership_state().map(Member::id).find(is_namesake).cloned();
        if let Some(namesake) = namesake {
            let done = self.swim.handle_timer(Timer::RemoveDown(namesake), &mut self.output);
            self.conclude(done, now);
        }
        self.repeat_suspicion(member);
        let done = self.swim.announce(MemberIdentity::at_start(member, incarnation), &mut self.output);
        self.conclude(done, now);
    }

    /// Takes a datagram in. One that cannot be read is dropped.
    pub fn receive(&mut self, datagram: &[u8], now: Moment) {
        if self.swim.iter_membership_state().len() < MEMBERS_MAX {
            let readdressed = self.readdressed(datagram);
            let done = self.swim.handle_data(readdressed.as_deref().unwrap_or(datagram), &mut self.output);
            self.conclude(done, now);
        }
    }

    /// Does what is due. Datagrams that wait come first, or this member's own pause is taken for the others' silence.
    pub fn advance(&mut self, now: Moment) {
        while let Some(due) = self.timers.first_entry().filter(|first| *first.key() <= now) {
            for timer in due.remove() {
                if !self.was_refuted(&timer) {
                    let done = self.swim.handle_timer(timer, &mut self.output);
                    self.conclude(done, now);
                }
            }
        }
    }

    /// Tells some others that this member ends. Nothing is to be received or done after it.
    pub fn leave(&mut self, now: Moment) {
        let done = self.swim.leave_cluster(&mut self.output);
        self.conclude(done, now);
    }

    /// When [`FailureDetector::advance`] has something to do.
    pub fn next_due(&self) -> Option<Moment> {
        self.timers.keys().next().copied()
    }

    /// What is to be sent, and to whom. It may get lost, come twice, or late.
    pub fn next_datagram(&mut self) -> Option<(NodeId, Bytes)> {
        self.output.to_send().map(|(to, datagram)| (to.id, datagram))
    }

    /// Of all other members that it has heard of.
    pub fn verdicts(&self) -> impl Iterator<Item = (&NodeId, ProbeVerdict)> {
        let others = self.swim.iter_membership_state().filter(|member| member.id().id != self.swim.identity().id);
        others.map(|member| {
            let verdict = match member.state() {
                State::Alive => ProbeVerdict::Alive,
                State::Suspect => ProbeVerdict::Suspect,
                State::Down => ProbeVerdict::Down,
            };
            (&member.id().id, verdict)
        })
    }

    /// Tells a member that it is suspected here, if so. Only it can refute that, and gossip is passed on so many times
    /// only: what was said behind its back during a split would stay for ever.
    fn repeat_suspicion(&mut self, member: &NodeId) -> Option<()> {
        let suspect =
            self.swim.iter_members().find(|known| known.id().id == *member && known.state() == State::Suspect)?;
        let (src, dst) = (self.swim.identity().clone(), suspect.id().clone());
        // As foca lays it out: the header, the number of updates, the updates.
        let (header, mut datagram) = (Header { src, src_incarnation: 0, dst, message: Message::Gossip }, Vec::new());
        PostcardCodec.encode_header(&header, &mut datagram).ok()?;
        datagram.extend(1_u16.to_be_bytes());
        PostcardCodec.encode_member(suspect, &mut datagram).ok()?;
        self.output.send_to(header.dst, &datagram);
        Some(())
    }

    /// A datagram for an earlier life of this member, as one for this life. foca would drop it, and two members that come
    /// back at the same time would never hear each other again: `findings/foca-simultaneous-renewal.sh`.
    fn readdressed(&self, mut datagram: &[u8]) -> Option<Vec<u8>> {
        let header: Header<MemberIdentity> = PostcardCodec.decode_header(&mut datagram).ok()?;
        let me = Some(self.swim.identity()).filter(|me| me.id == header.dst.id && me.win_addr_conflict(&header.dst))?;
        // That the earlier one is down is no news; who says so is.
        let message = if header.message == Message::TurnUndead { Message::Gossip } else { header.message };
        let mut readdressed = Vec::new();
        PostcardCodec.encode_header(&Header { dst: me.clone(), message, ..header }, &mut readdressed).ok()?;
        readdressed.extend_from_slice(datagram);
        Some(readdressed)
    }

    /// foca would tell a member that it is down although it has refuted in time:
    /// `findings/foca-down-after-refutation.sh`.
    fn was_refuted(&self, timer: &Timer<MemberIdentity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        self.swim.iter_members().any(|member| member.id() == member_id && member.incarnation() > *incarnation)
    }

    fn conclude(&mut self, done: Result<(), foca::Error>, now: Moment) {
        // In a new life foca probes nobody until it is given news, which may be none.
        let woken = self.swim.apply_many(std::iter::empty(), false, &mut self.output);
        if let Err(error) = done.and(woken) {
            tracing::debug!(%error, "a step of the failure detector was left out");
        }
        while let Some((after, timer)) = self.output.to_schedule() {
            self.timers.entry(now + after).or_default().push(timer);
        }
        // They do not tell of suspicions; the list of members does.
        while self.output.to_notify().is_some() {}
    }
}
