//! Joins a running cluster, or rejoins the one that this node joined before.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use overlay_client::Client;
use overlay_config::Config;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::plural::plural;
use overlay_core::{NodeId, Team};
use overlay_node::check_not_running;
use overlay_node::members::retirement::{RetiredDirectory, restore_replicas};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::services::{JoinAcceptance, JoinApplication};
use overlay_transport::tls::verify_directory;
use tokio::time::{Instant, sleep, timeout};

use crate::cli::access::{ClusterAccess, TLS_SCHEME};
use crate::cli::arguments::NodeArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::local_state::record::{JoinRecord, claim, claim_resumable};
use crate::cli::local_state::{self, NodeAddress, removals};
use crate::cli::target::{self, Target};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of peers to contact, counting both resolved addresses and previously known members.
const PEERS_MAX: usize = 32;
/// The delay before each further peer is contacted, so that a cluster that responds receives few calls.
const PEER_DELAY: Duration = Duration::from_millis(200);
/// Timeout for a member's join request. It allows time for the Leader to probe this node's previous address and to
/// notify the other members.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a new node's request, which may be one of hundreds. The Leader undoes an abandoned admission.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new node waits for a cluster that is starting or changing its Leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(20);
/// How long it waits instead if other nodes are known to be there.
pub(super) const BUSY_WAIT_MAX: Duration = Duration::from_secs(300);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(4);

