//! The access policy lists every method and route, and nodes enforce it on every listener.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use overlay_client::Client;
use overlay_core::api::reason::Reason;
use overlay_host::HostDirectory;
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_transport::access_policy::{GRPC_METHODS, HTTP_ROUTES, Permission};
use overlay_transport::cluster_key::{ClusterKey, KeyStep};
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::Incoming;
use overlay_transport::listener::{Listener, admit_connections};
use overlay_transport::services::JoinApplication;
use prost::Message;
use tokio::net::TcpListener;
use tonic::transport::Endpoint;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
use tonic_types::StatusExt;
use tower::ServiceExt;

use crate::frontend::http::{get, send_request};
use crate::malformed::raw::{Channel, channel, keyed_channel, open_path};
use crate::support::cluster::{Cluster, Setup, TestTopology, parse_config, wait_until};

/// The parts of `google.protobuf.FileDescriptorProto` that name methods.
#[derive(Message)]
struct FileDescriptor {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "6")]
    services: Vec<ServiceDescriptor>,
}

#[derive(Message)]
struct ServiceDescriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<MethodDescriptor>,
}

#[derive(Message)]
struct MethodDescriptor {
    #[prost(string, tag = "1")]
    name: String,
}

/// The methods of `Flight.proto`. The arrow-flight crate has no descriptor, so reflection cannot list them.
const FLIGHT_METHODS: &str =
    "Handshake ListFlights GetFlightInfo PollFlightInfo GetSchema DoGet DoPut DoExchange DoAction ListActions";

async fn start(topology: TestTopology) -> Cluster {
    Cluster::start(Setup { topology, days: 8, sites: 2, ..Setup::default() }).await
}

/// Lists the paths of all methods that one version of the reflection service describes.
async fn reflected_methods(address: &str, version: &str) -> BTreeSet<String> {
    let reflect = async |request| {
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        let mut replies = open_path(&channel(address), path, request.encode_to_vec()).await.expect("a response");
        let reply = replies.message().await.expect("a response").expect("the stream contains a message");
        ServerReflectionResponse::decode(&reply[..]).expect("the response decodes").message_response
    };
    let Some(MessageResponse::ListServicesResponse(service_list)) =
        reflect(MessageRequest::ListServices(String::new())).await
    else {
        panic!("no list of services")
    };
    let mut paths = BTreeSet::new();
    for service in service_list.service {
        let response = reflect(MessageRequest::FileContainingSymbol(service.name.clone())).await;
        let Some(MessageResponse::FileDescriptorResponse(files)) = response else {
            panic!("{}: {response:?}", service.name)
        };
        for file in files.file_descriptor_proto {
            let FileDescriptor { package, services } =
                FileDescriptor::decode(&file[..]).expect("the file descriptor decodes");
            for ServiceDescriptor { name, methods } in services {
                paths.extend(methods.iter().map(|method| format!("/{package}.{name}/{}", method.name)));
            }
        }
    }
    paths
}

/// Fails unless the table has exactly one row for each served path.
#[track_caller]
fn assert_policy_covers(table: &[(&str, Permission)], served_paths: &BTreeSet<String>) {
    let policy_paths: BTreeSet<String> = table.iter().map(|(path, _)| (*path).to_owned()).collect();
    let missing: Vec<_> = served_paths.difference(&policy_paths).collect();
    let stale: Vec<_> = policy_paths.difference(served_paths).collect();
    assert!(missing.is_empty(), "add these to crates/overlay/transport/src/access_policy.rs: {missing:?}");
    assert!(stale.is_empty(), "the policy lists paths that are not served: {stale:?}");
    assert_eq!(policy_paths.len(), table.len(), "a path is listed twice");
}

#[tokio::test]
async fn policy_lists_every_method_and_route() {
    let cluster = start(TestTopology::Embedded).await;
    let address = cluster.node("A").address();
    let mut methods = reflected_methods(address, "v1").await;
    methods.extend(reflected_methods(address, "v1alpha").await);
    methods.extend(FLIGHT_METHODS.split(' ').map(|name| format!("/arrow.flight.protocol.FlightService/{name}")));
    // datafusion-distributed has no descriptor either.
    methods.insert("/worker.WorkerService/ExecuteTask".to_owned());
    assert_policy_covers(GRPC_METHODS, &methods);
    assert_policy_covers(HTTP_ROUTES, &overlay_frontend::http::paths().collect());
}

