//! Repairs the first request of a connection to the port for devices, before the HTTP server would reject it.
//!
//! Weather stations send their path as it was typed, so it may lack its leading slash or contain spaces.

use std::io;

use overlay_transport::connector::Connection;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Reads the request line of a GET or POST, and puts it back in a valid form. The port's listener limits the size of a
/// request's head, and the time until it ends.
///
/// # Errors
/// Fails if the connection does.
pub async fn repair(connection: &mut Connection) -> io::Result<()> {
    if !matches!(connection.peek().await?, b'G' | b'P') {
        return Ok(());
    }
    let mut reader = BufReader::new(&mut *connection);
    let mut head = Vec::new();
    reader.read_until(b'\n', &mut head).await?;
    if let Some(repaired) = repaired_line(&head) {
        head = repaired.into_bytes();
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line).await? > 0 && !line.trim_ascii().is_empty() {
            head.append(&mut line);
        }
        // A second request on this connection would not be repaired.
        head.extend_from_slice(b"Connection: close\r\n");
        head.append(&mut line);
    }
    head.extend_from_slice(reader.buffer());
    connection.unread(&head);
    Ok(())
}

/// Returns a request line with a valid target, or `None` if it needs no repair or is not a GET or POST.
fn repaired_line(line: &[u8]) -> Option<String> {
    let (method, rest) = str::from_utf8(line).ok()?.split_once(' ')?;
    let (target, version) = rest.rsplit_once(" HTTP/")?;
    if !matches!(method, "GET" | "POST") || target.starts_with("http://") {
        return None;
    }
    let repaired = format!("/{}", target.trim().trim_start_matches('/').replace(' ', "%20"));
    (repaired != target).then(|| format!("{method} {repaired} HTTP/{version}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_only_slashes_and_spaces() {
        for (line, expected) in [
            ("POST device/x HTTP/1.1\r\n", Some("POST /device/x HTTP/1.1\r\n")),
            ("POST //device/x  HTTP/1.1\r\n", Some("POST /device/x HTTP/1.1\r\n")),
            ("GET /device?at=1 2 HTTP/1.0\n", Some("GET /device?at=1%202 HTTP/1.0\n")),
            ("POST /device HTTP/1.1\r\n", None),
            ("POST http://host/device HTTP/1.1\r\n", None),
            ("PRI * HTTP/2.0\r\n", None),
            ("POST device", None),
        ] {
            assert_eq!(repaired_line(line.as_bytes()).as_deref(), expected, "{line}");
        }
    }
}