/// Joins a cluster and returns the configuration and id of this node.
///
/// `invitation` is `HOST:PORT`, followed by `#TOKEN` or `#KEY` if the cluster has a key. Without an invitation, the
/// node rejoins its previous cluster. `contacts` replace the addresses of `HOST`; a node runs at the first, if any.
pub fn join(
    arguments: &NodeArgs,
    invitation: Option<&str>,
    contacts: &[SocketAddr],
) -> Result<(Config, NodeId), CliError> {
    let (peer_address, secret) = invitation.map_or(("", ""), |text| text.split_once('#').unwrap_or((text, "")));
    let tls_dir = local_state::installed_tls_dir();
    let requires_tls = peer_address.starts_with(TLS_SCHEME)
        || local_state::load_config().is_some_and(|config| config.tls && !arguments.plaintext);
    let peer_address = peer_address.trim_start_matches(TLS_SCHEME);
    if requires_tls && tls_dir.is_none() {
        let error = CliError::new(Exit::USAGE, "the cluster uses TLS, but there is no certificate in .overlay/tls");
        return Err(
            error.hint("run `overlay cluster tls init HOST` on the first host, and copy the files that it names")
        );
    }
    let resolved =
        if peer_address.is_empty() || !contacts.is_empty() { Ok(contacts.to_vec()) } else { resolve(peer_address) };
    let wait_max = if contacts.is_empty() { LEADER_WAIT_MAX } else { BUSY_WAIT_MAX };
    let key = ClusterKey::parse(secret).unwrap_or_else(local_state::key);
    let requested_id = arguments.id.as_deref().map(NodeId::from);
    let matches_id = |record: &JoinRecord| requested_id.as_ref().is_none_or(|requested| *requested == record.id);
    // When rejoining, contact only nodes that have the same key. A stored address may now belong to another cluster on
    // this machine, which would admit the same user without a token.
    let must_share_key = invitation.is_none() && key.is_set();
    // A node authenticates with the key, even if its user has an access token.
    let access = ClusterAccess { credential: key.clone().into(), ..ClusterAccess::new(tls_dir.as_deref(), key)? };
    let runtime = target::io_runtime()?;
    let mut candidates = claim_resumable(matches_id);
    let record = loop {
        let previous = candidates.next();
        if let Some(previous) = &previous {
            let config = previous.config(None)?;
            let check_result = runtime.block_on(check_not_running(&config, &previous.id));
            check_result.map_err(|error| Target::from_config(config).node_error(&error))?;
            local_state::rename_node_dir(&previous.id, previous.listening_port(), previous.listening_port())?;
        }
        if previous.is_none() {
            removals::check(&local_state::state_path(), arguments.id.as_deref())?;
        }
        let mut peers: Vec<String> = match (&resolved, &previous) {
            // The certificate may be for the name, and not for the addresses that it resolves to.
            (Ok(resolved), _) if tls_dir.is_some() && !resolved.is_empty() => {
                contacts.iter().map(SocketAddr::to_string).chain([peer_address.to_owned()]).collect()
            }
            (Ok(resolved), _) => resolved.iter().map(SocketAddr::to_string).collect(),
            // The host name may no longer resolve because its nodes are gone, so rely on the stored peers.
            (Err(_), Some(_)) => Vec::new(),
            (Err(error), None) => return Err(invalid_address_error(peer_address, error)),
        };
        peers.extend(previous.iter().flat_map(JoinRecord::peers));
        peers.truncate(PEERS_MAX);
        let address = choose_address(arguments, &peers, previous.as_ref())?;
        if let Some(dir) = &tls_dir {
            // Checked before the node becomes a member and its token is used up.
            let hint =
                format!("run `overlay cluster tls init {}` on the first host, or change --advertise", address.host);
            let validity = verify_directory(dir, &address.host)
                .map_err(|error| CliError::from_error(Exit::USAGE, &error).hint(hint.clone()))?;
            if previous.is_none() && !validity.contains(overlay_host::os::unix_time()) {
                let message = format!("the certificate in {} is not valid at this machine's date", dir.display());
                return Err(CliError::new(Exit::USAGE, message).hint(hint));
            }
        }
        let application = JoinApplication {
            id: previous.as_ref().map(|record| record.id.clone()),
            admitted_ms: previous.as_ref().map_or(0, JoinRecord::admitted_ms),
            name: requested_id.clone(),
            team: arguments.team.as_deref().map(Team::from),
            host: address.host.clone(),
            port: address.port,
            token: Some(secret.to_owned()),
            contact: None,
            cluster: previous.as_ref().and_then(JoinRecord::cluster_id),
        };
        let response =
            runtime.block_on(request_join_with_retry(&peers, application, &access, must_share_key, wait_max));
        let (record, key) = match (response, &previous) {
            (Ok((acceptance, leader)), _) => {
                eprintln!("{} joins team {} of the cluster led by {leader}", acceptance.id, acceptance.team);
                let JoinAcceptance { id, team, neighbors, shared_config, key } = acceptance;
                let NodeAddress { host, port, bind_address } = address;
                (JoinRecord { id, team, host, port, listens_at: bind_address, neighbors, shared_config }, key)
            }
            (Err(failure), Some(previous)) if failure.reason == Some(Reason::HasLeft) => {
                let config = previous.config(None)?;
                let directory = RetiredDirectory::for_stopped_node(&config, &previous.id);
                let directory = directory.map_err(CliError::failed)?;
                local_state::retire(&config, &previous.id, directory)?;
                continue;
            }
            (Err(failure), Some(previous)) if failure.reason == Some(Reason::Replaced) => {
                local_state::set_aside_replaced(&previous.config(None)?, &previous.id)?;
                continue;
            }
            // An existing member needs no permission to start: the first one to restart waits for the others.
            (Err(failure), Some(previous)) if is_transient(&failure) => {
                eprintln!("no known peer of {} is reachable; starting with the stored configuration", previous.id);
                (previous.clone().with_address(&address), None)
            }
            (Err(_), None) if peers.is_empty() => {
                let error = CliError::new(Exit::UNREACHABLE, "no address of a cluster member is known");
                return Err(error.hint("specify one with `overlay node --join HOST:PORT`"));
            }
            (Err(failure), _) => return Err(CliError::from_failure(&failure, &peers.join(", "))),
        };
        record.save(key.as_deref())?;
        claim(&record.id);
        match previous {
            Some(previous) => {
                local_state::rename_node_dir(&record.id, previous.listening_port(), record.listening_port())?
            }
            None => match restore_replicas(&record.config(None)?, &record.id) {
                Ok(0) => {}
                Ok(count) => eprintln!("{} restored {} from a removed node", record.id, plural(count, "replica")),
                Err(error) => eprintln!("warning: cannot restore the replicas of a removed node: {error}"),
            },
        }
        break record;
    };
    Ok((record.config(arguments.data.as_deref())?, record.id))
}

