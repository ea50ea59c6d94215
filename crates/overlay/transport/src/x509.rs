//! Reads the fields of certificates (RFC 5280, 4.1) that rustls does not expose. Nothing here verifies a signature.

use std::net::IpAddr;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use yasna::{ASN1Result, BERReader, Tag};

/// The encoding of the object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: [u8; 5] = [6, 3, 85, 29, 17];

/// The period in which a certificate is valid. Both times are inclusive, and since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Duration,
    pub not_after: Duration,
}

impl Validity {
    /// Reads the period of a DER certificate. Returns `None` if it is malformed.
    pub fn read(certificate: &[u8]) -> Option<Validity> {
        // It follows the version, the serial number, the signature algorithm and the issuer.
        let times = elements(signed_fields(certificate)?.get(4)?)?;
        let not_before = yasna::parse_der(times.first()?, read_time).ok()?;
        let not_after = yasna::parse_der(times.get(1)?, read_time).ok()?;
        Some(Validity { not_before, not_after })
    }

    /// Returns whether `time` is within the period.
    pub fn contains(self, time: Duration) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }
}

/// Returns the DER encoding of the first certificate in a PEM text.
pub fn decode(pem: &str) -> Option<Vec<u8>> {
    Some(CertificateDer::from_pem_slice(pem.as_bytes()).ok()?.to_vec())
}

/// Reads the host names and IP addresses of a DER certificate. Returns `None` if it is malformed or has none.
pub fn read_names(certificate: &[u8]) -> Option<Vec<String>> {
    let tagged = yasna::parse_der(signed_fields(certificate)?.last()?, |reader| reader.read_tagged_der()).ok()?;
    let mut extensions = elements(tagged.value())?.into_iter().filter_map(|extension| elements(&extension));
    let extension = extensions.find(|parts| parts.first().is_some_and(|id| id[..] == SUBJECT_ALT_NAME))?;
    let list = yasna::parse_der(extension.last()?, |reader| reader.read_bytes()).ok()?;
    Some(elements(&list)?.iter().filter_map(|name| read_name(name)).collect())
}

fn read_name(encoded: &[u8]) -> Option<String> {
    let name = yasna::parse_der(encoded, |reader| reader.read_tagged_der()).ok()?;
    if name.tag() == Tag::context(2) {
        return String::from_utf8(name.value().to_vec()).ok();
    }
    if name.tag() != Tag::context(7) {
        return None;
    }
    let address = match <[u8; 4]>::try_from(name.value()) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(name.value()).ok()?),
    };
    Some(address.to_string())
}

fn signed_fields(certificate: &[u8]) -> Option<Vec<Vec<u8>>> {
    elements(elements(certificate)?.first()?)
}

/// Returns the encoding of each element of a sequence.
fn elements(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|element| element.read_der())).ok()
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<Duration> {
    let seconds = if reader.lookahead_tag()? == yasna::tags::TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    Ok(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}
