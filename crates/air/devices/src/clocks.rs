//! Compares the clocks of devices with that of the node, and decides which is wrong.
//!
//! A node's clock goes wrong when it starts or is set. A device's clock that agreed with it until then is a *reference*.
//! The node is wrong if more references contradict it, by one offset, than devices agree with it. Otherwise the device is.
//! `docs/design/unattended.md` gives the reasons. Times are in Unix nanoseconds, and a positive offset is ahead of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lead::{JITTER_NS, Lead, LeadTracker, MINUTE_NS, STEADY_TIME, TOLERANCE_NS};

/// The time that a machine gets to reach a time server. Weak evidence against its clock counts only for this long.
pub const SETTLING_TIME: Duration = Duration::from_secs(3600);
/// The time after its last message for which a clock counts.
const EVIDENCE_TIME: Duration = Duration::from_secs(24 * 3600);
/// The longest outage for which one reference suffices: a year.
const LONE_LEAD_MAX_NS: i64 = 366 * 24 * 60 * MINUTE_NS as i64;
/// The maximum numbers of remembered clocks. Another is corrected if it is ahead, but is not reported.
pub const CLOCKS_MAX: usize = 2048;
pub const CLOCKS_PER_DEVICE_MAX: usize = 256;

/// The clocks that one node has seen.
pub struct Clocks {
    /// By device, then by site.
    clocks: BTreeMap<String, BTreeMap<String, Clock>>,
    now: Now,
    /// The uptime at which the node's clock was last set.
    set_at: Duration,
    trusted_ns: Option<i64>,
    /// Whether the node has started before `trusted_ns`, and its clock has not been set since.
    started_early: bool,
    has_agreement: bool,
    error: Option<NodeError>,
}

/// A reading of the node's two clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    pub unix_ns: i64,
    pub uptime: Duration,
}

/// The part of [`Clocks`] that must survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredClocks {
    /// The device and the site of each clock that was right.
    right: BTreeSet<(String, String)>,
    /// The device, the site and the lead of each fast clock.
    #[serde(default)]
    fast: Vec<(String, String, Lead)>,
    /// The start of the last hour in which the node's clock was trusted.
    trusted_ns: Option<i64>,
}

/// The evidence that the node's clock is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeError {
    /// The right time minus the node's.
    pub offset_ns: i64,
    /// The number of devices that show it. If 0, the clock has gone back by at least the offset.
    pub devices: usize,
}

/// The times of the readings of one site in one message.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The newest time that the device states.
    pub stated_ns: Option<i64>,
    pub arrival_ns: i64,
    pub delivery: Delivery,
}

/// The relation between the arrival of readings and their age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The device sends each reading when it takes it.
    Immediate,
    /// The sender may relay readings with a constant delay, so old times are never changed.
    Buffered,
    /// A broker has kept the message for an unknown time.
    Replayed,
}

/// The change to the times of a [`Sample`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Correction {
    None,
    /// The device's clock is wrong by this offset, if the newest reading was taken just now.
    Device(i64),
    /// The device's clock is fast, also in readings that are not ahead of their arrival.
    Fast(Lead),
    /// The readings have the time of their arrival, to which this offset must be added.
    Node(i64),
}

#[derive(Default)]
struct Clock {
    was_right: bool,
    is_reference: bool,
    state: State,
    run: Option<Run>,
    tracker: LeadTracker,
    /// Whether the lead was measured since the node's clock was last set.
    is_lead_new: bool,
    last_stated_ns: Option<i64>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum State {
    #[default]
    Unknown,
    Agrees,
    Differs {
        offset_ns: i64,
        since: Duration,
    },
}

/// Consecutive messages with about the same offset, and the uptimes of the first and the last.
#[derive(Clone, Copy)]
struct Run {
    offset_ns: i64,
    first: Duration,
    last: Duration,
}

/// Returns whether two times, or two offsets, differ by at most ten minutes.
pub fn agree(a_ns: i64, b_ns: i64) -> bool {
    a_ns.abs_diff(b_ns) <= TOLERANCE_NS
}

fn is_ahead(a_ns: i64, b_ns: i64) -> bool {
    a_ns > b_ns && !agree(a_ns, b_ns)
}

impl Correction {
    /// Extends a lead that the newest time of a message has revealed to the message's other times.
    pub fn extended_to(self, times_ns: impl Iterator<Item = i64>) -> Correction {
        match self {
            Correction::Device(offset_ns) if offset_ns > 0 => {
                Correction::Fast(Lead::within(offset_ns, times_ns.collect()))
            }
            _ => self,
        }
    }

