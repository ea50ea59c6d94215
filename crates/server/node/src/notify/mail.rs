//! Sends e-mail through the owner's mail server. A password is sent only over verified TLS.

use std::net::IpAddr;
use std::time::Duration;

use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::{self, AsyncSmtpTransportBuilder, SUBMISSION_PORT, SUBMISSIONS_PORT};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport, Message, Tokio1Executor};
use overlay_cluster::notifications::NotificationSettings;
use url::Url;

/// The time limit of one message, including the connection.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of recipients. A longer list belongs in a mailing list, which people can leave.
const RECIPIENTS_MAX: usize = 10;
/// Replaces the hidden part of an address.
pub(super) const MASK: &str = "***";

type Transport = AsyncSmtpTransport<Tokio1Executor>;

/// Valid settings of a mail server.
pub(super) struct MailServer {
    host: String,
    port: u16,
    credentials: Option<Credentials>,
    from: Address,
}

impl MailServer {
    /// Validates the settings. The error includes the remedy.
    pub(super) fn parse(settings: &NotificationSettings) -> Result<MailServer, String> {
        let Some(server) = &settings.smtp else {
            return Err("e-mail needs a mail server; the node's owner can set one under Settings".into());
        };
        let invalid = "write the mail server like smtp.example.org or smtp.example.org:587";
        if server.contains(['/', '@', '?', '#']) {
            return Err(invalid.into());
        }
        let url = Url::parse(&format!("smtp://{server}")).map_err(|_| invalid)?;
        let host = url.host_str().ok_or(invalid)?.trim_matches(['[', ']']).to_owned();
        let credentials = match (&settings.user, &settings.password) {
            (Some(user), Some(password)) => Some(Credentials::new(user.clone(), password.clone())),
            (Some(_), None) => return Err("a new mail server or user needs its password".into()),
            (None, Some(_)) => return Err("the password of the mail server needs a user name".into()),
            (None, None) => None,
        };
        let from = settings.from.as_deref().or(settings.user.as_deref()).unwrap_or_default();
        let from = from.parse::<Address>().map_err(|_| "e-mail needs a sender's address, such as air@example.org")?;
        Ok(MailServer { host, port: url.port().unwrap_or(SUBMISSION_PORT), credentials, from })
    }
}

/// A client of a mail server.
pub(super) struct Mailer {
    transport: AsyncSmtpTransportBuilder,
    from: Address,
}

impl Mailer {
    /// Reads the system's certificate authorities, so that sending does not need the disk.
    pub(super) fn new(server: MailServer) -> Result<Mailer, String> {
        let MailServer { host, port, credentials, from } = server;
        let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        let mut transport = if port == SUBMISSIONS_PORT {
            Transport::relay(&host).map_err(describe)?
        } else if is_local && credentials.is_none() {
            Transport::builder_dangerous(host)
        } else {
            Transport::starttls_relay(&host).map_err(describe)?
        };
        if let Some(credentials) = credentials {
            transport = transport.credentials(credentials);
        }
        Ok(Mailer { transport: transport.port(port), from })
    }

    /// Sends a text, whose first line is also the subject. Fails if any recipient is refused.
    pub(super) async fn send(&self, addresses: &str, id: &str, text: &str) -> Result<String, String> {
        let mut message = Message::builder()
            .from(Mailbox::new(Some("Overlay".to_owned()), self.from.clone()))
            .message_id(Some(format!("<{id}@{}>", self.from.domain())))
            .subject(text.lines().next().unwrap_or_default())
            .header(ContentType::TEXT_PLAIN);
        for address in recipients(addresses)? {
            message = message.to(Mailbox::new(None, address));
        }
        let message = message.body(text.to_owned()).map_err(|error| error.to_string())?;
        let transport: Transport = self.transport.clone().build();
        match tokio::time::timeout(TIMEOUT, transport.send(message)).await {
            Ok(Ok(_)) => Ok("the mail server accepted the message".to_owned()),
            Ok(Err(error)) => Err(describe(error)),
            Err(_) => Err(format!("the mail server did not respond in {} s; check its port", TIMEOUT.as_secs())),
        }
    }
}

/// Parses addresses that are separated by commas.
pub(super) fn recipients(addresses: &str) -> Result<Vec<Address>, String> {
    let mut recipients = Vec::new();
    for text in addresses.split(',').map(str::trim) {
        match text.parse::<Address>() {
            Ok(address) if !text.contains(MASK) => recipients.push(address),
            _ => return Err(format!("\"{text:.64}\" is not an e-mail address; separate addresses with commas")),
        }
    }
    if recipients.len() > RECIPIENTS_MAX {
        let count = recipients.len();
        return Err(format!("there are {count} recipients, and the limit is {RECIPIENTS_MAX}; use a mailing list"));
    }
    Ok(recipients)
}

/// Describes an error without the text of the server's response, which can repeat addresses and the user name.
fn describe(error: smtp::Error) -> String {
    match error.status().map(u16::from) {
        // RFC 4954, section 6.
        Some(code @ (530 | 534 | 535)) => {
            format!("the mail server refused the login (code {code}); check the user name and the password")
        }
        Some(code @ 400..500) => format!("the mail server cannot accept the message at present (code {code})"),
        Some(code) => format!("the mail server refused the message (code {code}); check the sender and the recipients"),
        None => format!("cannot use the mail server ({error}); check its name and port"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_masked_and_too_many_recipients() {
        assert!(recipients(&["ann@example.org"; RECIPIENTS_MAX].join(", ")).is_ok());
        assert!(recipients(&["ann@example.org"; RECIPIENTS_MAX + 1].join(",")).is_err());
        for invalid in ["", "ann", "a***@example.org", "ann@example.org\r\nBcc: bob@example.org"] {
            assert!(recipients(invalid).is_err(), "{invalid}");
        }
    }
}
