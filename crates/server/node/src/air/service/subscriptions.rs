//! Runs the subscriptions to MQTT brokers while this node leads. [`overlay_frontend::air::mqtt`] has the protocol.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use overlay_cluster::devices::Subscription;
use overlay_cluster::held::Held;
use overlay_frontend::air::mqtt::{Intake, subscriber};
use overlay_membership::Membership;
use overlay_runtime::periodic;
use overlay_runtime::problems::ProblemKind;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

/// The interval at which a node looks for changed subscriptions, and checks whether it leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time without a connection that makes a problem. It is longer than the restart of a broker.
const DISCONNECTED_MAX: Duration = Duration::from_secs(60);

/// Runs a task for each subscription whenever this node leads, until it stops.
pub async fn run(membership: Arc<Membership>, intake: Intake) -> Infallible {
    let mut tasks = JoinSet::new();
    // A name keeps its task until the old session has ended, which could otherwise end its successor's.
    let mut running: BTreeMap<String, AbortHandle> = BTreeMap::new();
    let mut checks = periodic(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());
        let is_unused = membership.catalog().current().objects::<Subscription>().is_empty();
        if is_unused || !may_subscribe(&membership) || !membership.is_synchronized() {
            continue;
        }
        let catalog = membership.catalog().current();
        let held = Held::of(&catalog);
        for subscription in catalog.objects::<Subscription>() {
            // A restored copy would take the session, and with it the messages, from the original.
            if held.contains(&subscription.name, &subscription.url) {
                continue;
            }
            let entry = running.entry(subscription.name.clone());
            entry.or_insert_with(|| tasks.spawn(run_one(Arc::clone(&membership), intake.clone(), subscription)));
        }
    }
}

/// Excludes the Leader of a minority, which would take the session from the other side and could not store its messages.
fn may_subscribe(membership: &Membership) -> bool {
    membership.is_leader() && membership.check_majority().is_ok()
}

/// Subscribes until this node no longer may, or the subscription is removed or changed.
async fn run_one(membership: Arc<Membership>, intake: Intake, subscription: Subscription) {
    let exists =
        || membership.catalog().current().object::<Subscription>(&subscription.name).as_ref() == Some(&subscription);
    let problems = membership.state_dir().disk().problems();
    let name = &subscription.token_name;
    let is_connected = AtomicBool::new(false);
    let until_unwanted = async {
        let mut connected_at = Instant::now();
        while may_subscribe(&membership) && exists() {
            if is_connected.load(Ordering::Relaxed) {
                connected_at = Instant::now();
                problems.clear(ProblemKind::Broker, name);
            } else if connected_at.elapsed() >= DISCONNECTED_MAX && !subscription.is_public_only {
                let message = format!("The device {name} is not connected to its broker. Alerts may miss smoke.");
                problems.raise(ProblemKind::Broker, name, message, "See the error in `overlay device list`.");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = until_unwanted => {}
        never = subscriber::subscribe(&intake, &subscription, &is_connected) => match never {},
    }
    problems.clear(ProblemKind::Broker, name);
    if !exists()
        && let Err(error) = subscriber::end_session(&intake, &subscription).await
    {
        tracing::warn!(device = subscription.token_name, %error, "cannot end the session of a removed subscription");
    }
}