    /// Returns the time at which a reading is stored.
    pub fn apply(self, time_ns: i64, arrival_ns: i64) -> i64 {
        match self {
            Correction::Device(offset_ns) => time_ns.saturating_sub(offset_ns),
            Correction::Fast(lead) if time_ns >= lead.from_ns || is_ahead(time_ns, arrival_ns) => {
                time_ns.saturating_sub(lead.offset_ns)
            }
            Correction::Node(offset_ns) => time_ns.saturating_add(offset_ns),
            Correction::None | Correction::Fast(_) => time_ns,
        }
    }
}

impl Clocks {
    /// Continues after a start of the node.
    pub fn new(stored: StoredClocks, now: Now) -> Clocks {
        let mut clocks = Clocks {
            clocks: BTreeMap::new(),
            now,
            set_at: now.uptime,
            trusted_ns: stored.trusted_ns,
            started_early: stored.trusted_ns.is_some_and(|trusted_ns| is_ahead(trusted_ns, now.unix_ns)),
            has_agreement: false,
            error: None,
        };
        for (device, site) in stored.right {
            clocks.clocks.entry(device).or_default().insert(site, Clock::new(true));
        }
        for (device, site, lead) in stored.fast {
            clocks.clocks.entry(device).or_default().entry(site).or_default().tracker.lead = Some(lead);
        }
        clocks.judge();
        clocks
    }

    /// Returns the state to store.
    pub fn stored(&self) -> StoredClocks {
        let right = self.iter().filter(|(_, _, clock)| clock.was_right);
        let mut fast = Vec::new();
        // A lead over an unconfirmed clock may be the node's error, which the next start need not have.
        for (device, site, clock) in self.iter().filter(|(_, _, clock)| !clock.is_lead_new || self.is_confirmed()) {
            fast.extend(clock.tracker.lead.map(|lead| (device.to_owned(), site.to_owned(), lead)));
        }
        StoredClocks {
            fast,
            right: right.map(|(device, site, _)| (device.to_owned(), site.to_owned())).collect(),
            trusted_ns: self.trusted_ns.map(|time_ns| time_ns - time_ns % (60 * MINUTE_NS as i64)),
        }
    }

    /// Takes the present time, to which all other methods refer.
    pub fn advance(&mut self, now: Now) {
        let elapsed = now.uptime.saturating_sub(self.now.uptime);
        let was_set = !agree(self.now.unix_ns.saturating_add(elapsed.as_nanos() as i64), now.unix_ns);
        self.now = now;
        if was_set {
            self.set_at = now.uptime;
            self.started_early = false;
            for clock in self.clocks.values_mut().flat_map(BTreeMap::values_mut) {
                // A lead that was measured against the replaced time is void. One from before the start still holds.
                let tracker = if clock.is_lead_new { LeadTracker::default() } else { clock.tracker };
                *clock = Clock { tracker, ..Clock::new(clock.was_right) };
            }
        }
        if was_set || self.error.is_some() {
            self.judge();
        }
    }

    /// Learns from a message, and returns the correction of its times.
    pub fn observe(&mut self, device: &str, site: &str, sample: Sample) -> Correction {
        let correction = match (sample.stated_ns, self.error) {
            (Some(stated_ns), _) => match self.known_lead(device, site, stated_ns, sample) {
                Some(lead) => Correction::Fast(lead),
                None => self.compare(device, site, stated_ns, sample),
            },
            // One device must not move the readings of others.
            (None, Some(NodeError { offset_ns, devices: 2.. })) => Correction::Node(offset_ns - offset_ns % 1000),
            (None, _) => Correction::None,
        };
        if self.is_confirmed() {
            self.trusted_ns = Some(self.now.unix_ns);
        }
        correction
    }

    /// Returns the error of the node's clock, if it is wrong.
    pub fn node_error(&self) -> Option<NodeError> {
        self.error
    }

    /// Returns the last time at which the node's clock was trusted.
    pub fn trusted_ns(&self) -> Option<i64> {
        self.trusted_ns
    }

    /// Returns whether data may be deleted by the node's clock. A node without devices has no evidence to wait for.
    pub fn is_trusted(&self) -> bool {
        self.trusted_ns.is_none() || self.is_confirmed()
    }

