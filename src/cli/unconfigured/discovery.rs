//! Forms one cluster from nodes that all run `overlay node --join NAME:PORT` and share the cluster key.
//!
//! A new node listens on its address with a placeholder, and probes the other addresses of the name in rounds. It joins
//! through any running node. If a new node waits at every address, the one with the lowest founds the cluster, as in
//! Akka's Cluster Bootstrap.
//!
//! Invariants:
//! - No node founds while a listed address is silent, because a member with state may be about to start there.
//! - A node reports that it is starting before the round that lets it found. Of two nodes that reach each other, at most
//!   one therefore founds, whatever the timing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use futures::future::join_all;
use overlay_config::Config;
use overlay_core::NodeId;
use overlay_runtime::state_dir;
use overlay_storage::Disk;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::bootstrap;
use super::join::{BUSY_WAIT_MAX, invalid_address_error, join, local_ip_for, resolve};
use crate::cli::access::TLS_SCHEME;
use crate::cli::arguments::NodeArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::local_state::{self, NodeAddress, record, removals};
use crate::cli::target;

/// The file of the state directory that has the name through which the node was started.
const NAME_FILE: &str = "discovery";
/// A malformed request, which a running node rejects at once, with or without TLS.
const PROBE: &[u8] = b"overlay?\r\n\r\n";
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const ROUND_DELAY: Duration = Duration::from_millis(500);
/// How long a node must remain the only candidate. Nodes that start with it need this time to appear in the name.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// How long a node may take to listen again after closing its placeholder, or to return to the name after a restart.
const REBIND_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a node waits for the name to list it, or any node that responds.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(30);
const CONCURRENT_PROBES_MAX: usize = 64;
const CALLERS_MAX: usize = 1024;
/// The number of addresses that a new node asks for the Leader.
const CONTACTS_MAX: usize = 4;

/// The runtime that serves the placeholder until the node is about to listen.
static PLACEHOLDER: Mutex<Option<Runtime>> = Mutex::new(None);

/// The result of probing an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// No node responds, and none is expected.
    Absent,
    /// No node responds at an address of another host that the name lists.
    Silent,
    /// A placeholder, with the address that it regards as its own.
    Waiting(SocketAddr),
    /// A node that is about to found or join, does not respond, or runs at an address that the name does not list.
    Busy,
    Running,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Join(SocketAddr),
    Wait,
    /// Report that this node is starting, and probe again.
    Claim,
    Found,
}

/// The state that a node shares with its placeholder.
#[derive(Default)]
struct Placeholder {
    is_starting: bool,
    /// The hosts that have connected. The name may not list them yet.
    callers: BTreeSet<IpAddr>,
}

/// Returns the `NAME:PORT` of `--join`, unless it has an IP address or a token, or this host lacks the cluster key.
pub fn shared_name(arguments: &NodeArgs) -> Option<&str> {
    let name = arguments.join.as_deref()?.trim_start_matches(TLS_SCHEME);
    let (_, port) = name.rsplit_once(':')?;
    let is_name = port.parse::<u16>().is_ok() && name.parse::<SocketAddr>().is_err();
    (is_name && local_state::key().is_set()).then_some(name)
}

/// Closes the placeholder, if there is one, so that the node can listen.
pub fn release_port() {
    PLACEHOLDER.lock().take();
}

