//! Sockets on Linux, which lists their owners in `/proc`.

use std::net::{IpAddr, SocketAddr};

pub use super::unix::*;

pub fn limit_unsent_bytes(stream: &tokio::net::TcpStream, bytes: u32) {
    // On failure, the queue is only longer.
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes);
}

pub fn is_connection_from_same_user(from: SocketAddr, port: u16) -> bool {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| std::fs::read_to_string(path).unwrap_or_default());
    connection_owner(&tables.concat(), from, port) == Some(rustix::process::geteuid().as_raw())
}

/// Finds the user who owns a connection in the text of `/proc/net/tcp`; see proc_net(5). Returns `None` unless all
/// matching rows name the same user.
fn connection_owner(table: &str, from: SocketAddr, port: u16) -> Option<u32> {
    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
    let mut owners = table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, user, _, inode, ..] = fields[..] else { return None };
        let is_match = parse_socket_address(local)? == from && parse_socket_address(remote)?.port() == port;
        // A socket that its process has closed has no inode, and may be listed as root's.
        is_match.then(|| user.parse::<u32>().ok().filter(|_| inode != "0"))
    });
    let first = owners.next()?;
    first.filter(|_| owners.all(|owner| owner == first))
}

/// Parses an address such as `0100007F:EA93`, whose host part consists of 32-bit words in native byte order.
fn parse_socket_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let group = |index: usize| u32::from_str_radix(host.get(index * 8..index * 8 + 8)?, 16).ok().map(u32::to_ne_bytes);
    let host = match host.len() {
        8 => IpAddr::from(group(0)?),
        _ => IpAddr::from(<[u8; 16]>::try_from([group(0)?, group(1)?, group(2)?, group(3)?].concat()).ok()?),
    };
    Some(SocketAddr::new(host.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_endian = "little")]
    #[test]
    fn finds_the_owner_of_open_connections_only() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
            0: 0100007F:0050 0100007F:0001 01 00000000:00000000 00:00000000 00000000     0        0 11 1
            1: 0100007F:0001 0100007F:0050 01 00000000:00000000 00:00000000 00000000  1000        0 12 1
            2: 0100007F:0002 0100007F:0050 05 00000000:00000000 03:00000AF0 00000000     0        0 0 3
            3: 00000000000000000000000001000000:0003 00000000000000000000000001000000:0050 01 0:0 0:0 0 1001 0 13 1";
        let owner = |from: &str, port| connection_owner(table, from.parse().expect("the address is valid"), port);
        assert_eq!(owner("127.0.0.1:1", 80), Some(1000));
        assert_eq!(owner("[::1]:3", 80), Some(1001));
        assert_eq!(owner("127.0.0.1:1", 81), None, "a connection to another port");
        assert_eq!(owner("127.0.0.1:2", 80), None, "a closed socket");
    }
}
