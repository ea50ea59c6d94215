//! Ports and datagrams.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use overlay_host::os;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, UdpSocket};

const FREE_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = os::tcp_socket(address)?;
    socket.bind(address)?;
    socket.listen(1)
}

#[tokio::test]
async fn port_has_one_listener_and_is_free_after_it() {
    let listener = listen(FREE_PORT.into()).unwrap();
    let address = listener.local_addr().unwrap();
    assert_eq!(listen(address).unwrap_err().kind(), ErrorKind::AddrInUse);
    let mut client = os::tcp_socket(address).unwrap().connect(address).await.unwrap();
    // The side that closes first keeps the port in TIME_WAIT.
    drop(listener.accept().await.unwrap());
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    drop(client);
    drop(listener);
    // A child that another test is starting shares the listener until it has loaded its program.
    crate::processes::wait_until(|| listen(address).is_ok());
}

#[tokio::test]
async fn undelivered_and_oversized_datagrams_cause_no_error() {
    let socket = UdpSocket::bind(FREE_PORT).await.unwrap();
    let closed = UdpSocket::bind(FREE_PORT).await.unwrap().local_addr().unwrap();
    socket.send_to(b"lost", closed).await.unwrap();
    for (sent, expected) in [("too long", "too "), ("ok", "ok")] {
        socket.send_to(sent.as_bytes(), socket.local_addr().unwrap()).await.unwrap();
        let mut buffer = [0; 4];
        let length = os::receive_datagram(&socket, &mut buffer).await.unwrap();
        assert_eq!(&buffer[..length], expected.as_bytes());
    }
}