/// Calls a method with a malformed message, so that the call has no effect even if access is granted. Returns the
/// reason code if access is denied.
async fn rejection_reason(channel: &Channel, path: &str) -> Option<String> {
    let status = open_path(channel, path.to_owned(), vec![0x0f]).await.err()?;
    let reason = status.get_details_error_info()?.reason;
    ["CLUSTER_KEY", "FOREIGN_HOST"].contains(&reason.as_str()).then_some(reason)
}

fn needs_key(permission: Permission) -> bool {
    !matches!(permission, Permission::Public | Permission::Status | Permission::Read | Permission::Join)
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs Unix sockets")]
async fn state_changing_calls_need_the_key_on_loopback_and_unix_sockets() {
    let cluster = start(TestTopology::Embedded).await;
    let address = cluster.node("A").address().to_owned();
    let state_dir = cluster.dir().join("state");
    let socket_address = address.clone();
    let over_socket =
        Endpoint::from_static("http://overlay").connect_with_connector_lazy(tower::service_fn(move |_| {
            let directory = HostDirectory::open(&state_dir);
            let address = socket_address.clone();
            async move { directory?.connect(&address).await.map(TokioIo::new) }
        }));
    let other_key = ClusterKey::parse(&"ab".repeat(32)).expect("the key is valid");
    let unauthorised =
        [channel(&address), keyed_channel(&address, other_key), Channel::new(over_socket, ClusterKey::default())];
    let authorised = keyed_channel(&address, cluster.key());
    for (path, permission) in GRPC_METHODS {
        for channel in &unauthorised {
            let expected = needs_key(*permission).then_some("CLUSTER_KEY");
            assert_eq!(rejection_reason(channel, path).await.as_deref(), expected, "{path}");
        }
        assert_eq!(rejection_reason(&authorised, path).await, None, "{path}");
    }
    // This list repeats part of `GRPC_METHODS`, so that the test fails if one of these permissions is weakened there.
    let mutating_methods = "Overlay/Shutdown Overlay/Control Overlay/KillQuery \
                    Tables/UploadPartition Tables/WriteTable Tables/EditTable \
                    Members/CreateJoinToken Members/Leave Members/RotateKey Members/ChangeKey Peer/DeletePartition";
    for method in mutating_methods.split(' ') {
        let rejected = rejection_reason(&channel(&address), &format!("/overlay.v1.{method}")).await;
        assert_eq!(rejected.as_deref(), Some("CLUSTER_KEY"), "{method}");
    }
}

/// Listens on loopback, but reports every caller as a host outside the cluster.
struct ForeignCallers;

impl Listener for ForeignCallers {
    fn listen(
        &self,
        address: String,
        limiter: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, std::io::Result<(SocketAddr, Incoming)>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let local_address = listener.local_addr()?;
            let accepted = futures::stream::poll_fn(move |context| listener.poll_accept(context).map(Some));
            let foreign = accepted.map_ok(|(stream, from)| (stream, SocketAddr::from(([192, 0, 2, 9], from.port()))));
            Ok((local_address, admit_connections(foreign, limiter)))
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_hosts_without_the_key_reach_only_public_paths() {
    let cluster = Cluster::prepare(&Setup { topology: TestTopology::Embedded, days: 1, sites: 2, ..Setup::default() });
    let environment = Environment { listener: Arc::new(ForeignCallers), ..Environment::system() };
    let node =
        Node::start(parse_config(&cluster.config_json), &"A".into(), environment).await.expect("the node starts");
    let foreign = channel(node.address());
    let authorised = keyed_channel(node.address(), cluster.key());
    let mut reachable = Vec::new();
    for (path, _) in GRPC_METHODS {
        if rejection_reason(&foreign, path).await.is_none() {
            reachable.extend(path.rsplit('/').next());
        }
        assert_eq!(rejection_reason(&authorised, path).await, None, "{path}");
    }
    let reflection = "ServerReflectionInfo";
    assert_eq!(reachable, ["GetStatus", "GetMetrics", "Join", "Check", "Watch", reflection, reflection]);
    assert_eq!(try_token(node.address(), "").await, Some(Reason::JoinToken));
    for address in [node.address(), node.http_address().expect("an HTTP port")] {
        for (path, _) in HTTP_ROUTES {
            let reply = send_request(address, &get(&format!("{path}?sql=SELECT+1"))).await;
            let is_rejected = reply.status == 403 && reply.text().contains("FOREIGN_HOST");
            let name = path.strip_prefix("/api/v1/").unwrap_or_default();
            let operation = name.strip_suffix("/{name}").unwrap_or_default();
            let reads = name.starts_with("quer")
                || name == "own-invitation"
                || ["snapshot", "events", "tables", "history", "alerts", "problems"].contains(&name)
                || ["sensor-health", "time-zone", "week"].contains(&operation)
                || ["series", "flags", "sites", "calibrations", "comparison", "report"].contains(&operation);
            let needs_key =
                "tables/{name} undo/{name} declare/{name} publish/{name} alerts/{name} session logs/{name} writes \
                 cancel/{name} control faults load people"
                    .split(' ')
                    .any(|route| route == name)
                    || ["/write", "/api/v2/write", "/api/v3/write_lp", "/query"].contains(path)
                    || ["test-alert", "add-flag", "remove-flag", "edit-site", "resume-retention"].contains(&operation)
                    || [
                        "calibrate",
                        "use-channel",
                        "note-repair",
                        "preview",
                        "set-rules",
                        "pause-alert",
                        "accept-sites",
                        "jobs",
                    ]
                    .contains(&operation)
                    || ["backups", "back-up", "notifications", "notifications/test"].contains(&name)
                    || path.contains("/device");
            assert_eq!((is_rejected, reply.status == 401), (reads, needs_key), "{path}: {}", reply.status);
        }
    }
}

#[tokio::test]
async fn pages_of_other_sites_cannot_run_statements() {
    let cluster = start(TestTopology::Embedded).await;
    let node = cluster.node("A");
    let fetch_headers = |site: &str, mode: &str, destination: &str| {
        format!("Sec-Fetch-Site: {site}\r\nSec-Fetch-Mode: {mode}\r\nSec-Fetch-Dest: {destination}")
    };
    let browser = "User-Agent: Mozilla/5.0\r\nAccept-Language: en";
    for address in [node.address(), node.http_address().expect("an HTTP port")] {
        let status = async |path: &str, headers: &str| {
            send_request(address, &get(path).replace("Connection", &format!("{headers}\r\nConnection"))).await.status
        };
        for path in ["/api/v1/query?sql=SELECT+1", "/api/v1/query.csv?sql=SELECT+1"] {
            for site in ["cross-site", "same-site"] {
                for destination in ["iframe", "frame", "embed", "object", "document"] {
                    assert_eq!(
                        status(path, &fetch_headers(site, "navigate", destination)).await,
                        403,
                        "{site} {destination}"
                    );
                }
                for destination in ["image", "script", "style", "empty"] {
                    assert_eq!(
                        status(path, &fetch_headers(site, "no-cors", destination)).await,
                        403,
                        "{site} {destination}"
                    );
                }
            }
            for headers in ["Origin: null", "Origin: http://é", "Referer: http://example.org/localhost", browser] {
                assert_eq!(status(path, headers).await, 403, "{headers}");
            }
            let address_bar = format!("{browser}\r\n{}", fetch_headers("none", "navigate", "document"));
            for headers in [&address_bar, "Origin: http://localhost", "User-Agent: Mozilla/5.0 PowerShell/7"] {
                assert_eq!(status(path, headers).await, 200, "{headers}");
            }
        }
        assert_eq!(status("/metrics", &fetch_headers("cross-site", "navigate", "document")).await, 200, "a link");
        assert_eq!(status("/metrics", &fetch_headers("cross-site", "navigate", "iframe")).await, 403, "a frame");
    }
    // HTTP/2 names the host in `:authority` instead of `Host`.
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address())).expect("the address is valid");
    for (name, expected) in [("localhost", 200), ("example.org", 421)] {
        let channel =
            endpoint.clone().origin(format!("http://{name}").parse().expect("the URI is valid")).connect_lazy();
        let request = axum::http::Request::get("/api/v1/query?sql=SELECT+1").body(tonic::body::Body::empty());
        let response = channel.oneshot(request.expect("the request is valid")).await.expect("a response");
        assert_eq!(response.status().as_u16(), expected, "{name}");
    }
}

/// Presents a token with a team that does not exist, so that a valid token is verified but not consumed.
async fn try_token(address: &str, token: &str) -> Option<Reason> {
    let team = Some("none".into());
    let token = Some(token.to_owned());
    let offer = JoinApplication {
        id: None,
        admitted_ms: 0,
        name: None,
        team,
        host: "127.0.0.1".into(),
        port: 1,
        token,
        contact: None,
        cluster: None,
    };
    Client::new(address).node().members().join(offer).await.expect_err("there is no such team").reason
}

/// Starts a cluster that appears reachable from other hosts, so that even a local join needs a token. The configuration
/// treats `127.1` as a host name, but it resolves to 127.0.0.1.
async fn start_exposed() -> Cluster {
    let setup = Setup { topology: TestTopology::Pair, days: 1, sites: 2, ..Setup::default() };
    Cluster::start_with_overrides(setup, |config| {
        config["plaintext"] = true.into();
        for id in ["A", "B"] {
            config["processes"][id]["host"] = "127.1".into();
        }
    })
    .await
}

async fn wait_for_leader(cluster: &Cluster, id: &str, leader: &str) {
    wait_until("the Leader changes", async || {
        let current_leader = cluster.status(id).await.leader;
        if current_leader.as_str() == leader { Ok(()) } else { Err(format!("{current_leader} leads")) }
    })
    .await;
}

/// Issues a token and checks that it is valid.
async fn issue_token(cluster: &Cluster, id: &str) -> String {
    let token = cluster.client_of(id).node().members().create_token().await.expect("the Leader issues a token");
    assert_eq!(try_token(cluster.node(id).address(), &token).await, Some(Reason::InvalidQuery));
    token
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(windows, ignore = "needs a resolver that accepts 127.1")]
async fn revocation_key_rotation_and_leader_change_invalidate_tokens() {
    let mut cluster = start_exposed().await;
    let a = cluster.node("A").address().to_owned();
    let b = cluster.node("B").address().to_owned();
    let token = issue_token(&cluster, "A").await;
    assert_eq!(cluster.client().node().members().revoke_tokens().await.expect("revoking tokens succeeds"), 1);
    assert_eq!(try_token(&a, &token).await, Some(Reason::JoinToken), "revoked");

    let token = issue_token(&cluster, "A").await;
    cluster.client().node().members().rotate_key().await.expect("key rotation succeeds");
    assert_eq!(try_token(&a, &token).await, Some(Reason::JoinToken), "the key was rotated");

    let token = issue_token(&cluster, "A").await;
    cluster
        .client()
        .node()
        .members()
        .change_key(KeyStep::Accept, &"ab".repeat(32))
        .await
        .expect("the node accepts the new key");
    assert_eq!(try_token(&a, &token).await, Some(Reason::JoinToken), "another node began a rotation");

    cluster.drain("A").await;
    wait_for_leader(&cluster, "B", "B").await;
    let token = issue_token(&cluster, "B").await;
    cluster.start_node(&"A".into()).await;
    wait_for_leader(&cluster, "B", "A").await;
    cluster.drain("A").await;
    wait_for_leader(&cluster, "B", "B").await;
    assert_eq!(try_token(&b, &token).await, Some(Reason::JoinToken), "another node led in between");
}

/// A paused Leader never sees that it was replaced.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(windows, ignore = "needs a resolver that accepts 127.1")]
async fn revocation_invalidates_tokens_of_paused_leader() {
    let cluster = start_exposed().await;
    let token = issue_token(&cluster, "A").await;
    let paused = cluster.freeze("A");
    wait_for_leader(&cluster, "B", "B").await;
    cluster.client_of("B").node().members().revoke_tokens().await.expect("revoking tokens succeeds");
    drop(paused);
    wait_for_leader(&cluster, "A", "A").await;
    assert_eq!(try_token(cluster.node("A").address(), &token).await, Some(Reason::JoinToken));
}
