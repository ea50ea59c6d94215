//! Bodies in fewer bytes, for clients that say that they read them: text shrinks to a tenth. Parquet is small already.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use zstd::stream::write::Encoder as ZstdEncoder;

use super::formats::AnswerFormat;

/// For an answer that is read once the quickest is best.
const ZSTD_LEVEL: i32 = 1;

/// How a body is coded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyCoding {
    Identity,
    Gzip,
    Zstd,
}

impl BodyCoding {
    /// The one that a client wants, by its `Accept-Encoding`; of those that it takes alike the one that is quicker.
    pub fn accepted(accept: &str, format: AnswerFormat) -> BodyCoding {
        let quality = |name: &str| {
            let mut found =
                accept.split(',').filter(|one| one.split(';').next().is_some_and(|word| word.trim() == name));
            let parameters = found.next()?.split(';').nth(1);
            parameters.map_or(Some(1.0), |q| q.trim().strip_prefix("q=")?.parse::<f32>().ok()).filter(|q| *q > 0.0)
        };
        let known = [(BodyCoding::Zstd, "zstd"), (BodyCoding::Gzip, "gzip")];
        let taken = known.into_iter().filter_map(|(coding, name)| Some((coding, quality(name)?)));
        let best = taken.reduce(|best, next| if next.1 > best.1 { next } else { best });
        match (format, best) {
            (AnswerFormat::Parquet, _) | (_, None) => BodyCoding::Identity,
            (_, Some((coding, _))) => coding,
        }
    }

    /// What stands in `Content-Encoding`.
    pub fn name(self) -> Option<&'static str> {
        match self {
            BodyCoding::Identity => None,
            BodyCoding::Gzip => Some("gzip"),
            BodyCoding::Zstd => Some("zstd"),
        }
    }
}

/// Codes one body, piece by piece.
pub enum BodyEncoder {
    Identity,
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(ZstdEncoder<'static, Vec<u8>>),
}

impl BodyEncoder {
    /// # Errors
    /// None that is not a fault of the library.
    pub fn new(coding: BodyCoding) -> io::Result<BodyEncoder> {
        Ok(match coding {
            BodyCoding::Identity => BodyEncoder::Identity,
            BodyCoding::Gzip => BodyEncoder::Gzip(GzEncoder::new(Vec::new(), Compression::fast())),
            BodyCoding::Zstd => BodyEncoder::Zstd(ZstdEncoder::new(Vec::new(), ZSTD_LEVEL)?),
        })
    }

    /// The next piece, which can be read without those that follow.
    pub fn code(&mut self, piece: Vec<u8>, is_last: bool) -> io::Result<Vec<u8>> {
        match self {
            _ if piece.is_empty() && !is_last => Ok(piece),
            BodyEncoder::Identity => Ok(piece),
            BodyEncoder::Gzip(encoder) => {
                encoder.write_all(&piece)?;
                if is_last {
                    encoder.try_finish()?
                } else {
                    encoder.flush()?
                }
                Ok(std::mem::take(encoder.get_mut()))
            }
            BodyEncoder::Zstd(encoder) => {
                encoder.write_all(&piece)?;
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
    fn a_client_gets_what_it_reads_best() {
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
            assert_eq!(BodyCoding::accepted(accept, AnswerFormat::Csv), expected, "{accept}");
            assert_eq!(BodyCoding::accepted(accept, AnswerFormat::Parquet), Identity, "{accept}");
        }
    }

    #[test]
    fn every_piece_can_be_read_when_it_comes() {
        let text = "utc,parameter\n".repeat(100);
        let mut encoder = BodyEncoder::new(BodyCoding::Gzip).expect("an encoder");
        let first = encoder.code(text.clone().into_bytes(), false).expect("coded");
        assert!(first.len() < text.len() / 5, "{} bytes", first.len());
        let mut begun = vec![0; text.len()];
        flate2::read::GzDecoder::new(first.as_slice()).read_exact(&mut begun).expect("readable alone");
        assert_eq!(begun, text.as_bytes());
        let last = encoder.code(b"end".to_vec(), true).expect("coded");
        let mut all = String::new();
        flate2::read::GzDecoder::new([first, last].concat().as_slice()).read_to_string(&mut all).expect("whole");
        assert_eq!(all, text + "end");
    }
}