/// Returns whether the same request may succeed later, or at another node.
fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::Unavailable | FailureKind::DeadlineExceeded | FailureKind::Cancelled)
        || matches!(failure.reason, None | Some(Reason::NotTheLeader | Reason::OtherCluster))
}

/// Requests admission. A new node cannot start without it, so it retries until a Leader is available.
async fn request_join_with_retry(
    peers: &[String],
    application: JoinApplication,
    access: &ClusterAccess,
    must_share_key: bool,
    mut wait_max: Duration,
) -> Result<(JoinAcceptance, String), Failure> {
    if peers.is_empty() {
        return Err(Failure::without_reason(
            FailureKind::Unavailable,
            "no address is known for the cluster; use `overlay node --join HOST:PORT`",
        ));
    }
    let mut peers = peers.to_vec();
    let started = Instant::now();
    let mut delay = RETRY_DELAY_MIN;
    loop {
        let failure = match request_join(&mut peers, &application, access, must_share_key).await {
            Err(failure) if failure.reason == Some(Reason::OtherCluster) && !peers.is_empty() => continue,
            Err(failure) if application.id.is_none() && is_transient(&failure) => failure,
            outcome => return outcome,
        };
        // A cluster that responds is worth waiting for, unless it needs an operator.
        if failure.node.is_some() && failure.reason != Some(Reason::NoMajority) {
            wait_max = BUSY_WAIT_MAX;
        }
        if started.elapsed() >= wait_max {
            return Err(failure);
        }
        if delay == RETRY_DELAY_MIN {
            eprintln!("waiting up to {} s for a Leader at {}", wait_max.as_secs(), peers.join(", "));
        }
        sleep(delay.mul_f64(0.5 + fastrand::f64())).await;
        delay = RETRY_DELAY_MAX.min(delay * 2);
    }
}