/// Founds, joins or resumes the cluster of `name`.
pub fn start(arguments: &NodeArgs, name: &str) -> Result<(Config, NodeId), CliError> {
    let name_path = local_state::state_path().join(NAME_FILE);
    let has_name = fs::read_to_string(&name_path).is_ok_and(|stored| stored == name);
    let is_founder = local_state::generated_config_path().exists() && (has_name || !record::exists());
    let is_locked = |config: Config| config.processes.keys().any(|id| state_dir::is_locked(&config, id));
    let (config, id) = if !is_founder && !record::exists() {
        removals::check(&local_state::state_path(), arguments.id.as_deref())?;
        discover(arguments, name)?
    } else {
        let started = Instant::now();
        let mut lookup = resolve(name);
        while lookup.is_err() && has_name && arguments.advertise.is_none() && started.elapsed() < LOOKUP_WAIT_MAX {
            thread::sleep(ROUND_DELAY);
            lookup = resolve(name);
        }
        let listed = BTreeSet::from_iter(lookup.unwrap_or_default());
        let own = own_address(arguments, &listed);
        let is_listed = own.is_some_and(|own| listed.contains(&own));
        let may_resume = has_name || (is_founder && is_listed);
        if !may_resume || local_state::load_config().is_some_and(is_locked) {
            return join(arguments, arguments.join.as_deref(), &[]);
        }
        let moved = with_address(arguments, own);
        // A member contacts only its stored peers, because the name may also list a second cluster. If they have all
        // moved, the running node finds them.
        let outcome = if is_founder { bootstrap::resume(&moved) } else { join(&moved, None, &[]) };
        match outcome {
            // The member has learned that it was removed or replaced.
            Err(_) if !is_founder && !record::exists() => return start(arguments, name),
            outcome => outcome?,
        }
    };
    // A node on an arbitrary port must not take the name's port from another node of its host when it restarts.
    if !has_name && config.process(&id).is_some_and(|process| process.listen_address.is_some()) {
        let result = Disk::default().replace(&name_path, name.as_bytes());
        result.map_err(CliError::context(format!("cannot write {}", name_path.display())))?;
    }
    Ok((config, id))
}

/// Probes the addresses of `name` until this new node can join or found a cluster.
fn discover(arguments: &NodeArgs, name: &str) -> Result<(Config, NodeId), CliError> {
    let runtime = target::io_runtime()?;
    let has_tls = local_state::installed_tls_dir().is_some();
    let placeholder = Arc::new(Mutex::new(Placeholder::default()));
    let listen = |address: &SocketAddr| runtime.block_on(listen(arguments, *address, &placeholder)).is_some();
    // No other host could join a founder that creates its own certificate.
    let may_found = |address: &SocketAddr| arguments.plaintext || has_tls || address.ip().is_loopback();
    let started = Instant::now();
    let mut listed: BTreeSet<SocketAddr> = BTreeSet::new();
    let mut listed_at = BTreeMap::new();
    let mut busy_at = BTreeMap::new();
    let mut awaited = Vec::new();
    let mut own = None;
    let mut claimed_at = None;
    eprintln!("looking for other nodes at {name}");
    let contact = loop {
        let lookup = resolve(name);
        listed.extend(lookup.iter().flatten().copied());
        listed_at.extend(lookup.iter().flatten().map(|address| (*address, Instant::now())));
        // A name that cannot be looked up may still list the same addresses.
        listed_at.retain(|_, at| lookup.is_err() || at.elapsed() < REBIND_TIME_MAX);
        if own.is_none() && record::check_readable().is_ok() {
            own = own_address(arguments, &listed).filter(|own| listed.contains(own) && may_found(own) && listen(own));
        }
        let mut addresses = listed.clone();
        if let Some(own) = own {
            addresses.extend(placeholder.lock().callers.iter().map(|ip| SocketAddr::new(*ip, own.port())));
            addresses.remove(&own);
        }
        let claimed_for = claimed_at.as_ref().map(Instant::elapsed);
        let mut seen = runtime.block_on(probe_in_order(addresses, own));
        for (address, presence) in &mut seen {
            match *presence {
                // Joining would send the key to a host that only connected.
                Presence::Running if !listed.contains(&*address) => *presence = Presence::Busy,
                Presence::Busy => drop(busy_at.insert(*address, Instant::now())),
                Presence::Absent if busy_at.get(&*address).is_some_and(|at| at.elapsed() < REBIND_TIME_MAX) => {
                    *presence = Presence::Busy;
                }
                Presence::Absent if listed_at.contains_key(&*address) && is_other_host(*address, own) => {
                    *presence = Presence::Silent;
                }
                _ => {}
            }
        }
        let silent = seen.iter().filter(|(_, presence)| *presence == Presence::Silent);
        let silent = Vec::from_iter(silent.map(|(address, _)| address.to_string()));
        if silent != awaited && started.elapsed() >= SETTLING_TIME {
            awaited = silent;
            if !awaited.is_empty() {
                eprintln!("waiting for {}, where a member with data may start", awaited.join(", "));
            }
        }
        match decide(own, &seen, claimed_for) {
            Step::Join(contact) => break Some(contact),
            Step::Found => break None,
            Step::Claim => claimed_at = claimed_at.or(Some(Instant::now())),
            Step::Wait => claimed_at = None,
        }
        placeholder.lock().is_starting = claimed_at.is_some();
        let is_alone = own.is_none() && seen.iter().all(|(_, presence)| *presence == Presence::Absent);
        let wait_max = if is_alone { LOOKUP_WAIT_MAX } else { BUSY_WAIT_MAX };
        if started.elapsed() > wait_max {
            lookup.map_err(|error| invalid_address_error(name, &error))?;
            let message = format!("no cluster was found at {name} within {} s", wait_max.as_secs());
            let hint = match awaited.as_slice() {
                [] => "a node starts one only if the name lists its address, and it has --plaintext or a certificate"
                    .into(),
                silent => format!(
                    "start the nodes at {}. To begin a new cluster without them, remove them from the name, or start \
                     one node with --advertise instead of --join",
                    silent.join(", ")
                ),
            };
            return Err(CliError::new(Exit::UNREACHABLE, message).hint(hint));
        }
        thread::sleep(ROUND_DELAY);
    };
    placeholder.lock().is_starting = true;
    // The name may list this node later.
    let own = own.or_else(|| own_address(arguments, &listed).filter(listen));
    let arguments = with_address(arguments, own);
    *PLACEHOLDER.lock() = Some(runtime);
    let Some(contact) = contact else { return bootstrap::start_new(&arguments) };
    if has_tls {
        // The node may have to dial the name, which must not lead to its own placeholder.
        release_port();
    }
    let mut contacts = vec![contact];
    contacts.extend(listed.into_iter().filter(|address| *address != contact && Some(*address) != own));
    contacts.truncate(CONTACTS_MAX);
    join(&arguments, arguments.join.as_deref(), &contacts)
}

