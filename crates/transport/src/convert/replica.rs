//! Copies of partitions on their way between neighbours.

use overlay_cluster::routing::path::Path;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use xxhash_rust::xxh3::xxh3_64;

use super::membership::{names, nodes, partition_id, partition_ref};
use crate::grpc_status::malformed;
use crate::services::{CopyPiece, FetchRequest};
use crate::wire;

pub fn fetch_request_to_wire(request: &FetchRequest) -> wire::FetchRequest {
    wire::FetchRequest {
        path: names(request.path.nodes()),
        partition: Some(partition_ref(&request.partition)),
        offset: request.offset,
        confirm_only: request.confirm_only,
    }
}

pub fn fetch_request_from_wire(request: wire::FetchRequest) -> Result<FetchRequest, Failure> {
    let path = Path::try_from(nodes(request.path)).map_err(|error| malformed(error.to_string()))?;
    Ok(FetchRequest {
        path,
        partition: partition_id(request.partition)?,
        offset: request.offset,
        confirm_only: request.confirm_only,
    })
}

pub fn copy_piece_to_wire(piece: CopyPiece) -> wire::CopyPiece {
    wire::CopyPiece { manifest: piece.head.unwrap_or_default(), checksum: xxh3_64(&piece.file), file: piece.file }
}

/// Fails if a bit of it is another than was sent.
pub fn copy_piece_from_wire(piece: wire::CopyPiece) -> Result<CopyPiece, Failure> {
    if xxh3_64(&piece.file) != piece.checksum {
        return Err(Failure::new(Reason::Damaged, "a piece of a copy is not what was sent"));
    }
    Ok(CopyPiece { head: (!piece.manifest.is_empty()).then_some(piece.manifest), file: piece.file })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_comes_as_it_was_sent_or_not_at_all() {
        let piece = CopyPiece { head: Some(b"{}".to_vec()), file: b"PAR1 and more".to_vec().into() };
        let sent = copy_piece_to_wire(piece.clone());
        assert_eq!(copy_piece_from_wire(sent.clone()).unwrap(), piece);
        let mut damaged = sent.file.to_vec();
        damaged[5] ^= 4;
        let failure = copy_piece_from_wire(wire::CopyPiece { file: damaged.into(), ..sent }).unwrap_err();
        assert_eq!(failure.word(), "DAMAGED");
    }
}
