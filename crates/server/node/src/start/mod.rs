//! Starts a node: opens its state and ports, assembles its components, and spawns its background tasks.
//!
//! Each module builds one component from those that precede it in this list:
//!
//! - `foundation` opens the state directory, the sockets, the stored data and the membership.
//! - `links` connects the node to its neighbours.
//! - `queries` builds the components that plan and execute queries.
//! - `tables` builds the components that write tables and keep their replicas.
//! - `services` builds the handlers for calls from clients, peers and the console.
//! - `servers` serves them on the node's ports.
//!
//! `standby` waits for a disk on which the node cannot start.

mod foundation;
mod links;
mod queries;
mod servers;
mod services;
mod standby;
mod tables;

use std::sync::Arc;

use futures::FutureExt;
use overlay_config::Config;
use overlay_core::NodeId;
use overlay_runtime::environment::Environment;
use overlay_runtime::threads::thread_budget;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::foundation::Foundation;
use self::links::Links;
use self::services::Services;
use self::tables::Tables;
use crate::air::service::alerts::watch::AlertWatch;
use crate::air::service::public_list::upgrade_pages;
use crate::air::service::verdicts::compare_in_advance;
use crate::members::identity::maintain_identity;
use crate::members::router::watch_router;
use crate::notify::notifier::Notifier;
use crate::replicas::garbage::GarbageCollector;
use crate::write::queues::Queues;
use crate::{Node, NodeError};

/// The background tasks. The node stops when one of them fails.
type Tasks = JoinSet<Result<(), NodeError>>;

impl Node {
    /// Starts the configured node `id`. When this returns, the node is serving, though it may still be waiting for the
    /// Leader's placement.
    pub async fn start(config: Arc<Config>, id: &NodeId, environment: Environment) -> Result<Node, NodeError> {
        let notifier = new_notifier(&config, id, &environment);
        Node::start_with(config, id, environment, notifier).await
    }

    /// Like [`Node::start`], but if the disk is full, read-only or failing, reports that and tries until it works.
    pub async fn start_when_writable(
        config: Arc<Config>,
        id: &NodeId,
        environment: Environment,
    ) -> Result<Node, NodeError> {
        // The running node keeps it, and thus reports the recovery.
        let notifier = new_notifier(&config, id, &environment);
        let mut is_announced = false;
        loop {
            let started = Node::start_with(Arc::clone(&config), id, environment.clone(), Arc::clone(&notifier)).await;
            let Err(error) = started else { return started };
            let Some(fault) = standby::fault_to_await(&error, &config, id) else { return Err(error) };
            if !is_announced {
                standby::announce(&error);
                is_announced = true;
            }
            standby::report_and_pause(fault, &notifier, &config, id).await;
        }
    }

    async fn start_with(
        config: Arc<Config>,
        id: &NodeId,
        environment: Environment,
        notifier: Arc<Notifier>,
    ) -> Result<Node, NodeError> {
        let (shutdown, shutdown_receiver) = watch::channel(None);
        let (close_connections, closing) = watch::channel(false);
        let (foundation, sockets) = Foundation::open(config, id, environment, shutdown, closing).await?;
        let Foundation { config, environment, node, data, uploads, .. } = &foundation;
        let garbage = GarbageCollector::new(Arc::clone(&node.membership), Arc::clone(uploads), data.clone());
        if node.membership.topology().members.len() == 1 {
            node.membership.state_dir().check_not_lost()?;
        }

        let plan_runtime =
            environment.threads.plan_runtime(thread_budget(config)).map_err(|error| startup_error(&error))?;
        let (links, main_port) = Links::new(&foundation, sockets.main);
        let (queues, new_queues) = Queues::new();
        let queues = Arc::new(queues);
        let runner = Arc::new(queries::runner(&foundation, &links, &queues, &plan_runtime)?);
        let tables = Tables::open(&foundation, &links, &runner, queues)?;
        let services = Services::new(&foundation, &links, &runner, &tables, &notifier);

        let mut tasks = Tasks::new();
        let access = servers::access_control(&foundation, &links, main_port.number);
        let limiter = Arc::clone(&main_port.limiter);
        let queries = Arc::clone(&services.endpoints.clients.leader_only);
        let health = servers::serve(&mut tasks, &foundation, main_port, services.endpoints, &access).await?;
        tasks.spawn(services.join_tokens.watch().map(|never| match never {}));
        servers::spawn_tls_tasks(&mut tasks, &foundation);
        links.start_probing(&mut tasks, &foundation, sockets.gossip);
        let http_address = sockets.http.as_ref().map(|port| port.address.clone());
        if let Some(port) = sockets.http {
            servers::serve_http(&mut tasks, &foundation, port, services.http_routes, access)?;
        }
        links.spawn_tasks(&mut tasks, &foundation);
        tasks.spawn(services.departures.resume_handovers().map(|never| match never {}));
        tasks.spawn(services.applicants.expire().map(|never| match never {}));
        tasks.spawn(maintain_identity(Arc::clone(node), links.dialer.clone()).map(Err));
        tasks.spawn(watch_router(Arc::clone(node), links.dialer.clone()).map(|never| match never {}));
        if let Some(faults) = links.faults {
            let config = Arc::clone(config);
            tasks.spawn(async move { match faults.poll_file(config).await {} });
        }
        queries::spawn_tasks(&mut tasks, &runner, limiter);
        tables.spawn_maintenance(&mut tasks);
        tasks.spawn(Arc::clone(&services.alerts).run().map(|never| match never {}));
        let upgrade = upgrade_pages(Arc::clone(&services.jobs.writer), Arc::clone(&services.jobs.queries));
        tasks.spawn(upgrade.map(|never| match never {}));
        tasks.spawn(services.jobs.run().map(|never| match never {}));
        tasks.spawn(compare_in_advance(Arc::clone(&runner), queries, environment.threads).map(|never| match never {}));
        tables.spawn_storage_tasks(&mut tasks, &runner.relay, new_queues, garbage);
        let live = Arc::clone(&services.status_view.live);
        let mut alert_watch = AlertWatch::new(services.alerts);
        let inspect = move || {
            live.report_refusals();
            alert_watch.inspect();
        };
        let list = move || services.status_view.metrics().problems;
        tasks.spawn(Arc::clone(&notifier).follow_cluster(Arc::clone(node), inspect, list).map(|never| match never {}));
        let notify_runtime = environment.threads.isolated_runtime("notify").map_err(|error| startup_error(&error))?;
        let disk = Arc::clone(node.membership.state_dir().disk());
        tasks.spawn_on(notifier.run(disk).map(|never| match never {}), notify_runtime.handle());
        health.set_serving(true).await;
        let data_warning = data.as_ref().and_then(|data| data.source_warning());
        Ok(Node {
            context: foundation.node,
            runner,
            adopted_links: links.adopted,
            dialer: links.dialer,
            received_writes: foundation.received_writes,
            health,
            tasks,
            close_connections,
            shutdown: shutdown_receiver,
            log: services.log,
            operator: services.operator,
            _threads: [plan_runtime, foundation.probe_runtime, notify_runtime],
            http_address,
            data_warning,
        })
    }
}

fn new_notifier(config: &Config, id: &NodeId, environment: &Environment) -> Arc<Notifier> {
    let host = config.process(id).map_or("", |process| process.host.as_str());
    Arc::new(Notifier::new(id, host, Arc::clone(&environment.wall_clock)))
}

fn startup_error(error: &dyn std::fmt::Display) -> NodeError {
    NodeError::Engine(error.to_string())
}
