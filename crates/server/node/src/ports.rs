//! Opens a node's TCP ports and its Unix socket, which share one connection limit.

use std::io;
use std::sync::Arc;

use overlay_config::{Config, HttpPort, ProcessConfig, join_host_port};
use overlay_host::HostDirectory;
use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_runtime::state_dir::StateDir;
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::Incoming;
use overlay_transport::listener::Listener;
use overlay_transport::unix_sockets;

use super::NodeError;

/// The maximum number of incoming connections, whose memory is not otherwise accounted for. The limit is also capped at
/// half of the process's file descriptors, leaving the rest for files and outgoing connections.
const CONNECTIONS_MAX: usize = 4096;
/// The maximum number of MQTT publishers, which do not count towards [`CONNECTIONS_MAX`].
const PUBLISHERS_MAX: usize = 4096;

/// Returns the limit on MQTT publishers, which may use a quarter of the process's file descriptors.
pub fn publishers_max() -> usize {
    os::descriptors_max().map_or(PUBLISHERS_MAX, |limit| PUBLISHERS_MAX.min(limit / 4))
}

/// A listening port.
pub struct Port {
    /// The address that other nodes dial.
    pub address: String,
    /// The bound port number.
    pub number: u16,
    pub incoming: Incoming,
    pub limiter: Arc<ConnectionLimiter>,
}

/// Opens the main port with `listener` and, if enabled, the HTTP-only port with `http_listener`.
///
/// Without TLS, the HTTP port binds to loopback unless `clients_insecure` is set; a local proxy can add
/// authentication. Failing to bind it is fatal only if it was configured explicitly.
pub async fn open_ports(
    config: &Config,
    process: &ProcessConfig,
    state_dir: &StateDir,
    listener: &dyn Listener,
    http_listener: &dyn Listener,
) -> Result<(Port, Option<Port>), NodeError> {
    let limiter =
        ConnectionLimiter::new(os::descriptors_max().map_or(CONNECTIONS_MAX, |limit| CONNECTIONS_MAX.min(limit / 2)));
    let listen_error =
        |(address, source): (String, io::Error)| NodeError::Listen { id: process.id.clone(), address, source };
    let (host, port) = process.bind_address();
    let mut main = Port::open(host, port, state_dir.previous_port(), &limiter, listener).await.map_err(listen_error)?;
    // Advertise the dial address if it differs from the listening address.
    if process.listen_address.is_some() {
        main.address = join_host_port(&process.host, process.port);
    }
    let host = if config.uses_tls() || config.clients_insecure { host } else { "127.0.0.1" };
    let open_http = |port| Port::open(host, port, state_dir.previous_http_port(), &limiter, http_listener);
    let http = match process.http_port {
        HttpPort::Off => None,
        HttpPort::Fixed(port) => Some(open_http(port).await.map_err(listen_error)?),
        HttpPort::Default => {
            match open_http(config.default_http_port(process).unwrap_or(0)).await.map_err(listen_error) {
                Ok(port) => Some(port),
                Err(error) => {
                    tracing::info!(%error, "cannot bind the default HTTP port; using a free port instead");
                    open_http(0).await.ok()
                }
            }
        }
    };
    Ok((main, http))
}

/// Opens the PostgreSQL port, if enabled, on the host of the main port, and publishes its address.
pub async fn open_postgres_port(
    process: &ProcessConfig,
    node: &NodeContext,
    limiter: &Arc<ConnectionLimiter>,
) -> Result<Option<Incoming>, NodeError> {
    let Some(port) = process.postgres_port else { return Ok(None) };
    let (host, _) = process.bind_address();
    let address = join_host_port(host, port);
    let opened = overlay_transport::listener::listen_raw(&address, Arc::clone(limiter)).await;
    let (bound, incoming) = opened.map_err(|source| NodeError::Listen { id: process.id.clone(), address, source })?;
    let address = join_host_port(host, bound.port());
    tracing::info!(address, "serving PostgreSQL");
    node.membership.state_dir().write_postgres_address(&address)?;
    Ok(Some(incoming))
}

/// Opens the listener for devices, if enabled, and publishes its address. `listener` must not use TLS.
pub async fn open_device_port(
    process: &ProcessConfig,
    node: &NodeContext,
    listener: &dyn Listener,
    limiter: &Arc<ConnectionLimiter>,
) -> Result<Option<Incoming>, NodeError> {
    let Some(address) = process.device_address.map(|address| address.to_string()) else { return Ok(None) };
    let opened = listener.listen(address.clone(), Arc::clone(limiter)).await;
    let (bound, incoming) = opened.map_err(|source| NodeError::Listen { id: process.id.clone(), address, source })?;
    let address = bound.to_string();
    tracing::info!(address, "accepting HTTP and MQTT from devices, without TLS");
    node.membership.state_dir().write_device_address(&address)?;
    Ok(Some(incoming))
}

impl Port {
    /// Also accepts connections from local processes on a Unix socket, if one can be created.
    pub fn with_unix_socket(self, config: &Config) -> Port {
        match HostDirectory::create(&config.state_dir).and_then(|dir| dir.listen(&self.address)) {
            Ok(listener) => {
                let local = unix_sockets::incoming(listener, Arc::clone(&self.limiter));
                Port { incoming: Box::pin(futures::stream::select(self.incoming, local)), ..self }
            }
            Err(error) if error.kind() == io::ErrorKind::Unsupported => self,
            Err(error) => {
                tracing::info!(%error, "cannot create a Unix socket in state_dir; local processes will connect over TCP");
                self
            }
        }
    }

    /// Binds a port. For port 0, tries the previous run's port first, so that other nodes find this one at its old
    /// address. The error includes the address.
    async fn open(
        host: &str,
        port: u16,
        previous_port: Option<u16>,
        limiter: &Arc<ConnectionLimiter>,
        listener: &dyn Listener,
    ) -> Result<Port, (String, io::Error)> {
        let listen = |address: String| listener.listen(address, Arc::clone(limiter));
        let limiter = Arc::clone(limiter);
        if let Some(previous_port) = previous_port.filter(|_| port == 0) {
            let address = join_host_port(host, previous_port);
            if let Ok((_, incoming)) = listen(address.clone()).await {
                return Ok(Port { address, number: previous_port, incoming, limiter });
            }
        }
        let address = join_host_port(host, port);
        match listen(address.clone()).await {
            Ok((bound, incoming)) => {
                Ok(Port { address: join_host_port(host, bound.port()), number: bound.port(), incoming, limiter })
            }
            Err(source) => Err((address, source)),
        }
    }
}
