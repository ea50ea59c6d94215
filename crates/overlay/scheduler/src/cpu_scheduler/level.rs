//! One level of the scheduling hierarchy, implementing start-time fair queueing.
//!
//! Each member has a weight and a *virtual time*, which is the service it has received divided by its weight. The ready
//! member with the lowest virtual time is served next.
//!
//! The level's own virtual time is the start time of the most recently served member. A member that returns from idling
//! starts at that time, so it earns no credit while idle. A member that was served beyond that time keeps its *debt*.
//!
//! While two members are backlogged, their weighted service differs by at most one job of each, times the number of
//! servers. This holds because only the member that is behind is served, so it can get ahead by at most the jobs just
//! dispatched.
//!
//! A level may grant a small *credit*. A returning member then starts up to that far behind the level's time, but never
//! before its own previous time. It can thus reclaim service that it recently left unused, which speeds up the bursts
//! of a light user. Over any interval, it receives at most its share plus the credit. Do not grant credit on a level
//! where clients can create members freely.
//!
//! Memory is bounded. Idle members without debt are removed immediately. At most [`DEBTORS_MAX`] idle members with debt
//! are retained, and the smallest debts are dropped first. When all members are idle, all debts are cleared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of idle members whose debt is retained.
pub const DEBTORS_MAX: usize = 1024;

/// Service divided by weight. One unit is a picosecond of CPU time at weight 1, or a nanosecond at the maximum weight
/// of 1000. 128 bits cannot overflow in practice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VirtualTime(u128);

impl VirtualTime {
    /// Advances the time by `cost` of service to a member of this weight.
    pub fn add_service(self, cost: Duration, weight: u32) -> VirtualTime {
        VirtualTime(self.0.saturating_add(virtual_cost(cost, weight)))
    }

    /// Moves the time back by `cost` of service to a member of this weight.
    pub fn subtract_service(self, cost: Duration, weight: u32) -> VirtualTime {
        VirtualTime(self.0.saturating_sub(virtual_cost(cost, weight)))
    }

    /// Returns how far this time is ahead of `other`, as service at weight 1.
    pub fn ahead_of(self, other: VirtualTime) -> Duration {
        Duration::from_nanos(u64::try_from(self.0.saturating_sub(other.0) / 1000).unwrap_or(u64::MAX))
    }
}

fn virtual_cost(cost: Duration, weight: u32) -> u128 {
    cost.as_nanos() * 1000 / u128::from(weight.max(1))
}

struct Member<C> {
    time: VirtualTime,
    weight: u32,
    /// The number of queued or running jobs. The member is idle at 0.
    jobs: usize,
    is_ready: bool,
    value: C,
}

/// A set of members that share service by weight. Each member stores a value of type `C` for the caller.
pub struct Level<K, C = ()> {
    members: BTreeMap<K, Member<C>>,
    /// The members with queued work, in scheduling order.
    ready: BTreeSet<(VirtualTime, K)>,
    /// The idle members with debt, smallest debt first.
    debtors: BTreeSet<(VirtualTime, K)>,
    virtual_now: VirtualTime,
    credit: Duration,
    active_members: usize,
}

impl<K, C> Default for Level<K, C> {
    fn default() -> Level<K, C> {
        Level::with_credit(Duration::ZERO)
    }
}

impl<K, C> Level<K, C> {
    /// Creates a level that grants `credit`, expressed as service at weight 1.
    pub fn with_credit(credit: Duration) -> Level<K, C> {
        let members = BTreeMap::new();
        let ready = BTreeSet::new();
        let debtors = BTreeSet::new();
        Level { members, ready, debtors, virtual_now: VirtualTime::default(), credit, active_members: 0 }
    }
}

impl<K: Ord + Clone, C: Default> Level<K, C> {
    /// Registers one job of a member, updates the member's weight, and returns its stored value.
    pub fn join(&mut self, key: &K, weight: u32) -> &mut C {
        let start = self.start_time();
        let member = self.members.entry(key.clone()).or_insert_with(|| Member {
            time: start,
            weight,
            jobs: 0,
            is_ready: false,
            value: C::default(),
        });
        if member.jobs == 0 {
            self.debtors.remove(&(member.time, key.clone()));
            member.time = member.time.max(start);
            self.active_members += 1;
        }
        member.jobs += 1;
        member.weight = weight;
        &mut member.value
    }

