//! A server for webhooks and heartbeats, and a mail server. They listen on real loopback ports, but run on the
//! simulation's thread, so the load of the machine cannot cause a timeout.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The name under which the warnings of the webhook are recorded.
pub const CHAT: &str = "chat";

/// A fault of the receiver of messages. The heartbeat's service always works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// Never responds.
    Hangs,
    /// Closes each connection.
    Closes,
    /// Responds with this status to the webhook, or to every address.
    Refuses(u16),
    /// Responds with this status to the address of Bo, this many times.
    RefusesBo(u16, u32),
}

/// What has been received, and how the receivers behave.
#[derive(Default)]
pub struct Received {
    pub outage: Option<Outage>,
    /// The simulated times of the heartbeats.
    pub heartbeats: Vec<Duration>,
    /// The recipients who have accepted a warning of polluted air.
    pub warned: BTreeSet<String>,
    /// Each accepted message with its recipient.
    pub messages: Vec<(String, String)>,
}

pub type Shared = Arc<Mutex<Received>>;

impl Received {
    fn accept(&mut self, recipient: &str, text: &str) {
        if ["unhealthy", "hazardous"].iter().any(|word| text.to_lowercase().contains(word)) {
            self.warned.insert(recipient.to_owned());
        }
        self.messages.push((recipient.to_owned(), text.to_owned()));
    }

    /// Returns the status with which an address is refused, if it is.
    fn refusal(&mut self, address: &str) -> Option<u16> {
        match &mut self.outage {
            Some(Outage::Refuses(status)) => Some(*status),
            Some(Outage::RefusesBo(status, times)) if *times > 0 && address.starts_with("bo@") => {
                *times -= 1;
                Some(*status)
            }
            _ => None,
        }
    }
}

/// Serves each connection with `serve`, and returns the address.
pub async fn listen<F>(received: &Shared, serve: fn(BufReader<TcpStream>, Shared) -> F) -> String
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let received = Arc::clone(received);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            tokio::spawn(serve(BufReader::new(stream), Arc::clone(&received)));
        }
    });
    address
}

/// Takes a GET request as a heartbeat, and any other as a message.
pub async fn serve_http(mut stream: BufReader<TcpStream>, received: Shared) -> io::Result<()> {
    let head = read_until(&mut stream, "\r\n\r\n").await?.to_lowercase();
    let mut status = 200;
    if head.starts_with("get") {
        received.lock().unwrap().heartbeats.push(turmoil::sim_elapsed().unwrap());
    } else {
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).await?;
        let body: Value = serde_json::from_slice(&body).unwrap();
        suffer_outage(&received).await?;
        let mut received = received.lock().unwrap();
        match received.refusal(CHAT) {
            Some(refusal) => status = refusal,
            None => received.accept(CHAT, body["text"].as_str().unwrap()),
        }
    }
    stream.write_all(format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").as_bytes()).await
}

/// Speaks as much SMTP as a client on loopback needs.
pub async fn serve_smtp(mut stream: BufReader<TcpStream>, received: Shared) -> io::Result<()> {
    suffer_outage(&received).await?;
    let mut recipients = Vec::new();
    let mut status = 220;
    loop {
        stream.write_all(format!("{status} -\r\n").as_bytes()).await?;
        if status == 354 {
            let text = decode(&read_until(&mut stream, "\r\n.\r\n").await?);
            recipients.drain(..).for_each(|recipient: String| received.lock().unwrap().accept(&recipient, &text));
            status = 250;
            continue;
        }
        let command = read_until(&mut stream, "\r\n").await?;
        status = if command.starts_with("DATA") { 354 } else { 250 };
        if let Some(address) = command.strip_prefix("RCPT TO:<") {
            match received.lock().unwrap().refusal(address) {
                Some(refusal) => status = refusal,
                None => recipients.push(address.trim_end_matches('>').to_owned()),
            }
        }
    }
}

async fn suffer_outage(received: &Shared) -> io::Result<()> {
    let outage = received.lock().unwrap().outage;
    match outage {
        Some(Outage::Hangs) => std::future::pending().await,
        Some(Outage::Closes) => Err(io::ErrorKind::ConnectionAborted.into()),
        _ => Ok(()),
    }
}

/// Reads lines up to `end`, which it omits.
async fn read_until(stream: &mut BufReader<TcpStream>, end: &str) -> io::Result<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        if stream.read_line(&mut text).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    text.truncate(text.len() - end.len());
    Ok(text)
}

/// Returns the body of a mail, of which at least the ASCII words are readable.
fn decode(mail: &str) -> String {
    let (head, body) = mail.split_once("\r\n\r\n").unwrap();
    if head.contains("Content-Transfer-Encoding: base64") {
        return String::from_utf8(BASE64_STANDARD.decode(body.replace("\r\n", "")).unwrap()).unwrap();
    }
    body.replace("=\r\n", "")
}
