//! The access policy: the permission that each gRPC method and HTTP route requires.
//!
//! The policy denies by default. A path that is not listed here never reaches its handler, so a new method or route
//! needs a row before it works. [`crate::access_control`] enforces the table. On HTTP routes, an operator session
//! can take the place of the cluster key.
//!
//! The cluster key grants every permission. A cluster with TLS also has authentication: it accepts access tokens, and
//! grants nothing on account of the caller's host.

use axum::http::{Method, Uri};

use Permission::{Admin, Annotate, Append, Join, Peer, Public, Read, Status, Tend, Write};

/// The permission that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// Health checks, API descriptions, the console's files and published tables. Granted to every caller.
    Public,
    /// Status and metrics. Requires any role but append; without authentication, granted to every caller.
    Status,
    /// Queries, rows and table metadata. Requires any role but append; without authentication, granted to
    /// hosts of the cluster. A token other than an administrator's reaches only the results of its team.
    Read,
    /// Uploads. Requires any role but read. The Leader checks what the upload would change.
    Append,
    /// Flags, sites, calibrations and alerts. Requires a caretaker, write or admin token.
    Annotate,
    /// Devices, public pages and webhooks. Requires a caretaker or admin token.
    Tend,
    /// Other changes to tables. Requires a write or admin token.
    Write,
    /// Logs, settings, membership, tokens, keys and shutdown. Requires an admin token.
    Admin,
    /// Calls between nodes. Requires the cluster key.
    Peer,
    /// Joining the cluster. Requires the cluster key or a join token, unless the cluster listens on loopback only,
    /// without authentication, and the caller runs as the same user as the node. The join token is part of the message,
    /// so the handler verifies it.
    Join,
}

/// gRPC methods, by request path.
pub const GRPC_METHODS: &[(&str, Permission)] = &[
    ("/overlay.v1.Overlay/Query", Read),
    ("/overlay.v1.Overlay/Ask", Read),
    ("/overlay.v1.Overlay/GetChunk", Read),
    ("/overlay.v1.Overlay/StreamChunks", Read),
    ("/overlay.v1.Overlay/Cancel", Read),
    ("/overlay.v1.Overlay/GetStatus", Status),
    ("/overlay.v1.Overlay/GetMetrics", Status),
    ("/overlay.v1.Overlay/GetDataVersion", Read),
    ("/overlay.v1.Overlay/Forward", Read),
    ("/overlay.v1.Overlay/GetSnapshot", Read),
    ("/overlay.v1.Overlay/DescribeQuery", Read),
    ("/overlay.v1.Overlay/KillQuery", Admin),
    ("/overlay.v1.Overlay/GetLogs", Admin),
    ("/overlay.v1.Overlay/GetWriteReport", Tend),
    ("/overlay.v1.Overlay/Control", Admin),
    ("/overlay.v1.Overlay/Shutdown", Admin),
    ("/overlay.v1.Tables/ListTables", Read),
    ("/overlay.v1.Tables/DownloadPartition", Read),
    ("/overlay.v1.Tables/OfferPartitions", Append),
    ("/overlay.v1.Tables/UploadPartition", Append),
    ("/overlay.v1.Tables/WriteTable", Append),
    // The Leader checks which edits a caretaker may make.
    ("/overlay.v1.Tables/EditTable", Annotate),
    // The handler checks the role that a change needs.
    ("/overlay.v1.Tables/ManageObjects", Read),
    ("/overlay.v1.Members/Join", Join),
    ("/overlay.v1.Members/CreateJoinToken", Admin),
    ("/overlay.v1.Members/RevokeJoinTokens", Admin),
    ("/overlay.v1.Members/CreateAccessToken", Admin),
    ("/overlay.v1.Members/ListAccessTokens", Admin),
    ("/overlay.v1.Members/RevokeAccessToken", Admin),
    ("/overlay.v1.Members/RestoreAccessTokens", Admin),
    ("/overlay.v1.Members/Leave", Admin),
    ("/overlay.v1.Members/ForceMajority", Admin),
    ("/overlay.v1.Members/RotateKey", Admin),
    ("/overlay.v1.Members/ConfirmAccessToken", Peer),
    ("/overlay.v1.Members/ChangeKey", Peer),
    ("/overlay.v1.Peer/Hello", Peer),
    ("/overlay.v1.Peer/Identify", Peer),
    ("/overlay.v1.Peer/Announce", Peer),
    ("/overlay.v1.Peer/Scan", Peer),
    ("/overlay.v1.Peer/Trace", Peer),
    ("/overlay.v1.Peer/FetchPartition", Peer),
    ("/overlay.v1.Peer/ListPartitions", Peer),
    ("/overlay.v1.Peer/ReplicatePartition", Peer),
    ("/overlay.v1.Peer/DeletePartition", Peer),
    ("/overlay.v1.Peer/ConfirmRemoval", Peer),
    ("/overlay.v1.Peer/Reconcile", Peer),
    ("/overlay.v1.Peer/Charge", Peer),
    ("/overlay.v1.Peer/CallLog", Peer),
    ("/overlay.v1.Peer/WriteRows", Peer),
    ("/overlay.v1.Mesh/Probe", Peer),
    ("/overlay.v1.Mesh/OpenSession", Peer),
    ("/overlay.v1.Mesh/AddTask", Peer),
    ("/overlay.v1.Mesh/CloseSession", Peer),
    // The other methods of datafusion-distributed stay closed. They would accept plans without our allow-list.
    ("/worker.WorkerService/ExecuteTask", Peer),
    // DoAction prepares and cancels queries. DoPut binds parameters or ingests rows, which only its first message
    // reveals. For the latter, the handler calls `access_control::authorize_upload`.
    ("/arrow.flight.protocol.FlightService/Handshake", Read),
    ("/arrow.flight.protocol.FlightService/ListFlights", Read),
    ("/arrow.flight.protocol.FlightService/GetFlightInfo", Read),
    ("/arrow.flight.protocol.FlightService/PollFlightInfo", Read),
    ("/arrow.flight.protocol.FlightService/GetSchema", Read),
    ("/arrow.flight.protocol.FlightService/DoGet", Read),
    ("/arrow.flight.protocol.FlightService/DoPut", Read),
    ("/arrow.flight.protocol.FlightService/DoExchange", Read),
    ("/arrow.flight.protocol.FlightService/DoAction", Read),
    ("/arrow.flight.protocol.FlightService/ListActions", Read),
    ("/grpc.health.v1.Health/Check", Public),
    ("/grpc.health.v1.Health/Watch", Public),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Public),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Public),
];

