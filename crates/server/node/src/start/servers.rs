//! Serves a node's handlers on its ports, behind access control.

use std::sync::Arc;

use axum::Router;
use futures::FutureExt;
use overlay_frontend::air::mqtt::{Intake, listener};
use overlay_host::os;
use overlay_membership::known_hosts::KnownHosts;
use overlay_membership::token_authority::LeaderAuthority;
use overlay_rpc::server;
use overlay_transport::access_control::{AccessControl, AllowedSites};
use overlay_transport::authentication::Authenticator;

use super::Tasks;
use super::foundation::Foundation;
use super::links::Links;
use super::services::Endpoints;
use crate::air::service::subscriptions;
use crate::certificates::Watcher;
use crate::ports::Port;
use crate::{NodeError, ports};

/// Builds the access control of a node whose main port has the number `port_number`.
pub fn access_control(foundation: &Foundation, links: &Links, port_number: u16) -> Arc<AccessControl> {
    let Foundation { config, process, environment, key, tls, node, .. } = foundation;
    let authenticator = Authenticator {
        tokens: node.membership.tokens().table(),
        authority: Arc::new(LeaderAuthority {
            node: Arc::clone(node),
            connector: Arc::clone(&links.connector),
            key: key.clone(),
        }),
        unix_time: os::unix_time,
    };
    Arc::new(AccessControl {
        key: key.clone(),
        authenticator: tls.as_ref().map(|_| authenticator.clone()),
        line_authenticator: authenticator,
        is_for_devices: false,
        trust: Arc::new(KnownHosts::new(Arc::clone(node), port_number)),
        sites: AllowedSites {
            host_names: config.http_hosts.iter().chain([&process.host]).cloned().collect(),
            origins: config.http_origins.clone(),
        },
        unix_time: Arc::clone(&environment.wall_clock),
        frontend_rejection: overlay_frontend::rejection,
        received_writes: Arc::clone(&foundation.received_writes),
        refusals: Arc::clone(&foundation.refusals),
    })
}

/// Opens the PostgreSQL port and the port for devices if they are enabled, and serves them and the main `port`.
/// Publishes the node's address once all are open, and starts the task of the subscriptions to brokers.
pub async fn serve(
    tasks: &mut Tasks,
    foundation: &Foundation,
    port: Port,
    endpoints: Endpoints,
    access: &Arc<AccessControl>,
) -> Result<server::Health, NodeError> {
    let Foundation { process, plain_listener, tls, node, .. } = foundation;
    let Endpoints { peers, clients, routes, importer, device_routes, devices: messages } = endpoints;
    let postgres = ports::open_postgres_port(process, node, &port.limiter).await?.map(|incoming| {
        let service = Arc::clone(&clients.any_node);
        let entropy = Arc::clone(&node.entropy);
        let closed = foundation.closed();
        overlay_frontend::postgres::serve(incoming, service, importer, Arc::clone(access), tls.clone(), entropy, closed)
    });
    let devices = ports::open_device_port(process, node, &**plain_listener, &port.limiter).await?;
    let (health, serving) =
        server::serve(port.incoming, Arc::new(peers), clients, routes, Arc::clone(access), foundation.closed());
    node.membership.state_dir().write_address(&node.address, std::process::id())?;

    if let Some(serving) = postgres {
        tasks.spawn(serving.map(Ok));
    }
    let intake = Intake { devices: messages, access: Arc::clone(access) };
    tasks.spawn(subscriptions::run(Arc::clone(&node.membership), intake.clone()).map(|never| match never {}));
    if let Some(incoming) = devices {
        let (incoming, publishers) = listener::divide(incoming, intake, ports::publishers_max(), foundation.closed());
        tasks.spawn(publishers.map(Ok));
        let access = Arc::new(AccessControl { is_for_devices: true, ..AccessControl::clone(access) });
        let serving = server::serve_http(incoming, device_routes, access, foundation.closed());
        tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
    }
    tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
    Ok(health)
}

/// Publishes the address of the HTTP-only port, and serves `routes` on it.
pub fn serve_http(
    tasks: &mut Tasks,
    foundation: &Foundation,
    port: Port,
    routes: Router,
    access: Arc<AccessControl>,
) -> Result<(), NodeError> {
    foundation.node.membership.state_dir().write_http_address(&port.address)?;
    let serving = server::serve_http(port.incoming, routes, access, foundation.closed());
    tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
    Ok(())
}

/// Spawns the tasks that watch and renew the node's certificates, if it has any.
pub fn spawn_tls_tasks(tasks: &mut Tasks, foundation: &Foundation) {
    if let Some(watcher) = &foundation.certificates {
        tasks.spawn(Watcher::run(Arc::clone(watcher), foundation.environment.clone()).map(|never| match never {}));
    }
    if let Some(renewer) = &foundation.renewer {
        tasks.spawn(renewer.clone().run(Arc::clone(foundation.node.problems())).map(|never| match never {}));
    }
}
