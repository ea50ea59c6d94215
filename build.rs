//! Compiles `proto/*.proto` into `OUT_DIR` with protox, so that no protoc has to be installed.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use protox::prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    // Cargo runs this script in `crates/overlay/transport`.
    let directory = "../../../proto";
    println!("cargo:rerun-if-changed={directory}");
    let files =
        protox::compile(["overlay.proto", "peer.proto", "tables.proto", "members.proto", "mesh.proto"], [directory])?;
    // The descriptors are served by gRPC reflection.
    fs::write(Path::new(&env::var("OUT_DIR")?).join("descriptors.bin"), files.encode_to_vec())?;
    // Use `Bytes` for row data, so that it is forwarded without being copied out of the message.
    let bytes_fields = [
        ".overlay.v1.ZoneAnswer.block",
        ".overlay.v1.ChunkReply.data",
        ".overlay.v1.ReplicaFragment.file",
        ".overlay.v1.UploadFragment.file",
        ".overlay.v1.LogCall",
        ".overlay.v1.LogReply.data",
        ".overlay.v1.ForwardedRows.record",
    ];
    bytes_fields
        .iter()
        .fold(tonic_prost_build::configure(), |builder, path| builder.bytes(path))
        .extern_path(".overlay.v1.ChunkBatch", "crate::chunk_batch::ChunkBatch")
        // Ordered maps make the encoding of a message deterministic.
        .btree_map(".")
        .codec_path("crate::codec::SizedCodec")
        .compile_fds(files)?;
    Ok(())
}
