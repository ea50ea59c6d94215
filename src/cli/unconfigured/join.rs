//! A node that joins a running overlay, or comes back to the one that it joined before.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use overlay_client::Client;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::plural::plural;
use overlay_core::{NodeId, Team};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::services::{JoinOffer, Welcome};
use tokio::time::{Instant, sleep, timeout};

use crate::cli::arguments::NodeArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::local_state::record::{JoinRecord, claim, to_be_again};
use crate::cli::local_state::{self, OwnAddress};
use crate::cli::target::{self, Target};
use crate::config::Config;
use crate::node::check_not_running;
use crate::node::membership::retirement::{RetiredDirectory, restore_replicas};

const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses of one name that are asked, and of peers that were known before.
const ASKED_MAX: usize = 32;
/// How long a node may take to admit this one: it probes the previous address, then tells the other members.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a new node waits for a cluster that is starting or changing its Leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Joins where it is invited, `HOST:PORT` with `#TOKEN`, or the cluster's key there, where the cluster has one; without an
/// invitation, where it was before. Gives the configuration of the node that is to run here.
pub fn join(arguments: &NodeArgs, invitation: Option<&str>) -> Result<(Config, NodeId), CliError> {
    let (name, secret) = invitation.map_or(("", ""), |text| text.split_once('#').unwrap_or((text, "")));
    let named = if name.is_empty() { Ok(Vec::new()) } else { addresses_of(name) };
    let key = ClusterKey::read(secret).unwrap_or_else(local_state::key);
    let wished = arguments.id.as_deref().map(NodeId::from);
    let is_meant = |before: &JoinRecord| wished.as_ref().is_none_or(|wished| *wished == before.id);
    // Another cluster on this machine may have taken over an address, and would admit the same user without a token.
    let must_share_key = invitation.is_none() && key.is_set();
    let runtime = target::runtime()?;
    let mut candidates = to_be_again(is_meant);
    let record = loop {
        let before = candidates.next();
        if let Some(before) = &before {
            let config = before.config(None)?;
            let checked = runtime.block_on(check_not_running(&config, &before.id));
            checked.map_err(|error| Target::of(config).node_error(&error))?;
            local_state::follow_port(&before.id, before.listening_port(), before.listening_port())?;
        }
        let mut peers: Vec<String> = match (&named, &before) {
            (Ok(named), _) => named.iter().map(SocketAddr::to_string).collect(),
            // A name may be gone with those who had it.
            (Err(_), Some(_)) => Vec::new(),
            (Err(error), None) => return Err(no_address(name, error)),
        };
        peers.extend(before.iter().flat_map(JoinRecord::peers));
        peers.truncate(ASKED_MAX);
        let place = own_address(arguments, &peers, before.as_ref())?;
        let offer = JoinOffer {
            id: before.as_ref().map(|before| before.id.clone()),
            admitted_ms: before.as_ref().map_or(0, JoinRecord::admitted_ms),
            name: wished.clone(),
            team: arguments.team.as_deref().map(Team::from),
            host: place.host.clone(),
            port: place.port,
            token: Some(secret.to_owned()),
        };
        let (record, key) = match (runtime.block_on(ask_patiently(&peers, offer, &key, must_share_key)), &before) {
            (Ok((welcome, leader)), _) => {
                eprintln!("{} joins team {} of the overlay that {leader} leads", welcome.id, welcome.team);
                let Welcome { id, team, neighbors, agreed, key } = welcome;
                let OwnAddress { host, port, listens_at } = place;
                (JoinRecord { id, team, host, port, listens_at, neighbors, agreed }, key)
            }
            (Err(failure), Some(before)) if failure.reason == Some(Reason::HasLeft) => {
                let config = before.config(None)?;
                let directory = RetiredDirectory::of_stopped(&config, &before.id);
                local_state::retire(
                    &config,
                    &before.id,
                    directory.map_err(|error| CliError::of(Exit::FAILED, &error))?,
                )?;
                continue;
            }
            // A member needs no permission to start: the first one back waits for the others.
            (Err(failure), Some(before)) if is_transient(&failure) => {
                eprintln!("nobody whom {} knows can be reached; it starts with what it was told last", before.id);
                (before.clone().at(&place), None)
            }
            (Err(_), None) if peers.is_empty() => {
                let error = CliError::new(Exit::UNREACHABLE, "no address of a cluster member is known");
                return Err(error.hint("overlay node --join HOST:PORT"));
            }
            (Err(failure), _) => return Err(CliError::from_failure(&failure, &peers.join(", "))),
        };
        record.keep(key.as_deref())?;
        claim(&record.id);
        match before {
            Some(before) => local_state::follow_port(&record.id, before.listening_port(), record.listening_port())?,
            None => match restore_replicas(&record.config(None)?, &record.id) {
                Ok(0) => {}
                Ok(count) => eprintln!("{} brings {} of a removed node", record.id, plural(count, "replica")),
                Err(error) => eprintln!("warning: the replicas of a removed node cannot be restored: {error}"),
            },
        }
        break record;
    };
    Ok((record.config(arguments.data.as_deref())?, record.id))
}

