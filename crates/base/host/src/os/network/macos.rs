//! Sockets on macOS.

use std::net::SocketAddr;

pub use super::unix::*;

pub fn limit_unsent_bytes(_stream: &tokio::net::TcpStream, _bytes: u32) {}

pub fn is_connection_from_same_user(_from: SocketAddr, _port: u16) -> bool {
    false
}
