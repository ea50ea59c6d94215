//! Takes a connection from its first byte to an authorized session, or handles its cancel request.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use overlay_transport::connector::{Caller, Connection};
use overlay_transport::credential::{Credential, TOKEN_PREFIX};
use overlay_transport::principal::Principal;
use overlay_transport::tls::NodeTls;
use pgwire::messages::cancel::CancelRequest;
use pgwire::messages::startup::{
    Authentication, BackendKeyData, GssEncRequest, NegotiateProtocolVersion, SecretKey, SslRequest, Startup,
};
use pgwire::messages::{DecodeContext, Message, PgWireFrontendMessage, ProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::error::{Error, INVALID_AUTHORIZATION, PROTOCOL_VIOLATION, Result};
use super::session::Session;
use super::settings::Settings;
use super::socket::Socket;
use super::{CancelKey, Server};

/// The time for the startup message, including TLS, and then again for the password. A client that prompts for a
/// password reconnects afterwards.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a message before authorization. Clients send about 100 bytes.
const STARTUP_BYTES_MAX: usize = 2 << 10;
/// A client may ask for GSSAPI encryption and for TLS before it sends the startup message.
const STARTUP_PACKETS_MAX: usize = 3;

/// The user whose password is the cluster key. In a cluster without TLS, no other user has a password or may write.
const OPERATOR: &str = "operator";

/// An authorized client. Dropping it invalidates its cancel key.
pub struct Login {
    pub server: Arc<Server>,
    pub caller: Caller,
    password: Option<String>,
    is_operator: bool,
    cancel_key: CancelKey,
}

impl Login {
    /// Checks the credentials again. A failure ends the session.
    pub async fn authorize(&self) -> Result<Principal> {
        let access = &self.server.access;
        let password = self.password.as_deref();
        let principal = match self.is_operator {
            true => access.authorize_operator(password),
            false => access.authorize_reader(&self.caller, password).await,
        };
        if principal.is_ok()
            && let Some(lease) = &self.caller.lease
        {
            lease.mark_authorized();
        }
        principal.map_err(|failure| Error::from(failure).fatal())
    }

    /// Returns the access token, unless the client has the cluster key or no credential.
    pub fn token(&self) -> Option<Credential> {
        self.password.as_deref().and_then(Credential::token)
    }

    pub fn process_id(&self) -> i32 {
        self.cancel_key.0
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        self.server.cancel_signals.lock().remove(&self.cancel_key);
    }
}

/// Serves a connection until it ends.
pub async fn serve_connection(server: Arc<Server>, connection: Connection) {
    let caller = connection.caller().clone();
    let negotiation = timeout(STARTUP_TIMEOUT, negotiate(server.tls.as_ref(), connection));
    let Ok(Ok((connection, packet, is_encrypted))) = negotiation.await else { return };
    let mut socket = Socket::new(connection, caller.lease.clone());
    let session = async {
        if packet.len() == 16 && CancelRequest::is_cancel_request_packet(&packet) {
            let mut key = &packet[8..];
            if let Some(signal) = server.cancel_signals.lock().get(&(key.get_i32(), key.get_i32())) {
                signal.send_replace(());
            }
            return Ok(());
        }
        if server.tls.is_some() && !is_encrypted {
            return Err(Error::new(INVALID_AUTHORIZATION, "this server requires TLS; use sslmode=verify-full"));
        }
        let login = timeout(STARTUP_TIMEOUT, read_login(server, caller, &mut socket, packet));
        let (login, startup) = login.await.map_err(io::Error::from)??;
        let settings = log_in(&login, &startup, &mut socket).await?;
        Session::new(login, settings, &mut socket).run().await
    };
    let outcome = session.await;
    socket.close(outcome).await;
}

/// Answers requests for encryption. Returns the connection, the first other packet, and whether TLS is in use.
///
/// Reads no byte beyond a packet, so that plain text injected before the handshake never counts as encrypted.
async fn negotiate(tls: Option<&NodeTls>, mut connection: Connection) -> io::Result<(Connection, BytesMut, bool)> {
    let mut is_encrypted = false;
    for _ in 0..STARTUP_PACKETS_MAX {
        let length = connection.read_u32().await?;
        if !(8..=STARTUP_BYTES_MAX).contains(&(length as usize)) {
            break;
        }
        let mut packet = BytesMut::zeroed(length as usize);
        packet[..4].copy_from_slice(&length.to_be_bytes());
        connection.read_exact(&mut packet[4..]).await?;
        let wants_tls = SslRequest::is_ssl_request_packet(&packet);
        if !wants_tls && !GssEncRequest::is_gss_enc_request_packet(&packet) {
            return Ok((connection, packet, is_encrypted));
        }
        let tls = tls.filter(|_| wants_tls && !is_encrypted);
        connection.write_u8(if tls.is_some() { b'S' } else { b'N' }).await?;
        connection.flush().await?;
        if let Some(tls) = tls {
            (connection, is_encrypted) = (Connection::new(tls.accept(connection).await?), true);
        }
    }
    Err(ErrorKind::InvalidData.into())
}

/// Reads the startup message and the password.
async fn read_login(
    server: Arc<Server>,
    caller: Caller,
    socket: &mut Socket,
    mut packet: BytesMut,
) -> Result<(Login, Startup)> {
    let startup = Startup::decode(&mut packet, &DecodeContext::default())?;
    let mut startup = startup.ok_or_else(|| Error::new(PROTOCOL_VIOLATION, "incomplete startup message"))?;
    let extensions = startup.parameters.extract_if(.., |name, _| name.starts_with("_pq_."));
    let extensions: Vec<String> = extensions.map(|(name, _)| name).collect();
    if startup.protocol_number_minor > 0 || !extensions.is_empty() {
        socket.send(NegotiateProtocolVersion::new(ProtocolVersion::PROTOCOL3_0.into(), extensions))?;
    }
    let is_operator = startup.parameters.get("user").is_some_and(|user| user == OPERATOR);
    let password = if server.tls.is_some() || is_operator { Some(read_password(socket).await?) } else { None };
    // With TLS, the user name of a token is arbitrary.
    let has_token = server.tls.is_some() && password.as_ref().is_some_and(|text| text.starts_with(TOKEN_PREFIX));
    let is_operator = is_operator && !has_token;
    let mut random = [0; 8];
    (server.entropy)(&mut random)?;
    let process_id = (&random[..4]).get_i32() & i32::MAX;
    let secret = (&random[4..]).get_i32();
    Ok((Login { server, caller, password, is_operator, cancel_key: (process_id, secret) }, startup))
}

/// Authorizes the client. On a node that is still synchronising, this may take longer than [`STARTUP_TIMEOUT`].
async fn log_in(login: &Login, startup: &Startup, socket: &mut Socket) -> Result<Settings> {
    let (process_id, secret) = login.cancel_key;
    login.authorize().await?;
    socket.send(Authentication::Ok)?;
    let settings = Settings::from_startup(&startup.parameters)?;
    login.server.cancel_signals.lock().insert(login.cancel_key, socket.cancel_signal.clone());
    socket.send(BackendKeyData::new(process_id, SecretKey::I32(secret)))?;
    Ok(settings)
}

async fn read_password(socket: &mut Socket) -> Result<String> {
    socket.send(Authentication::CleartextPassword)?;
    socket.flush().await?;
    match socket.receive(STARTUP_BYTES_MAX).await? {
        PgWireFrontendMessage::PasswordMessageFamily(message) => Ok(message.into_password()?.password),
        _ => Err(Error::new(PROTOCOL_VIOLATION, "expected a password")),
    }
}
