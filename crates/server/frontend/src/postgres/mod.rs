//! Serves SQL over version 3.0 of the PostgreSQL protocol, for psql, Grafana, pandas, R and JDBC.
//!
//! `pgwire` encodes and decodes the messages. The session loop is Overlay's own, so that every buffer and table has a
//! limit, and rows are encoded in batches under the CPU scheduler.
//!
//! - `startup` negotiates TLS and checks credentials; `session` then handles the messages that `socket` reads.
//! - `statement` separates session commands, which may change `settings`, from queries.
//! - `parameters` binds values, and `session_values` substitutes settings. The engine provides `pg_catalog`.
//! - `cursor` runs a query, and `rows` encodes its result.
//! - `copy` has the formats of `COPY`, and `copy_in` converts its input for the importer.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use overlay_transport::access_control::AccessControl;
use overlay_transport::connector::Incoming;
use overlay_transport::tls::NodeTls;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Imports, Service};

mod copy;
mod copy_in;
mod cursor;
mod error;
mod parameters;
mod rows;
mod session;
mod session_values;
mod settings;
mod socket;
mod startup;
mod statement;
mod transaction;

/// A function that fills a buffer with unguessable bytes.
type Entropy = Arc<dyn Fn(&mut [u8]) -> io::Result<()> + Send + Sync>;
/// The process id and the secret with which a client cancels the statements of its session. Both are random.
type CancelKey = (i32, i32);

/// The state that all sessions share.
struct Server {
    service: Service,
    imports: Imports,
    access: Arc<AccessControl>,
    /// If set, sessions need TLS and a password.
    tls: Option<NodeTls>,
    entropy: Entropy,
    /// One entry per authorized session.
    cancel_signals: Mutex<BTreeMap<CancelKey, watch::Sender<()>>>,
}

/// Serves connections until `closed` completes, which also ends all sessions.
pub async fn serve(
    mut incoming: Incoming,
    service: Service,
    imports: Imports,
    access: Arc<AccessControl>,
    tls: Option<NodeTls>,
    entropy: Entropy,
    closed: impl Future<Output = ()>,
) {
    let server = Arc::new(Server { service, imports, access, tls, entropy, cancel_signals: Mutex::default() });
    let mut sessions = JoinSet::new();
    let mut closed = pin!(closed);
    loop {
        tokio::select! {
            () = &mut closed => return,
            Some(_) = sessions.join_next() => {}
            Some(accepted) = incoming.next() => {
                if let Ok(connection) = accepted {
                    sessions.spawn(startup::serve_connection(Arc::clone(&server), connection));
                }
            }
        }
    }
}