/// Returns whether the same request may succeed later, or at another node.
fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::Unavailable | FailureKind::DeadlineExceeded | FailureKind::Cancelled)
        || matches!(failure.reason, None | Some(Reason::NotTheLeader))
}

/// Asks to be admitted. A new node, which cannot start otherwise, waits for a Leader.
async fn ask_patiently(
    peers: &[String],
    offer: JoinOffer,
    key: &ClusterKey,
    must_share_key: bool,
) -> Result<(Welcome, NodeId), Failure> {
    if peers.is_empty() {
        return Err(Failure::unexplained(FailureKind::Unavailable, "no address is known"));
    }
    let (deadline, mut is_told) = (Instant::now() + LEADER_WAIT_MAX, false);
    loop {
        match ask(peers, &offer, key, must_share_key).await {
            Err(failure) if offer.id.is_none() && is_transient(&failure) && Instant::now() < deadline => {
                if !std::mem::replace(&mut is_told, true) {
                    eprintln!("waiting up to {} s for a Leader at {}", LEADER_WAIT_MAX.as_secs(), peers.join(", "));
                }
                sleep(RETRY_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

/// Asks the Leader that the first responding peer names. A restarted member falls back to that peer itself.
async fn ask(
    peers: &[String],
    offer: &JoinOffer,
    key: &ClusterKey,
    must_share_key: bool,
) -> Result<(Welcome, NodeId), Failure> {
    let check_key = async |client: &Client| {
        if !must_share_key {
            return Ok(());
        }
        // This call requires the key and changes nothing.
        let refusal = client.node().control(None, LOOK_TIMEOUT).await.err();
        refusal.filter(|failure| failure.reason == Some(Reason::ClusterKey)).map_or(Ok(()), Err)
    };
    let look = async |peer: &String| {
        let client = Client::new(peer).with_key(key.clone());
        let status = client.status(LOOK_TIMEOUT).await?;
        check_key(&client).await.map(|()| (status, client))
    };
    let ((status, asked), _) = select_ok(peers.iter().map(|peer| look(peer).boxed_local())).await?;
    let join = async |client: &Client| {
        let joined = timeout(JOIN_TIMEOUT, client.node().members().join(offer.clone())).await;
        joined.unwrap_or_else(|_| Err(Failure::new(Reason::Timeout, format!("{} does not respond", client.address()))))
    };
    let leader = status.members.iter().find(|member| member.process_id == status.leader);
    let leads_at = leader.map(|leader| &leader.announced_address).filter(|address| !address.is_empty());
    let welcome = match leads_at.map(|address| Client::new(address).with_key(key.clone())) {
        Some(leader) if check_key(&leader).await.is_ok() => match join(&leader).await {
            Err(failure) if offer.id.is_some() && is_transient(&failure) => join(&asked).await,
            joined => joined,
        },
        _ => join(&asked).await,
    };
    Ok((welcome?, status.leader))
}

/// Every address of a name: there may be several nodes of one.
fn addresses_of(name: &str) -> std::io::Result<Vec<SocketAddr>> {
    let found: Vec<SocketAddr> = name.to_socket_addrs()?.collect();
    if found.is_empty() { Err(std::io::Error::other("there is nobody of that name")) } else { Ok(found) }
}

fn no_address(name: &str, error: &std::io::Error) -> CliError {
    CliError::caused(Exit::USAGE, format!("{name:?} is no address of a node"), error)
        .hint("write HOST:PORT, and behind it #TOKEN where `overlay join-token` gave one")
}

/// Where others are to dial this node: as was said, else where this host can be reached from them, at a free port, that of
/// before if nobody has it.
fn own_address(arguments: &NodeArgs, peers: &[String], before: Option<&JoinRecord>) -> Result<OwnAddress, CliError> {
    if let Some(address) = &arguments.advertise {
        return Ok(OwnAddress::advertised(address));
    }
    if let Some(before) = before.filter(|before| before.listens_at.is_some()) {
        let JoinRecord { host, port, listens_at, .. } = before.clone();
        return Ok(OwnAddress { host, port, listens_at });
    }
    // Nothing is sent: the system only says which way it would go.
    let way_to = |peer: &String| {
        let there = peer.to_socket_addrs().ok()?.next()?;
        let any = if there.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(there).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let known = || before.and_then(|before| before.host.parse().ok());
    let host: IpAddr = peers.iter().find_map(way_to).or_else(known).unwrap_or(Ipv4Addr::LOCALHOST.into());
    OwnAddress::free(host, before.map(|before| before.port))
        .map_err(|error| CliError::caused(Exit::FAILED, format!("no port of {host} is free"), &error))
}
