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

const CHUNKS: u32 = 1;
const DATA: u32 = 2;
const CHECKSUM: u32 = 3;
const PARTIAL: u32 = 4;
const FOOTER: u32 = 5;
const SCHEMA: u32 = 6;
const UID: u32 = 7;
const TABLES_VERSION: u32 = 8;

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
}

impl Message for ChunkBatch {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        message::encode_repeated(CHUNKS, &self.chunks, buf);
        if !self.data.is_empty() {
            encode_key(DATA, WireType::LengthDelimited, buf);
            encode_varint(self.data.len() as u64, buf);
            for fragment in self.data.iter() {
                buf.put_slice(fragment);
            }
        }
        // As in proto3, fields with default values are omitted.
        if self.checksum != 0 {
            fixed64::encode(CHECKSUM, &self.checksum, buf);
        }
        if self.partial {
            bool::encode(PARTIAL, &self.partial, buf);
        }
        if let Some(footer) = &self.footer {
            message::encode(FOOTER, footer, buf);
        }
        if !self.schema.is_empty() {
            bytes::encode(SCHEMA, &self.schema, buf);
        }
        if !self.uid.is_empty() {
            string::encode(UID, &self.uid, buf);
        }
        if !self.tables_version.is_empty() {
            bytes::encode(TABLES_VERSION, &self.tables_version, buf);
        }
    }

    fn encoded_len(&self) -> usize {
        let data = self.data.len();
        message::encoded_len_repeated(CHUNKS, &self.chunks)
            + if data > 0 { key_len(DATA) + encoded_len_varint(data as u64) + data } else { 0 }
            + if self.checksum != 0 { fixed64::encoded_len(CHECKSUM, &self.checksum) } else { 0 }
            + if self.partial { bool::encoded_len(PARTIAL, &self.partial) } else { 0 }
            + self.footer.as_ref().map_or(0, |footer| message::encoded_len(FOOTER, footer))
            + if self.schema.is_empty() { 0 } else { bytes::encoded_len(SCHEMA, &self.schema) }
            + if self.uid.is_empty() { 0 } else { string::encoded_len(UID, &self.uid) }
            + if self.tables_version.is_empty() { 0 } else { bytes::encoded_len(TABLES_VERSION, &self.tables_version) }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            CHUNKS => message::merge_repeated(wire_type, &mut self.chunks, buf, ctx),
            DATA => {
                let mut contiguous = Bytes::new();
                bytes::merge(wire_type, &mut contiguous, buf, ctx)?;
                self.data = contiguous.into();
                Ok(())
            }
            CHECKSUM => fixed64::merge(wire_type, &mut self.checksum, buf, ctx),
            PARTIAL => bool::merge(wire_type, &mut self.partial, buf, ctx),
            FOOTER => message::merge(wire_type, self.footer.get_or_insert_default(), buf, ctx),
            SCHEMA => bytes::merge(wire_type, &mut self.schema, buf, ctx),
            UID => string::merge(wire_type, &mut self.uid, buf, ctx),
            TABLES_VERSION => bytes::merge(wire_type, &mut self.tables_version, buf, ctx),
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
        let proto = include_str!("../../../proto/overlay.proto");
        let (_, after) = proto.split_once("message ChunkBatch {").expect("the proto file defines ChunkBatch");
        let (body, _) = after.split_once('}').expect("the definition has a closing brace");
        let fields = body.lines().map(str::trim).filter(|line| line.ends_with(';'));
        let expected = [
            ("repeated ChunkMeta chunks", CHUNKS),
            ("bytes data", DATA),
            ("fixed64 checksum", CHECKSUM),
            ("bool partial", PARTIAL),
            ("Footer footer", FOOTER),
            ("bytes schema", SCHEMA),
            ("string uid", UID),
            ("bytes tables_version", TABLES_VERSION),
        ];
        let expected = expected.map(|(field, number)| format!("{field} = {number};"));
        assert_eq!(fields.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn fragmentation_does_not_affect_encoding() {
        let large: Vec<Bytes> = (0..3_u8).map(|n| vec![n; 5_000 + usize::from(n)].into()).collect();
        let mut writer = overlay_columnar::encoding::encoded_bytes::EncodedBytesWriter::default();
        large.iter().for_each(|fragment| {
            writer.put(b"head");
            writer.share(fragment);
        });
        let fragments = writer.finish();
        assert!(fragments.iter().count() > 1);
        let written = batch(fragments.clone()).encode_to_vec();
        assert_eq!(written, batch(fragments.joined().into()).encode_to_vec());
        let read = ChunkBatch::decode(&written[..]).expect("the message decodes");
        assert_eq!((read.data.joined(), read.data.iter().count()), (fragments.joined(), 1));
    }

    #[test]
    fn skips_unknown_fields_and_rejects_truncation() {
        let mut longer = expected_bytes();
        longer.extend([0x7a, 2, 1, 2]);
        assert_eq!(ChunkBatch::decode(&longer[..]).expect("the message decodes").encode_to_vec(), expected_bytes());
        // A message may end at any field boundary. Truncation anywhere else is an error.
        let encoded = expected_bytes();
        let ends = (0..=encoded.len()).filter(|end| ChunkBatch::decode(&encoded[..*end]).is_ok());
        assert_eq!(ends.collect::<Vec<_>>(), [0, 8, 18, 27, 29, 35, 38, 43, 46]);
    }
}