/// The paths that [upgrade](crate::upgrade) a connection. They are checked and refused like gRPC methods.
pub const UPGRADES: &[(&str, Permission)] = &[
    (REVERSE_PATH, Peer),
    // The destination checks each call. Without authentication, it takes the caller for a host of the cluster.
    (RELAY_PATH, Read),
];
pub const REVERSE_PATH: &str = "/link/reverse";
pub const RELAY_PATH: &str = "/link/relay";

/// HTTP routes, by request path. A row applies to every request method. `{name}` matches one path segment, and a
/// final `{*rest}` any number.
pub const HTTP_ROUTES: &[(&str, Permission)] = &[
    ("/api/v1/query", Read),
    ("/api/v1/query.csv", Read),
    ("/api/v1/query.json", Read),
    ("/api/v1/query.jsonl", Read),
    ("/api/v1/query.arrow", Read),
    ("/api/v1/query.parquet", Read),
    ("/api/v1/query.xlsx", Read),
    ("/api/v1/snapshot", Read),
    ("/api/v1/events", Read),
    ("/api/v1/queries/{name}", Read),
    ("/api/v1/tables", Read),
    ("/api/v1/tables/{name}", Append),
    ("/api/v1/history", Read),
    ("/api/v1/undo/{name}", Write),
    ("/api/v1/resume-retention/{name}", Write),
    ("/api/v1/declare/{name}", Write),
    ("/api/v1/series/{name}", Read),
    ("/api/v1/flags/{name}", Read),
    ("/api/v1/add-flag/{name}", Annotate),
    ("/api/v1/remove-flag/{name}", Annotate),
    ("/api/v1/sites/{name}", Read),
    ("/api/v1/edit-site/{name}", Annotate),
    ("/api/v1/calibrations/{name}", Read),
    ("/api/v1/comparison/{name}", Read),
    ("/api/v1/calibrate/{name}", Annotate),
    ("/api/v1/sensor-health/{name}", Read),
    ("/api/v1/time-zone/{name}", Read),
    ("/api/v1/week/{name}", Read),
    ("/api/v1/jobs/{name}", Admin),
    ("/api/v1/use-channel/{name}", Annotate),
    ("/api/v1/note-repair/{name}", Annotate),
    ("/api/v1/report/{name}", Read),
    ("/api/v1/accept-sites/{name}", Tend),
    ("/api/v1/preview/{name}", Tend),
    ("/api/v1/set-rules/{name}", Annotate),
    ("/api/v1/publish/{name}", Tend),
    ("/api/v1/session", Append),
    ("/api/v1/backups", Admin),
    ("/api/v1/back-up", Admin),
    ("/api/v1/alerts", Read),
    ("/api/v1/alerts/{name}", Annotate),
    ("/api/v1/pause-alert/{name}", Annotate),
    ("/api/v1/test-alert/{name}", Tend),
    ("/api/v1/devices", Tend),
    ("/api/v1/devices/{name}", Tend),
    ("/api/v1/people", Admin),
    // The Leader checks that the caller is a person or an administrator.
    ("/api/v1/own-invitation", Read),
    ("/api/v1/accept-invitation", Public),
    ("/api/v1/problems", Read),
    ("/api/v1/notifications", Admin),
    ("/api/v1/notifications/test", Admin),
    ("/api/v1/logs/{name}", Admin),
    ("/api/v1/writes", Tend),
    ("/api/v1/cancel/{name}", Admin),
    ("/api/v1/control", Admin),
    ("/api/v1/faults", Admin),
    ("/api/v1/load", Admin),
    ("/", Public),
    ("/assets/{name}", Public),
    ("/public/{name}", Public),
    ("/preview", Public),
    ("/api/v1/public", Public),
    ("/api/v1/public/{name}", Public),
    ("/api/v1/public/{name}/hourly.csv", Public),
    ("/api/v1/strategies", Public),
    ("/api/v1/air-rules", Public),
    ("/api/v1/map", Public),
    ("/api/v1/map.pmtiles", Public),
    ("/api/v1/openapi.json", Public),
    ("/api/v1/status", Status),
    ("/metrics", Status),
    ("/healthz", Public),
    ("/readyz", Public),
    ("/api/v1/health", Public),
    ("/write", Append),
    ("/api/v2/write", Append),
    ("/api/v3/write_lp", Append),
    ("/query", Append),
    ("/device", Append),
    ("/device/", Append),
    ("/device/{*rest}", Append),
    ("/ping", Public),
    ("/health", Public),
];

