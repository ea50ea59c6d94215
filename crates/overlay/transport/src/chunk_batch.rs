//! A hand-written replacement for the generated `overlay.v1.ChunkBatch`.
//!
//! Its `data` field consists of fragments that are written directly to the output buffer, without being concatenated
//! first. Field numbers and types match `proto/overlay.proto`.

use ::bytes::{Buf, BufMut, Bytes};
use overlay_columnar::encoding::encoded_bytes::EncodedBytes;
use prost::encoding::{
    DecodeContext, WireType, bool, bytes, encode_key, encode_varint, encoded_len_varint, fixed64, key_len, message,
    skip_field, string,
};
use prost::{DecodeError, Message};

use crate::wire;

const CHUNKS_TAG: u32 = 1;
const DATA_TAG: u32 = 2;
const CHECKSUM_TAG: u32 = 3;
const PARTIAL_TAG: u32 = 4;
const FOOTER_TAG: u32 = 5;
const SCHEMA_TAG: u32 = 6;
const UID_TAG: u32 = 7;
const TABLES_VERSION_TAG: u32 = 8;
const STALE_TAG: u32 = 9;

/// A message with one or more result chunks, encoded without an intermediate copy of `data`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ChunkBatch {
    pub chunks: Vec<wire::ChunkMeta>,
    pub data: EncodedBytes,
    pub checksum: u64,
    pub partial: bool,
    pub footer: Option<wire::Footer>,
    pub schema: Vec<u8>,
    pub uid: String,
    pub tables_version: Vec<u8>,
    pub stale: String,
}

