//! Compresses response bodies for clients that accept it. Text shrinks to about a tenth; Parquet is already compressed.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use overlay_columnar::row_writer::RowFormat;
use zstd::stream::write::Encoder as ZstdEncoder;

/// The fastest level, which suits a response that is read only once.
const ZSTD_LEVEL: i32 = 1;

/// The content coding of a response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyCoding {
    Identity,
    Gzip,
    Zstd,
}

impl BodyCoding {
    /// Selects the coding that `Accept-Encoding` prefers, or the faster one in case of a tie.
    pub fn from_accept_encoding(accept: &str, format: RowFormat) -> BodyCoding {
        let supported = [(BodyCoding::Zstd, "zstd"), (BodyCoding::Gzip, "gzip")];
        let acceptable = supported.into_iter().filter_map(|(coding, name)| Some((coding, quality(accept, name)?)));
        let best = acceptable.reduce(|best, next| if next.1 > best.1 { next } else { best });
        match (format, best) {
            (RowFormat::Parquet | RowFormat::Xlsx, _) | (_, None) => BodyCoding::Identity,
            (_, Some((coding, _))) => coding,
        }
    }

    /// Returns the value of the `Content-Encoding` header, if one is needed.
    pub fn name(self) -> Option<&'static str> {
        match self {
            BodyCoding::Identity => None,
            BodyCoding::Gzip => Some("gzip"),
            BodyCoding::Zstd => Some("zstd"),
        }
    }
}

/// Returns whether `Accept-Encoding` allows gzip.
pub fn accepts_gzip(accept: &str) -> bool {
    quality(accept, "gzip").is_some()
}

/// Returns the preference that `Accept-Encoding` states for a coding, or `None` if it does not allow the coding.
fn quality(accept: &str, name: &str) -> Option<f32> {
    let mut entries =
        accept.split(',').filter(|entry| entry.split(';').next().is_some_and(|token| token.trim() == name));
    let parameters = entries.next()?.split(';').nth(1);
    parameters.map_or(Some(1.0), |q| q.trim().strip_prefix("q=")?.parse::<f32>().ok()).filter(|q| *q > 0.0)
}

/// Compresses one body incrementally.
pub enum BodyEncoder {
    Identity,
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(ZstdEncoder<'static, Vec<u8>>),
}

impl BodyEncoder {
    /// Creates an encoder.
    ///
    /// # Errors
    /// Fails only on an internal error of the compression library.
    pub fn new(coding: BodyCoding) -> io::Result<BodyEncoder> {
        Ok(match coding {
            BodyCoding::Identity => BodyEncoder::Identity,
            BodyCoding::Gzip => BodyEncoder::Gzip(GzEncoder::new(Vec::new(), Compression::fast())),
            BodyCoding::Zstd => BodyEncoder::Zstd(ZstdEncoder::new(Vec::new(), ZSTD_LEVEL)?),
        })
    }

    /// Compresses and flushes the next fragment, so that it can be decoded before later ones arrive.
    pub fn encode(&mut self, fragment: Vec<u8>, is_last: bool) -> io::Result<Vec<u8>> {
        match self {
            _ if fragment.is_empty() && !is_last => Ok(fragment),
            BodyEncoder::Identity => Ok(fragment),
            BodyEncoder::Gzip(encoder) => {
                encoder.write_all(&fragment)?;
                if is_last {
                    encoder.try_finish()?
                } else {
                    encoder.flush()?
                }
                Ok(std::mem::take(encoder.get_mut()))
            }
            BodyEncoder::Zstd(encoder) => {
                encoder.write_all(&fragment)?;
                if is_last {
                    encoder.do_finish()?
                } else {
                    encoder.flush()?
                }
                Ok(std::mem::take(encoder.get_mut()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn selects_coding_preferred_by_client() {
        use BodyCoding::{Gzip, Identity, Zstd};
        for (accept, expected) in [
            ("", Identity),
            ("identity", Identity),
            ("br", Identity),
            ("gzip, deflate", Gzip),
            ("deflate, gzip, br, zstd", Zstd),
            ("gzip;q=1.0, zstd;q=0.5", Gzip),
            ("gzip;q=0", Identity),
        ] {
            assert_eq!(BodyCoding::from_accept_encoding(accept, RowFormat::Csv), expected, "{accept}");
            assert_eq!(BodyCoding::from_accept_encoding(accept, RowFormat::Parquet), Identity, "{accept}");
        }
    }

    #[test]
    fn each_fragment_decodes_on_arrival() {
        let text = "utc,parameter\n".repeat(100);
        let mut encoder = BodyEncoder::new(BodyCoding::Gzip).expect("the encoder can be created");
        let first = encoder.encode(text.clone().into_bytes(), false).expect("encoding succeeds");
        assert!(first.len() < text.len() / 5, "{} bytes", first.len());
        let mut prefix = vec![0; text.len()];
        flate2::read::GzDecoder::new(first.as_slice())
            .read_exact(&mut prefix)
            .expect("the first fragment decodes on its own");
        assert_eq!(prefix, text.as_bytes());
        let last = encoder.encode(b"end".to_vec(), true).expect("encoding succeeds");
        let mut decoded = String::new();
        flate2::read::GzDecoder::new([first, last].concat().as_slice())
            .read_to_string(&mut decoded)
            .expect("the complete body decodes");
        assert_eq!(decoded, text + "end");
    }
}
