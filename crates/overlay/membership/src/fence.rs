//! Recognises the writes that their senders may have abandoned and repeated, and that must not take effect any more.
//!
//! - Small writes are [`Attempt`]s, which end with the term of their sender.
//! - Other writes end when another Leader has committed a change since they arrived.
//!
//! Both checks are conclusive only after this node has confirmed that it leads, because it may not have caught up before.

use overlay_cluster::consensus::Attempt;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;

use super::Membership;

/// This node's role at the start of an attempt.
pub struct AttemptStart {
    pub attempt: Attempt,
    pub is_leader: bool,
    /// The number of times that the process has been paused.
    pub pauses: u64,
}

impl Membership {
    /// Begins an attempt to write through the Leader.
    pub fn begin_attempt(&self) -> AttemptStart {
        // The role changes under the lock, so the term belongs to it.
        let state = self.lock();
        AttemptStart {
            attempt: Attempt { sender: self.me.clone(), term: state.sync.term() },
            is_leader: self.is_leader(),
            pauses: state.sync.pauses((self.clock)()),
        }
    }

    /// Keeps an attempt that was forwarded from being executed later. The other attempts of its term are rejected too,
    /// and must be repeated.
    pub fn abandon_attempt(&self, attempt: &Attempt) {
        self.lock().sync.end_term(attempt.term);
        self.announce_self();
    }

    /// Checks that the sender of an attempt still waits for it.
    ///
    /// # Errors
    /// `NOT_SYNCHRONIZED`.
    pub fn check_attempt(&self, attempt: &Attempt) -> Result<(), Failure> {
        let Attempt { sender, term } = attempt;
        let state = self.lock();
        let is_current = if *sender == self.me {
            state.sync.term() == *term && !state.sync.was_paused((self.clock)())
        } else {
            let announcement = state.announcements.get(sender).filter(|_| state.announcements.is_reachable(sender));
            attempt.is_current(state.consensus.ledger().promised, announcement.map(|peer| &peer.sync))
        };
        if is_current {
            return Ok(());
        }
        let message = format!("{sender} has paused or lost contact since it received the write; repeat it");
        Err(Failure::new(Reason::NotSynchronized, message).with_node(&self.me))
    }

    /// Checks that no other Leader has committed a change since a request arrived. Its client may otherwise have
    /// repeated it there.
    ///
    /// # Errors
    /// `NOT_SYNCHRONIZED`.
    pub fn check_led_since(&self, arrived_at: Moment) -> Result<(), Failure> {
        if !self.lock().sync.has_foreign_commit_since(arrived_at) {
            return Ok(());
        }
        let message = format!("another node has led since {} received the write; repeat it", self.me);
        Err(Failure::new(Reason::NotSynchronized, message).with_node(&self.me))
    }
}
