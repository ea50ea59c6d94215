//! Sockets on Windows. `SO_REUSEADDR` is not set: it is unnecessary here, and would let two programs listen on one port.

use std::io;
use std::net::SocketAddr;
use std::os::windows::io::AsRawSocket;
use std::ptr::null_mut;

use tokio::net::{TcpSocket, UdpSocket};
use windows_sys::Win32::Networking::WinSock::{
    SIO_TCP_INITIAL_RTO, SOCKET, TCP_INITIAL_RTO_NO_SYN_RETRANSMISSIONS, TCP_INITIAL_RTO_PARAMETERS, WSAECONNRESET,
    WSAEMSGSIZE, WSAENETRESET, WSAIoctl,
};

pub const FORBIDDEN_PORT_HINT: &str = "Windows may have reserved that port for Hyper-V, WSL or Docker; choose one outside \
    the ranges that `netsh interface ipv4 show excludedportrange protocol=tcp` lists";

/// `TCP_INITIAL_RTO_UNSPECIFIED_RTT` of `mstcpip.h`.
const UNSPECIFIED_RTT: u16 = u16::MAX;

/// Disables retries on loopback. Windows retries a refused connection for two seconds, so a stopped node would seem to
/// hang. Other networks need the retries, because they lose packets.
#[allow(unsafe_code)]
pub fn configure_tcp_socket(socket: &TcpSocket, address: SocketAddr) -> io::Result<()> {
    if !address.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    let parameters = TCP_INITIAL_RTO_PARAMETERS {
        Rtt: UNSPECIFIED_RTT,
        MaxSynRetransmissions: TCP_INITIAL_RTO_NO_SYN_RETRANSMISSIONS as u8,
    };
    let socket = socket.as_raw_socket() as SOCKET;
    let input = (&raw const parameters).cast();
    let size = size_of_val(&parameters) as u32;
    let mut returned = 0;
    // Wine rejects the option, and does not retry anyway.
    // SAFETY: the socket is open. The call is synchronous, reads `size` bytes and writes one integer.
    let _ignored = unsafe {
        WSAIoctl(socket, SIO_TCP_INITIAL_RTO, input, size, null_mut(), 0, &raw mut returned, null_mut(), None)
    };
    Ok(())
}

pub async fn receive_datagram(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        let error = match socket.recv_from(buffer).await {
            Ok((length, _)) => return Ok(length),
            Err(error) => error,
        };
        match error.raw_os_error() {
            // The buffer holds the start of the datagram.
            Some(WSAEMSGSIZE) => return Ok(buffer.len()),
            // An ICMP message reports that an earlier datagram was not delivered.
            Some(WSAECONNRESET | WSAENETRESET) => {}
            _ => return Err(error),
        }
    }
}

pub fn limit_unsent_bytes(_stream: &tokio::net::TcpStream, _bytes: u32) {}

pub fn is_connection_from_same_user(_from: SocketAddr, _port: u16) -> bool {
    false
}