/// Chooses the step after a round. `own` is `None` if this node may not found a cluster, and `claimed_for` is how long
/// it had reported that it is starting when the round began.
fn decide(own: Option<SocketAddr>, seen: &[(SocketAddr, Presence)], claimed_for: Option<Duration>) -> Step {
    if let Some((address, _)) = seen.iter().find(|(_, presence)| *presence == Presence::Running) {
        return Step::Join(*address);
    }
    let prevents_founding = |presence| matches!(presence, Presence::Busy | Presence::Silent) || precedes(presence, own);
    if own.is_none() || seen.iter().any(|(_, presence)| prevents_founding(*presence)) {
        return Step::Wait;
    }
    if claimed_for.is_some_and(|time| time >= SETTLING_TIME) { Step::Found } else { Step::Claim }
}

/// Returns whether a listed address is one at which another host's node would listen. A node listens in one address family,
/// although the name may list its host in both.
fn is_other_host(address: SocketAddr, own: Option<SocketAddr>) -> bool {
    own.is_some_and(|own| own.is_ipv4() == address.is_ipv4()) && local_ip_for(address) != Some(address.ip())
}

/// Returns whether a waiting node would found the cluster before this one.
fn precedes(presence: Presence, own: Option<SocketAddr>) -> bool {
    matches!(presence, Presence::Waiting(other) if own.is_none_or(|own| other < own))
}

/// Probes in growing batches until the next step is certain. Most nodes stop after the first address.
async fn probe_in_order(addresses: BTreeSet<SocketAddr>, own: Option<SocketAddr>) -> Vec<(SocketAddr, Presence)> {
    let is_decisive = |(_, presence): &(_, Presence)| *presence == Presence::Running || precedes(*presence, own);
    let mut seen = Vec::new();
    while seen.len() < addresses.len() && !seen.iter().any(is_decisive) {
        let batch_size = CONCURRENT_PROBES_MAX.min(3 * seen.len() + 1);
        let batch: Vec<SocketAddr> = addresses.iter().skip(seen.len()).take(batch_size).copied().collect();
        let presences = join_all(batch.iter().map(|address| probe(*address, own))).await;
        seen.extend(batch.into_iter().zip(presences));
    }
    seen
}

