//! Builds the handlers for calls from clients, peers and the console.

use std::sync::Arc;

use axum::Router;
use overlay_config::HttpPort;
use overlay_frontend::{Devices, HttpServices, Imports};
use overlay_membership::join_tokens::JoinTokens;
use overlay_membership::key_rotation::KeyRotator;
use overlay_rpc::relay;
use overlay_runtime::log_stream::LogStreams;
use overlay_transport::services::ClientServices;

use super::foundation::Foundation;
use super::links::Links;
use super::tables::Tables;
use crate::air::service::alerts::Alerts;
use crate::air::service::devices::DeviceManager;
use crate::air::service::feed_writer::FeedWriter;
use crate::air::service::objects::AirManager;
use crate::air::service::operations::NetworkApi;
use crate::air::service::public::PublicCache;
use crate::air::write::devices::DeviceWriter;
use crate::air::write::instruments::InstrumentCache;
use crate::members::applicants::Applicants;
use crate::members::join::MemberManager;
use crate::members::leave::DepartureManager;
use crate::monitor::Monitor;
use crate::monitor::operator::Operator;
use crate::monitor::system_tables::SystemTables;
use crate::notify::notifier::Notifier;
use crate::query::direct_read::DirectReads;
use crate::query::forwarding::QueryForwarder;
use crate::query::mesh;
use crate::query::runner::QueryRunner;
use crate::query::service::QueryService;
use crate::services::client::ClientApi;
use crate::services::objects::ObjectManager;
use crate::services::objects::jobs::Jobs;
use crate::services::peer::PeerApi;
use crate::services::status::StatusView;
use crate::services::trace::Tracer;
use crate::write::entry::importer::Importer;
use crate::write::entry::lines::LineWriter;

/// A node's handlers, and those of their parts that have a task or that the running node keeps.
pub struct Services {
    pub endpoints: Endpoints,
    /// The routes of the HTTP-only port.
    pub http_routes: Router,
    pub join_tokens: Arc<JoinTokens>,
    pub departures: Arc<DepartureManager>,
    pub applicants: Arc<Applicants>,
    pub alerts: Arc<Alerts>,
    pub jobs: Arc<Jobs>,
    pub status_view: StatusView,
    pub log: Arc<LogStreams>,
    pub operator: Arc<Operator>,
}

/// The handlers of the main port, the PostgreSQL port and the port for devices.
pub struct Endpoints {
    pub peers: PeerApi,
    pub clients: ClientServices,
    /// The routes of the main port besides the native gRPC services.
    pub routes: Router,
    pub importer: Imports,
    /// The HTTP routes of the port for devices.
    pub device_routes: Router,
    pub devices: Devices,
}