    /// Unregisters one job that has finished or was cancelled.
    pub fn leave(&mut self, key: &K) {
        let member = self.members.get_mut(key).expect("a member must join before it leaves");
        member.jobs -= 1;
        if member.jobs > 0 {
            return;
        }
        self.active_members -= 1;
        let time = member.time;
        if self.active_members > 0 {
            self.debtors.insert((time, key.clone()));
            self.prune_debtors();
            return;
        }
        // All members are idle, so debts no longer matter.
        self.virtual_now =
            self.members.values().map(|member| member.time).max().unwrap_or(self.virtual_now).max(self.virtual_now);
        self.members.clear();
        self.debtors.clear();
    }

    /// Sets whether the member has queued work.
    pub fn set_ready(&mut self, key: &K, is_ready: bool) {
        let member = self.members.get_mut(key).expect("a member must join before it becomes ready");
        if is_ready && !member.is_ready {
            self.ready.insert((member.time, key.clone()));
        } else if !is_ready && member.is_ready {
            self.ready.remove(&(member.time, key.clone()));
        }
        member.is_ready = is_ready;
    }

    /// Returns the ready member with the lowest virtual time.
    pub fn first(&self) -> Option<&K> {
        self.ready.first().map(|(_, key)| key)
    }

    /// Starts serving a member, which advances the level's virtual time to the member's.
    pub fn begin_service(&mut self, key: &K) {
        self.virtual_now = self.virtual_now.max(self.time(key));
        self.prune_debtors();
    }

    /// Advances the member's time so that it trails the level's time by at most `lag`, expressed as service at weight
    /// 1.
    pub fn limit_lag(&mut self, key: &K, lag: Duration) {
        let earliest = self.virtual_now.subtract_service(lag, 1);
        self.set_time(key, |time, _| time.max(earliest));
    }

    /// Charges a member for `cost` of service. An idle member is charged too, provided that another member is active.
    pub fn charge(&mut self, key: &K, cost: Duration, weight: u32) {
        if !self.members.contains_key(key) {
            if self.active_members == 0 || cost.is_zero() {
                return;
            }
            let member = Member { time: self.start_time(), weight, jobs: 0, is_ready: false, value: C::default() };
            self.members.insert(key.clone(), member);
        }
        self.set_time(key, |time, weight| time.add_service(cost, weight));
    }

    /// Refunds an overcharge to an active member. Its time returns to the value it would have had without that charge,
    /// so a refund never creates credit.
    pub fn refund(&mut self, key: &K, cost: Duration) {
        if self.members.contains_key(key) {
            self.set_time(key, |time, weight| time.subtract_service(cost, weight));
        }
    }

    /// Returns the member's virtual time or, if it is idle, the time at which it would start.
    pub fn time(&self, key: &K) -> VirtualTime {
        match self.members.get(key) {
            Some(member) if member.jobs > 0 => member.time,
            Some(member) => member.time.max(self.start_time()),
            None => self.start_time(),
        }
    }

    /// Returns how far a member trails the level's time, as service at weight 1.
    pub fn lag(&self, key: &K) -> Duration {
        self.virtual_now.ahead_of(self.time(key))
    }

    /// Returns the value stored for a member.
    pub fn get(&self, key: &K) -> Option<&C> {
        self.members.get(key).map(|member| &member.value)
    }

    /// Returns the value stored for a member, mutably.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut C> {
        self.members.get_mut(key).map(|member| &mut member.value)
    }

    /// Returns the number of tracked members, including idle debtors.
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Returns the start time of a member without debt.
    fn start_time(&self) -> VirtualTime {
        self.virtual_now.subtract_service(self.credit, 1)
    }

    fn set_time(&mut self, key: &K, update: impl FnOnce(VirtualTime, u32) -> VirtualTime) {
        let Some(member) = self.members.get_mut(key) else { return };
        let old_time = member.time;
        member.time = update(old_time, member.weight);
        let new_time = member.time;
        if member.is_ready {
            self.ready.remove(&(old_time, key.clone()));
            self.ready.insert((new_time, key.clone()));
        }
        if member.jobs == 0 {
            self.debtors.remove(&(old_time, key.clone()));
            self.debtors.insert((new_time, key.clone()));
            self.prune_debtors();
        }
    }

    /// Removes idle members whose debt has been paid off, and the smallest debtors beyond [`DEBTORS_MAX`].
    fn prune_debtors(&mut self) {
        let start = self.start_time();
        while let Some((time, key)) = self.debtors.first()
            && (*time <= start || self.debtors.len() > DEBTORS_MAX)
        {
            self.members.remove(key);
            self.debtors.pop_first();
        }
    }
}