async fn probe(address: SocketAddr, own: Option<SocketAddr>) -> Presence {
    let Ok(Ok(mut stream)) = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await else { return Presence::Absent };
    let _ = stream.write_all(PROBE).await;
    let mut response = [0; 128];
    let Ok(length) = timeout(PROBE_TIMEOUT, stream.read(&mut response)).await else { return Presence::Busy };
    let response = String::from_utf8_lossy(&response[..length.unwrap_or(0)]);
    let (state, other) = response.trim_end().split_once(' ').unwrap_or_default();
    match other.parse::<SocketAddr>() {
        // The name may list several addresses of a host, including this one.
        Ok(other) if Some(other) == own => Presence::Waiting(other),
        Ok(other) if state == "waiting" => Presence::Waiting(other),
        Ok(_) => Presence::Busy,
        Err(_) => Presence::Running,
    }
}

/// Starts the placeholder, which answers each probe with `waiting ADDRESS` or `starting ADDRESS`.
async fn listen(arguments: &NodeArgs, own: SocketAddr, placeholder: &Arc<Mutex<Placeholder>>) -> Option<()> {
    let bind_address = NodeAddress::advertised(&own.to_string(), arguments.plaintext).bind_address?;
    let listener = TcpListener::bind(bind_address).await.ok()?;
    let placeholder = Arc::clone(placeholder);
    tokio::spawn(async move {
        loop {
            let Ok((mut stream, caller)) = listener.accept().await else {
                tokio::time::sleep(ROUND_DELAY).await;
                continue;
            };
            let mut state = placeholder.lock();
            if state.callers.len() < CALLERS_MAX {
                state.callers.insert(caller.ip().to_canonical());
            }
            let response = format!("{} {own}\n", if state.is_starting { "starting" } else { "waiting" });
            tokio::spawn(timeout(PROBE_TIMEOUT, async move {
                // Closing a socket with unread data could discard the response.
                stream.read_exact(&mut [0; PROBE.len()]).await?;
                stream.write_all(response.as_bytes()).await
            }));
        }
    });
    Some(())
}

/// Returns this node's address, preferably a listed one: `--advertise`, or else the name's port, if it is unused, on an
/// interface other than loopback.
fn own_address(arguments: &NodeArgs, listed: &BTreeSet<SocketAddr>) -> Option<SocketAddr> {
    let local_address = |peer: &SocketAddr| Some(SocketAddr::new(local_ip_for(*peer)?, peer.port()));
    let candidates: Vec<SocketAddr> = match &arguments.advertise {
        Some(address) => resolve(address).ok()?,
        None => listed.iter().filter_map(local_address).filter(|address| !address.ip().is_loopback()).collect(),
    };
    let own = *candidates.iter().find(|address| listed.contains(*address)).or(candidates.first())?;
    std::net::TcpStream::connect_timeout(&own, PROBE_TIMEOUT).is_err().then_some(own)
}

/// Advertises `own`, unless the user has chosen an address.
fn with_address(arguments: &NodeArgs, own: Option<SocketAddr>) -> NodeArgs {
    let advertise = arguments.advertise.clone().or(own.map(|own| own.to_string()));
    NodeArgs { advertise, ..arguments.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 60_051))
    }

    fn waiting(host: u8) -> (SocketAddr, Presence) {
        (address(host), Presence::Waiting(address(host)))
    }

    #[test]
    fn lowest_waiting_node_founds_after_the_settling_time() {
        let own = Some(address(2));
        let seen = [(address(1), Presence::Absent), waiting(3)];
        assert_eq!(decide(own, &seen, None), Step::Claim);
        assert_eq!(decide(own, &seen, Some(SETTLING_TIME / 2)), Step::Claim);
        assert_eq!(decide(own, &seen, Some(SETTLING_TIME)), Step::Found);
    }

    #[test]
    fn lower_busy_or_silent_node_prevents_founding() {
        for other in [waiting(1), (address(3), Presence::Busy), (address(3), Presence::Silent)] {
            assert_eq!(decide(Some(address(2)), &[other], Some(SETTLING_TIME)), Step::Wait);
        }
    }

    #[test]
    fn unlisted_node_never_founds() {
        assert_eq!(decide(None, &[], Some(SETTLING_TIME)), Step::Wait);
    }

    #[test]
    fn every_node_joins_a_running_node() {
        let seen = [waiting(2), (address(3), Presence::Busy), (address(4), Presence::Running)];
        for own in [None, Some(address(1)), Some(address(5))] {
            assert_eq!(decide(own, &seen, Some(SETTLING_TIME)), Step::Join(address(4)));
        }
    }
}