impl Services {
    /// Builds the handlers, and gives the planner the `system` schema.
    pub fn new(
        foundation: &Foundation,
        links: &Links,
        runner: &Arc<QueryRunner>,
        tables: &Tables,
        notifier: &Arc<Notifier>,
    ) -> Services {
        let Foundation { config, process, environment, key, tls, node, data, .. } = foundation;
        let Tables { writer, live, .. } = tables;
        let connector = &links.connector;
        let tracer =
            Tracer { node: Arc::clone(node), links: Arc::clone(&links.peers), store: Arc::clone(&runner.relay.store) };
        let peers = peer_api(links, runner, tables, tracer.clone());

        let log = Arc::new(LogStreams::new(foundation.closing.clone()));
        let status_view = StatusView {
            runner: Arc::clone(runner),
            data: data.clone(),
            tables: Arc::default(),
            live: Arc::clone(live),
            lines_rejected: Arc::default(),
            refusals: Arc::clone(&foundation.refusals),
        };
        let monitor = Arc::new(Monitor::new(status_view.clone(), Arc::clone(connector), key.clone()));
        runner.planner.inner().set_system_schema(Arc::new(SystemTables(Arc::downgrade(&monitor))));
        let operator = Arc::new(Operator::new(Arc::clone(&monitor), Arc::clone(&log)));

        let client_api = |forwarder| ClientApi {
            queries: QueryService::new(Arc::clone(runner)),
            node: Arc::clone(node),
            status_view: status_view.clone(),
            monitor: Arc::clone(&monitor),
            tracer: tracer.clone(),
            log: Arc::clone(&log),
            forwarder,
        };
        let leader_only = Arc::new(client_api(None));
        let forwarder = QueryForwarder::new(Arc::clone(node), Arc::clone(connector), key.clone());
        let any_node = Arc::new(client_api(Some(forwarder)));
        let join_tokens = Arc::new(JoinTokens::new(Arc::clone(node)));
        let members = Arc::new(member_manager(foundation, links, &join_tokens));
        let departures = Arc::clone(&members.departures);
        let applicants = Arc::clone(&members.applicants);
        let importer: Imports =
            Arc::new(Importer::new(Arc::clone(writer), Arc::clone(live), Arc::clone(connector), key.clone()));
        let instruments = Arc::new(InstrumentCache::new(Arc::clone(node), Arc::clone(connector), key.clone()));
        let messages = Arc::new(DeviceWriter {
            node: Arc::clone(node),
            lines: LineWriter::new(Arc::clone(writer), Arc::clone(live), Arc::clone(&status_view.lines_rejected)),
            instruments: Arc::clone(&instruments),
            records: Arc::clone(&writer.devices),
        });
        let devices: Devices = Arc::clone(&messages) as _;
        let device_routes = overlay_frontend::device_routes(Arc::clone(&messages) as _, Arc::clone(&devices));
        let web_root = match config.processes.values().find_map(|process| process.acme.as_ref()) {
            Some(acme) => Some(acme.url()),
            None if process.http_port == HttpPort::Off => None,
            None => Some(format!("{}://{}/", if tls.is_some() { "https" } else { "http" }, node.address)),
        };
        let alerts =
            Arc::new(Alerts::new(Arc::clone(writer), Arc::clone(&leader_only) as _, Arc::clone(notifier), web_root));
        let jobs = Arc::new(Jobs {
            backups: Default::default(),
            writer: Arc::clone(writer),
            // Only this service runs statements that write.
            queries: Arc::clone(&any_node) as _,
            feeds: FeedWriter {
                writer: Arc::clone(writer),
                queries: Arc::clone(&leader_only) as _,
                importer: Arc::clone(&importer),
                devices: Arc::clone(&devices),
                refusals: Arc::clone(&foundation.refusals),
            },
            connector: Arc::clone(connector),
            key: key.clone(),
        });
        let air = AirManager {
            writer: Arc::clone(writer),
            alerts: Arc::clone(&alerts),
            devices: DeviceManager {
                writer: Arc::clone(writer),
                instruments,
                tables: Arc::clone(&tables.api) as _,
                queries: Arc::clone(&any_node) as _,
                listener: process.device_address,
                turn: Default::default(),
            },
            connector: Arc::clone(connector),
            key: key.clone(),
        };
        let objects = Arc::new(ObjectManager {
            writer: Arc::clone(writer),
            air,
            jobs: Arc::clone(&jobs),
            people: Default::default(),
            connector: Arc::clone(connector),
            key: key.clone(),
        });
        let clients = ClientServices {
            leader_only,
            any_node,
            tables: Arc::clone(&tables.api) as _,
            objects: Arc::clone(&objects) as _,
            members,
        };

        let http_routes = match process.http_port {
            HttpPort::Off => Router::new(),
            HttpPort::Default | HttpPort::Fixed(_) => {
                let records = Arc::clone(&writer.devices);
                let public = Arc::new(PublicCache::new(Arc::clone(node), Arc::clone(&clients.any_node), records));
                let others = HttpServices {
                    operator: Arc::clone(&operator) as _,
                    objects,
                    public,
                    networks: Arc::new(NetworkApi {
                        console: environment.console,
                        writer: Arc::clone(writer),
                        queries: Arc::clone(&clients.any_node),
                        connector: Arc::clone(connector),
                        key: key.clone(),
                    }),
                    console: environment.console,
                };
                let routes = overlay_frontend::http_routes(&clients.any_node, &importer, others, tls.is_some());
                overlay_frontend::http::basemap::add_to(routes.merge(device_routes.clone()), config.map.clone())
            }
        };
        let direct_reads = Arc::new(DirectReads::new(Arc::clone(runner), links.dialer.clone()));
        let frontends = overlay_frontend::grpc_routes(&clients.any_node, &importer, direct_reads, tls.is_some())
            .merge(http_routes.clone());
        let routes = frontends.merge(mesh::routes(&runner.mesh)).merge(relay::routes(&links.dialer));
        let endpoints = Endpoints { peers, clients, routes, importer, device_routes, devices };
        Services {
            endpoints,
            http_routes,
            join_tokens,
            departures,
            applicants,
            alerts,
            jobs,
            status_view,
            log,
            operator,
        }
    }
}

fn peer_api(links: &Links, runner: &Arc<QueryRunner>, tables: &Tables, tracer: Tracer) -> PeerApi {
    PeerApi {
        logs: Arc::clone(&tables.logs),
        live: Arc::clone(&tables.live),
        transfers: Arc::clone(&tables.transfers),
        node: Arc::clone(&runner.node),
        relay: Arc::clone(&runner.relay),
        links: Arc::clone(&links.peers),
        adopted_links: Arc::clone(&links.adopted),
        tracer,
        billing: Arc::clone(&runner.billing),
        load: {
            let runner = Arc::clone(runner);
            Arc::new(move || runner.load())
        },
    }
}

fn member_manager(foundation: &Foundation, links: &Links, tokens: &Arc<JoinTokens>) -> MemberManager {
    let Foundation { key, node, data, .. } = foundation;
    let Links { dialer, connector, .. } = links;
    let key_rotator = KeyRotator { connector: Arc::clone(connector), key: key.clone(), tokens: Arc::clone(tokens) };
    MemberManager {
        node: Arc::clone(node),
        key_rotator,
        departures: Arc::new(DepartureManager::new(Arc::clone(node), dialer.clone(), data.clone())),
        applicants: Arc::new(Applicants::new(Arc::clone(node))),
        dialer: dialer.clone(),
        admission_lock: Default::default(),
    }
}