/// Finds the Leader through the first peer that responds, and sends it the join request. If the Leader is unavailable,
/// a restarted member sends the request to that peer instead, and a new node lets that peer relay it.
///
/// A peer that turns out to belong to another cluster is removed from `peers`.
async fn request_join(
    peers: &mut Vec<String>,
    application: &JoinApplication,
    access: &ClusterAccess,
    must_share_key: bool,
) -> Result<(JoinAcceptance, String), Failure> {
    let check_key = async |client: &Client| {
        if !must_share_key {
            return Ok(());
        }
        // This call requires the key and changes nothing.
        let rejection = client.node().control(Default::default(), CALL_TIMEOUT).await.err();
        rejection.filter(|failure| failure.reason == Some(Reason::ClusterKey)).map_or(Ok(()), Err)
    };
    let probe = async |position: u32, peer: &String| {
        sleep(PEER_DELAY * position).await;
        let client = access.client(&[peer]);
        let status = match client.status(CALL_TIMEOUT).await {
            // A join token does not reveal the status. It is valid only at the Leader, whose address accompanies it.
            Err(failure)
                if !must_share_key && matches!(failure.reason, Some(Reason::AccessToken | Reason::ClusterKey)) =>
            {
                None
            }
            status => Some(status?),
        };
        check_key(&client).await.map(|()| (status, client))
    };
    let probes = (0..).zip(&*peers).map(|(position, peer)| probe(position, peer).boxed_local());
    let (status, responder) = select_ok(probes).await?.0;
    let join_timeout = if application.id.is_some() { REJOIN_TIMEOUT } else { JOIN_TIMEOUT };
    let join = async |client: &Client, contact| {
        let application = JoinApplication { contact, ..application.clone() };
        let result = timeout(join_timeout, client.node().members().join(application)).await;
        result.unwrap_or_else(|_| Err(Failure::new(Reason::Timeout, format!("{} did not respond", client.address()))))
    };
    let leader_name =
        status.as_ref().map_or_else(|| responder.address().to_owned(), |status| status.leader.to_string());
    let leader =
        status.as_ref().and_then(|status| status.members.iter().find(|member| member.process_id == status.leader));
    let contact =
        status.as_ref().filter(|status| status.process_id != status.leader).map(|status| status.process_id.clone());
    let leader_address = leader.map(|leader| &leader.announced_address).filter(|address| !address.is_empty());
    let acceptance = match leader_address.map(|address| access.client(&[address])) {
        Some(leader) if check_key(&leader).await.is_ok() => match join(&leader, None).await {
            Err(failure) if application.id.is_some() && is_transient(&failure) => join(&responder, None).await,
            Err(failure) if failure.reason.is_none() && contact.is_some() => {
                join(&access.through(responder.address()).client(&[leader.address()]), contact).await
            }
            result => result,
        },
        _ => join(&responder, None).await,
    };
    if let Err(failure) = &acceptance
        && failure.reason == Some(Reason::OtherCluster)
    {
        eprintln!("warning: not joining {}: {}", responder.address(), failure.message);
        peers.retain(|peer| peer.trim_start_matches(TLS_SCHEME) != responder.address());
    }
    Ok((acceptance?, leader_name))
}

/// Resolves a name to all of its addresses, since several nodes may share one name.
pub(super) fn resolve(name: &str) -> std::io::Result<Vec<SocketAddr>> {
    let addresses: Vec<SocketAddr> = name.to_socket_addrs()?.collect();
    if addresses.is_empty() {
        Err(std::io::Error::other("the host name resolves to no address"))
    } else {
        Ok(addresses)
    }
}

pub(super) fn invalid_address_error(name: &str, error: &std::io::Error) -> CliError {
    CliError::with_cause(Exit::USAGE, format!("invalid node address {name:?}"), error)
        .hint("use HOST:PORT, or HOST:PORT#TOKEN as printed by `overlay cluster join-token`")
}

/// Chooses the address at which other nodes reach this one. Uses `--advertise` if given. Otherwise uses the local
/// interface that routes to the peers, with the previous port if it is free.
fn choose_address(
    arguments: &NodeArgs,
    peers: &[String],
    previous: Option<&JoinRecord>,
) -> Result<NodeAddress, CliError> {
    if let Some(address) = &arguments.advertise {
        return Ok(NodeAddress::advertised(address, false));
    }
    if let Some(record) = previous.filter(|record| record.listens_at.is_some()) {
        let JoinRecord { host, port, listens_at: bind_address, .. } = record.clone();
        return Ok(NodeAddress { host, port, bind_address });
    }
    let route = |peer: &String| local_ip_for(peer.to_socket_addrs().ok()?.next()?);
    let previous_host = || previous.and_then(|record| record.host.parse().ok());
    let host: IpAddr = peers.iter().find_map(route).or_else(previous_host).unwrap_or(Ipv4Addr::LOCALHOST.into());
    NodeAddress::with_free_port(host, previous.map(|record| record.port))
        .map_err(CliError::context(format!("cannot find a free port on {host} for the node")))
}

/// Returns the address of the local interface that routes to `remote`.
pub(super) fn local_ip_for(remote: SocketAddr) -> Option<IpAddr> {
    let wildcard_address = if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(wildcard_address).ok()?;
    // Connecting a UDP socket sends nothing; it only makes the OS select a route.
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