    /// Returns the present Unix time in milliseconds if two devices agree with it. One may be a program on this machine.
    pub fn corroborated_ms(&self) -> Option<u64> {
        let agreeing = self.clocks.values().filter(|sites| sites.values().any(|clock| clock.state == State::Agrees));
        if self.error.is_some() || agreeing.count() < 2 {
            return None;
        }
        u64::try_from(self.now.unix_ns / 1_000_000).ok()
    }

    /// Returns whether the node has run for [`SETTLING_TIME`] since its clock was set.
    pub fn is_settled(&self) -> bool {
        self.now.uptime.saturating_sub(self.set_at) >= SETTLING_TIME
    }

    /// Returns the device, the site and the offset of each wrong clock.
    pub fn wrong_clocks(&self) -> Vec<(&str, &str, i64)> {
        let mut wrong = Vec::new();
        for (device, site, clock) in self.iter() {
            if let State::Differs { offset_ns, .. } = clock.state
                && !self.is_node_to_blame(offset_ns)
            {
                wrong.push((device, site, offset_ns));
            }
        }
        wrong
    }

    /// Forgets the devices for which `exists` returns false, and the offsets of silent ones.
    pub fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.clocks.retain(|device, _| exists(device));
        let uptime = self.now.uptime;
        // Sites that are gone must not keep new ones out for good.
        for sites in self.clocks.values_mut().filter(|sites| sites.len() >= CLOCKS_PER_DEVICE_MAX) {
            sites.retain(|_, clock| uptime < clock.run.map_or(self.set_at, |run| run.last) + EVIDENCE_TIME);
        }
        for clock in self.clocks.values_mut().flat_map(BTreeMap::values_mut) {
            if clock.run.is_some_and(|run| uptime.saturating_sub(run.last) >= EVIDENCE_TIME) {
                clock.state = State::Unknown;
            }
        }
        self.judge();
    }

    /// Returns the lead that earlier messages have shown, if it applies to this one.
    fn known_lead(&mut self, device: &str, site: &str, stated_ns: i64, sample: Sample) -> Option<Lead> {
        let offset_ns = stated_ns.saturating_sub(sample.arrival_ns);
        let clock = self.clocks.get_mut(device)?.get_mut(site)?;
        let lead = match sample.delivery {
            // The clock has stopped, so its lead would give all readings the same time.
            Delivery::Immediate if clock.last_stated_ns == Some(stated_ns) && is_ahead(offset_ns, 0) => return None,
            Delivery::Immediate | Delivery::Buffered => clock.tracker.follow(stated_ns, offset_ns)?,
            Delivery::Replayed => clock.tracker.lead?,
        };
        if self.error.is_some() || !lead.explains(stated_ns, offset_ns) {
            return None;
        }
        clock.last_stated_ns = Some(stated_ns);
        clock.was_right = false;
        clock.record(lead.offset_ns, self.now.uptime);
        Some(lead)
    }

    fn compare(&mut self, device: &str, site: &str, stated_ns: i64, sample: Sample) -> Correction {
        let now = self.now;
        let offset_ns = stated_ns.saturating_sub(sample.arrival_ns);
        let mut differs = is_ahead(offset_ns, 0);
        // A backlog passes through every offset up to the true one. The node's clock may also have been set meanwhile.
        let is_evidence = (differs || sample.delivery != Delivery::Replayed) && agree(sample.arrival_ns, now.unix_ns);
        if is_evidence && let Some(clock) = self.clock_mut(device, site) {
            let before = clock.state;
            clock.record(offset_ns, now.uptime);
            let state = clock.state;
            if state != before {
                self.judge();
            }
            differs = matches!(state, State::Differs { .. });
            let is_right = if differs { self.is_node_to_blame(offset_ns) } else { self.error.is_none() };
            let shows_lead = is_ahead(offset_ns, 0) && self.error.is_none() && sample.delivery != Delivery::Replayed;
            if state != State::Unknown
                && let Some(clock) = self.clock_mut(device, site)
            {
                clock.was_right = is_right;
                clock.last_stated_ns = Some(stated_ns);
                if shows_lead {
                    clock.tracker.raise(stated_ns, offset_ns);
                    clock.is_lead_new = true;
                }
            }
        }
        let is_late = match sample.delivery {
            Delivery::Immediate => false,
            Delivery::Buffered | Delivery::Replayed => offset_ns < self.error.map_or(0, |error| error.offset_ns.max(0)),
        };
        if differs && !is_late && !self.is_node_to_blame(offset_ns) {
            return Correction::Device(offset_ns);
        }
        Correction::None
    }