/// The route to which devices post JSON or forms. The rest of its path may hold a token, and must not be logged.
pub const DEVICE_PATH: &str = "/device";

/// The routes for the clients of InfluxDB. See [`is_line_protocol`].
const LINE_PROTOCOL_PATHS: &[&str] = &["/write", "/api/v2/write", "/api/v3/write_lp", "/query", "/ping", "/health"];

/// The paths whose handlers confine a token to its tables. A restricted token is denied all others that need a token.
const TABLE_SCOPED_PATHS: &[&str] = &[
    "/overlay.v1.Overlay/Query",
    "/overlay.v1.Overlay/Ask",
    "/overlay.v1.Overlay/GetChunk",
    "/overlay.v1.Overlay/StreamChunks",
    "/overlay.v1.Overlay/Cancel",
    "/overlay.v1.Overlay/GetStatus",
    "/overlay.v1.Tables/ListTables",
    "/overlay.v1.Tables/DownloadPartition",
    "/overlay.v1.Tables/OfferPartitions",
    "/overlay.v1.Tables/UploadPartition",
    "/overlay.v1.Tables/WriteTable",
    "/overlay.v1.Tables/EditTable",
    "/arrow.flight.protocol.FlightService/Handshake",
    "/arrow.flight.protocol.FlightService/GetFlightInfo",
    "/arrow.flight.protocol.FlightService/PollFlightInfo",
    "/arrow.flight.protocol.FlightService/GetSchema",
    "/arrow.flight.protocol.FlightService/DoGet",
    "/arrow.flight.protocol.FlightService/DoPut",
    "/arrow.flight.protocol.FlightService/DoAction",
    "/arrow.flight.protocol.FlightService/ListActions",
    "/api/v1/query",
    "/api/v1/query.csv",
    "/api/v1/query.json",
    "/api/v1/query.jsonl",
    "/api/v1/query.arrow",
    "/api/v1/query.parquet",
    "/api/v1/query.xlsx",
    "/api/v1/events",
    "/api/v1/tables",
    "/api/v1/tables/{name}",
    "/api/v1/history",
    "/api/v1/undo/{name}",
    "/api/v1/series/{name}",
    "/api/v1/flags/{name}",
    "/api/v1/add-flag/{name}",
    "/api/v1/remove-flag/{name}",
    "/api/v1/sites/{name}",
    "/api/v1/edit-site/{name}",
    "/api/v1/calibrations/{name}",
    "/api/v1/comparison/{name}",
    "/api/v1/calibrate/{name}",
    "/api/v1/sensor-health/{name}",
    "/api/v1/time-zone/{name}",
    "/api/v1/week/{name}",
    "/api/v1/use-channel/{name}",
    "/api/v1/note-repair/{name}",
    "/api/v1/report/{name}",
    "/api/v1/session",
    "/api/v1/status",
    RELAY_PATH,
];

