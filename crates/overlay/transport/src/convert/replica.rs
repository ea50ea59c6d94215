//! Wire representation of replica transfers between neighbors.

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use xxhash_rust::xxh3::xxh3_64;

use super::{Wire, message};
use crate::services::{FetchRequest, ReplicaFragment};
use crate::wire;

message! { FetchRequest as wire::FetchRequest { path, partition, offset, confirm_only } }

pub fn replica_fragment_to_wire(fragment: ReplicaFragment) -> wire::ReplicaFragment {
    wire::ReplicaFragment {
        manifest: fragment.manifest.unwrap_or_default(),
        checksum: xxh3_64(&fragment.data),
        file: fragment.data,
    }
}

/// Converts a replica fragment. Fails if its checksum does not match.
pub fn replica_fragment_from_wire(fragment: wire::ReplicaFragment) -> Result<ReplicaFragment, Failure> {
    if xxh3_64(&fragment.file) != fragment.checksum {
        return Err(Failure::new(Reason::Corrupt, "checksum mismatch in a replica fragment"));
    }
    Ok(ReplicaFragment { manifest: (!fragment.manifest.is_empty()).then_some(fragment.manifest), data: fragment.file })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_corrupt_fragment() {
        let fragment = ReplicaFragment { manifest: Some(b"{}".to_vec()), data: b"PAR1 and more".to_vec().into() };
        let sent = replica_fragment_to_wire(fragment.clone());
        assert_eq!(replica_fragment_from_wire(sent.clone()).unwrap(), fragment);
        let mut corrupt = sent.file.to_vec();
        corrupt[5] ^= 4;
        let failure = replica_fragment_from_wire(wire::ReplicaFragment { file: corrupt.into(), ..sent }).unwrap_err();
        assert_eq!(failure.reason_code(), "CORRUPT");
    }
}