    fn is_confirmed(&self) -> bool {
        self.error.is_none() && (self.has_agreement || self.is_settled())
    }

    fn is_node_to_blame(&self, offset_ns: i64) -> bool {
        match self.error {
            Some(error) if error.devices == 0 => offset_ns >= error.offset_ns,
            Some(error) => agree(error.offset_ns, offset_ns),
            None => false,
        }
    }

    /// Decides whether the node's clock is wrong. A gateway has one vote, however many sites it names.
    fn judge(&mut self) {
        let mut agreeing = 0;
        let mut dissent = Vec::new();
        for sites in self.clocks.values() {
            agreeing += usize::from(sites.values().any(|clock| clock.state == State::Agrees));
            dissent.extend(sites.values().filter_map(Clock::dissent).max());
        }
        self.has_agreement = agreeing > 0;
        self.error = None;
        if self.started_early
            && !self.is_confirmed()
            && let Some(trusted_ns) = self.trusted_ns
            && is_ahead(trusted_ns, self.now.unix_ns)
        {
            self.error = Some(NodeError { offset_ns: trusted_ns - self.now.unix_ns, devices: 0 });
        }
        dissent.sort_unstable();
        let Some(&(offset_ns, since)) = dissent.get(dissent.len() / 2) else { return };
        let devices = dissent.iter().filter(|(other_ns, _)| agree(*other_ns, offset_ns)).count();
        let one_suffices = offset_ns <= LONE_LEAD_MAX_NS && self.now.uptime.saturating_sub(since) < SETTLING_TIME;
        if devices > agreeing && (devices > 1 || one_suffices) {
            self.error = Some(NodeError { offset_ns, devices });
        }
    }

    /// Returns a clock, unless it is new and there is no room for it.
    fn clock_mut(&mut self, device: &str, site: &str) -> Option<&mut Clock> {
        let sites = self.clocks.get(device);
        if !sites.is_some_and(|sites| sites.contains_key(site)) {
            if sites.map_or(0, BTreeMap::len) >= CLOCKS_PER_DEVICE_MAX
                || self.clocks.values().map(BTreeMap::len).sum::<usize>() >= CLOCKS_MAX
                || site.len() > crate::convert::SITE_BYTES_MAX
            {
                return None;
            }
            self.clocks.entry(device.to_owned()).or_default().insert(site.to_owned(), Clock::default());
        }
        self.clocks.get_mut(device)?.get_mut(site)
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &str, &Clock)> {
        let devices = self.clocks.iter();
        devices.flat_map(|(device, sites)| sites.iter().map(move |(site, it)| (device.as_str(), site.as_str(), it)))
    }
}

impl Clock {
    fn new(was_right: bool) -> Clock {
        Clock { was_right, is_reference: was_right, ..Clock::default() }
    }

    /// Returns the offset of a reference that contradicts the node, and the uptime since which it does.
    fn dissent(&self) -> Option<(i64, Duration)> {
        let State::Differs { offset_ns, since } = self.state else { return None };
        self.is_reference.then_some((offset_ns, since))
    }

    fn record(&mut self, offset_ns: i64, uptime: Duration) {
        let (jitter_ns, since) = match self.state {
            State::Differs { since, .. } => (TOLERANCE_NS, since),
            State::Unknown | State::Agrees => (JITTER_NS, uptime),
        };
        let mut run = Run { offset_ns, first: uptime, last: uptime };
        if let Some(earlier) = self.run {
            // A mean that is dated by its start is always one interval old.
            let is_frequent = uptime.saturating_sub(earlier.last) < Duration::from_nanos(offset_ns.unsigned_abs() / 2);
            if earlier.offset_ns.abs_diff(offset_ns) <= jitter_ns && (is_frequent || agree(offset_ns, 0)) {
                run = Run { last: uptime, ..earlier };
            }
        }
        self.run = Some(run);
        let is_steady = uptime.saturating_sub(run.first) >= STEADY_TIME;
        if agree(offset_ns, 0) {
            self.state = State::Agrees;
            self.is_reference &= !is_steady;
        } else if offset_ns > 0 || is_steady {
            self.state = State::Differs { offset_ns, since };
        } else if self.state != State::Agrees {
            self.state = State::Unknown;
        }
    }
}