/// The paths of readers that an upload needs too. Their handlers show no rows to an append token, which is denied all
/// other paths of readers.
const UPLOAD_PATHS: &[&str] = &[
    "/overlay.v1.Overlay/GetStatus",
    "/overlay.v1.Tables/ListTables",
    "/arrow.flight.protocol.FlightService/Handshake",
    "/arrow.flight.protocol.FlightService/DoPut",
    RELAY_PATH,
];

/// The kind of API that a path belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiKind {
    Grpc,
    Http,
}

/// Looks up a request path. Returns `None` if the path is not listed and must be rejected.
pub fn lookup(path: &str) -> Option<(ApiKind, Permission)> {
    let find = |table: &[(&str, Permission)]| table.iter().find(|row| matches(row.0, path)).map(|row| row.1);
    let method = find(GRPC_METHODS).or_else(|| find(UPGRADES)).map(|permission| (ApiKind::Grpc, permission));
    method.or_else(|| find(HTTP_ROUTES).map(|permission| (ApiKind::Http, permission)))
}

/// Returns whether a token that is restricted to some tables may use this path.
pub fn is_table_scoped(path: &str) -> bool {
    TABLE_SCOPED_PATHS.iter().any(|pattern| matches(pattern, path)) || is_line_protocol(path)
}

/// Returns whether an append token may use this path, although it has the permission `Status` or `Read`.
pub fn is_needed_for_uploads(path: &str) -> bool {
    UPLOAD_PATHS.contains(&path)
}

/// Returns whether the path serves devices or the clients of InfluxDB. Only these paths accept the cluster key in the
/// place of a token, accept a token in the URL or in a cluster without authentication, accept the token of a device,
/// and exist on the listener for devices.
pub fn is_line_protocol(path: &str) -> bool {
    LINE_PROTOCOL_PATHS.contains(&path) || is_device_route(path)
}

/// Returns whether the path is [`DEVICE_PATH`] or below it.
pub fn is_device_route(path: &str) -> bool {
    path.strip_prefix(DEVICE_PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns whether a request sends rows over HTTP to be stored: lines, a message, or an upload other than a dry run.
pub fn is_write(method: &Method, uri: &Uri) -> bool {
    let is_dry_run = || uri.query().unwrap_or_default().split('&').any(|pair| pair == "dry_run=true");
    let is_upload = || matches("/api/v1/tables/{name}", uri.path()) && !is_dry_run();
    let has_lines = ["/write", "/api/v2/write", "/api/v3/write_lp"].contains(&uri.path());
    match *method {
        Method::POST => has_lines || is_device_route(uri.path()) || is_upload(),
        Method::GET => is_device_route(uri.path()),
        _ => false,
    }
}

/// Returns whether the listener for devices serves a request.
pub fn is_served_to_devices(method: &Method, uri: &Uri) -> bool {
    match uri.path() {
        path if method == Method::OPTIONS => LINE_PROTOCOL_PATHS.contains(&path),
        "/query" => method == Method::GET || method == Method::POST,
        "/ping" | "/health" => method == Method::GET || method == Method::HEAD,
        path => is_line_protocol(path) && is_write(method, uri),
    }
}

fn matches(pattern: &str, path: &str) -> bool {
    // Every request is compared with many patterns, and most differ from it before their placeholder.
    for (expected, actual) in pattern.bytes().zip(path.bytes()) {
        if expected == b'{' {
            break;
        }
        if expected != actual {
            return false;
        }
    }
    if let Some(prefix) = pattern.strip_suffix("{*rest}") {
        return path.starts_with(prefix);
    }
    let Some((prefix, rest)) = pattern.split_once('{') else { return pattern == path };
    let suffix = rest.strip_prefix("name}").unwrap_or(rest);
    let name = path.strip_prefix(prefix).and_then(|tail| tail.strip_suffix(suffix));
    name.is_some_and(|name| !name.is_empty() && !name.contains('/'))
}
