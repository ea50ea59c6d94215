//! The simulated hosts from which a test makes one call after another.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use turmoil::Sim;

/// The number of hosts, which take turns. Turmoil cannot remove a host, and visits every pair of hosts on each tick.
const HOST_COUNT: u64 = 12;
/// The simulated time after which a call fails the test.
const CALL_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub struct ClientHosts {
    /// The call that the next host to start takes.
    pending: Rc<RefCell<Option<LocalBoxFuture<'static, ()>>>>,
    calls: u64,
}

impl ClientHosts {
    /// Returns the number of calls so far.
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Runs the simulation until `call` and all of the simulation's clients have finished.
    pub fn run<T: 'static>(&mut self, sim: &mut Sim<'static>, call: impl Future<Output = T> + 'static) -> T {
        let (sender, receiver) = std::sync::mpsc::channel();
        let task: LocalBoxFuture<'static, ()> = Box::pin(async move { sender.send(call.await).unwrap() });
        *self.pending.borrow_mut() = Some(task);
        let host = format!("client{}", self.calls % HOST_COUNT + 1);
        if self.calls < HOST_COUNT {
            let pending = Rc::clone(&self.pending);
            sim.host(host.as_str(), move || {
                let task = pending.take().expect("a host starts only for a call");
                async move {
                    task.await;
                    Ok(())
                }
            });
        } else {
            sim.bounce(host.as_str());
        }
        self.calls += 1;
        let deadline = sim.elapsed() + CALL_TIMEOUT;
        while !sim.step().unwrap() || sim.is_host_running(host.as_str()) {
            assert!(sim.elapsed() < deadline, "call {} did not finish", self.calls);
        }
        receiver.try_recv().expect("the call has finished")
    }
}
