//! Wakes the tasks that wait for a change, in the order in which they subscribed.
//!
//! A shared watch channel wakes its receivers in random order, which a simulation could not repeat.

use parking_lot::Mutex;
use tokio::sync::watch;

/// One channel for each subscriber. Dropping the signal closes them.
#[derive(Debug, Default)]
pub struct ChangeSignal(Mutex<Vec<watch::Sender<()>>>);

impl ChangeSignal {
    /// Returns a receiver of all later notifications.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        let (sender, receiver) = watch::channel(());
        let mut senders = self.0.lock();
        senders.retain(|sender| !sender.is_closed());
        senders.push(sender);
        receiver
    }

    /// Notifies every subscriber.
    pub fn notify(&self) {
        self.0.lock().retain(|sender| sender.send(()).is_ok());
    }
}