impl Message for ChunkBatch {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        message::encode_repeated(CHUNKS_TAG, &self.chunks, buf);
        if !self.data.is_empty() {
            encode_key(DATA_TAG, WireType::LengthDelimited, buf);
            encode_varint(self.data.len() as u64, buf);
            for fragment in self.data.iter() {
                buf.put_slice(fragment);
            }
        }
        // As in proto3, fields with default values are omitted.
        if self.checksum != 0 {
            fixed64::encode(CHECKSUM_TAG, &self.checksum, buf);
        }
        if self.partial {
            bool::encode(PARTIAL_TAG, &self.partial, buf);
        }
        if let Some(footer) = &self.footer {
            message::encode(FOOTER_TAG, footer, buf);
        }
        if !self.schema.is_empty() {
            bytes::encode(SCHEMA_TAG, &self.schema, buf);
        }
        if !self.uid.is_empty() {
            string::encode(UID_TAG, &self.uid, buf);
        }
        if !self.tables_version.is_empty() {
            bytes::encode(TABLES_VERSION_TAG, &self.tables_version, buf);
        }
        if !self.stale.is_empty() {
            string::encode(STALE_TAG, &self.stale, buf);
        }
    }

    fn encoded_len(&self) -> usize {
        let data_len = self.data.len();
        message::encoded_len_repeated(CHUNKS_TAG, &self.chunks)
            + if data_len > 0 { key_len(DATA_TAG) + encoded_len_varint(data_len as u64) + data_len } else { 0 }
            + if self.checksum != 0 { fixed64::encoded_len(CHECKSUM_TAG, &self.checksum) } else { 0 }
            + if self.partial { bool::encoded_len(PARTIAL_TAG, &self.partial) } else { 0 }
            + self.footer.as_ref().map_or(0, |footer| message::encoded_len(FOOTER_TAG, footer))
            + if self.schema.is_empty() { 0 } else { bytes::encoded_len(SCHEMA_TAG, &self.schema) }
            + if self.uid.is_empty() { 0 } else { string::encoded_len(UID_TAG, &self.uid) }
            + if self.stale.is_empty() { 0 } else { string::encoded_len(STALE_TAG, &self.stale) }
            + if self.tables_version.is_empty() {
                0
            } else {
                bytes::encoded_len(TABLES_VERSION_TAG, &self.tables_version)
            }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            CHUNKS_TAG => message::merge_repeated(wire_type, &mut self.chunks, buf, ctx),
            DATA_TAG => {
                let mut contiguous = Bytes::new();
                bytes::merge(wire_type, &mut contiguous, buf, ctx)?;
                self.data = contiguous.into();
                Ok(())
            }
            CHECKSUM_TAG => fixed64::merge(wire_type, &mut self.checksum, buf, ctx),
            PARTIAL_TAG => bool::merge(wire_type, &mut self.partial, buf, ctx),
            FOOTER_TAG => message::merge(wire_type, self.footer.get_or_insert_default(), buf, ctx),
            SCHEMA_TAG => bytes::merge(wire_type, &mut self.schema, buf, ctx),
            UID_TAG => string::merge(wire_type, &mut self.uid, buf, ctx),
            TABLES_VERSION_TAG => bytes::merge(wire_type, &mut self.tables_version, buf, ctx),
            STALE_TAG => string::merge(wire_type, &mut self.stale, buf, ctx),
            _ => skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn clear(&mut self) {
        *self = ChunkBatch::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the expected bytes, written by hand from the protobuf specification: a key, then a length or a value.
    fn expected_bytes() -> Vec<u8> {
        let mut bytes = vec![0x0a, 6, 0x08, 3, 0x10, 7, 0x18, 1];
        bytes.extend([0x12, 8]);
        bytes.extend(b"onetwo33");
        bytes.extend([0x19, 8, 7, 6, 5, 4, 3, 2, 1]);
        bytes.extend([0x20, 1]);
        bytes.extend([0x2a, 4, 0x0a, 2]);
        bytes.extend(b"id");
        bytes.extend([0x32, 1, 9]);
        bytes.extend([0x3a, 3]);
        bytes.extend(b"uid");
        bytes.extend([0x42, 1, 5]);
        bytes.extend([0x4a, 1, b's']);
        bytes
    }

    fn batch(data: EncodedBytes) -> ChunkBatch {
        ChunkBatch {
            chunks: vec![wire::ChunkMeta { chunk_index: 3, rows: 7, is_last: true, bytes: 0 }],
            data,
            checksum: 0x0102_0304_0506_0708,
            partial: true,
            footer: Some(wire::Footer { uid: "id".to_owned(), ..wire::Footer::default() }),
            schema: vec![9],
            uid: "uid".to_owned(),
            tables_version: vec![5],
            stale: "s".to_owned(),
        }
    }

    #[test]
    fn encoding_matches_protobuf_specification() {
        let full = batch(Bytes::from_static(b"onetwo33").into());
        assert_eq!(full.encode_to_vec(), expected_bytes());
        assert_eq!(full.encoded_len(), expected_bytes().len());
        assert_eq!(ChunkBatch::decode(&expected_bytes()[..]).expect("the message decodes"), full);
        let empty = ChunkBatch::default();
        assert_eq!((empty.encode_to_vec().len(), empty.encoded_len()), (0, 0));
        assert_eq!(ChunkBatch::decode(&[][..]).expect("the message decodes"), empty);
    }

    #[test]
    fn fields_match_proto_file() {
        let proto = include_str!("../../../../proto/overlay.proto");
        let (_, after) = proto.split_once("message ChunkBatch {").expect("the proto file defines ChunkBatch");
        let (body, _) = after.split_once('}').expect("the definition has a closing brace");
        let fields = body.lines().map(str::trim).filter(|line| line.ends_with(';'));
        let expected = [
            ("repeated ChunkMeta chunks", CHUNKS_TAG),
            ("bytes data", DATA_TAG),
            ("fixed64 checksum", CHECKSUM_TAG),
            ("bool partial", PARTIAL_TAG),
            ("Footer footer", FOOTER_TAG),
            ("bytes schema", SCHEMA_TAG),
            ("string uid", UID_TAG),
            ("bytes tables_version", TABLES_VERSION_TAG),
            ("string stale", STALE_TAG),
        ];
        let expected = expected.map(|(field, number)| format!("{field} = {number};"));
        assert_eq!(fields.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn fragmentation_does_not_affect_encoding() {
        let large_fragments: Vec<Bytes> = (0..3_u8).map(|n| vec![n; 5_000 + usize::from(n)].into()).collect();
        let mut writer = overlay_columnar::encoding::encoded_bytes::EncodedBytesWriter::default();
        large_fragments.iter().for_each(|fragment| {
            writer.append_copy(b"head");
            writer.append_shared(fragment);
        });
        let fragments = writer.finish();
        assert!(fragments.iter().count() > 1);
        let encoded = batch(fragments.clone()).encode_to_vec();
        assert_eq!(encoded, batch(fragments.to_contiguous().into()).encode_to_vec());
        let decoded = ChunkBatch::decode(&encoded[..]).expect("the message decodes");
        assert_eq!((decoded.data.to_contiguous(), decoded.data.iter().count()), (fragments.to_contiguous(), 1));
    }

    #[test]
    fn skips_unknown_fields_and_rejects_truncation() {
        let mut with_unknown_field = expected_bytes();
        with_unknown_field.extend([0x7a, 2, 1, 2]);
        assert_eq!(
            ChunkBatch::decode(&with_unknown_field[..]).expect("the message decodes").encode_to_vec(),
            expected_bytes()
        );
        // A message may end at any field boundary. Truncation anywhere else is an error.
        let encoded = expected_bytes();
        let valid_lengths = (0..=encoded.len()).filter(|end| ChunkBatch::decode(&encoded[..*end]).is_ok());
        assert_eq!(valid_lengths.collect::<Vec<_>>(), [0, 8, 18, 27, 29, 35, 38, 43, 46, 49]);
    }
}
