//! Compiles `proto/*.proto` into `OUT_DIR` with protox, so that no protoc has to be installed.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use protox::prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    // Cargo runs this script in `crates/transport`.
    let directory = "../../proto";
    println!("cargo:rerun-if-changed={directory}");
    let files = protox::compile(["overlay.proto", "peer.proto", "datasets.proto", "members.proto"], [directory])?;
    // For who asks the server which calls there are.
    fs::write(Path::new(&env::var("OUT_DIR")?).join("descriptors.bin"), files.encode_to_vec())?;
    // Rows are passed on as they came, not copied out of the message.
    let rows = [
        ".overlay.v1.ZoneAnswer.block",
        ".overlay.v1.ChunkReply.data",
        ".overlay.v1.CopyPiece.file",
        ".overlay.v1.PartitionPiece.file",
    ];
    rows.iter()
        .fold(tonic_prost_build::configure(), |builder, path| builder.bytes(path))
        .extern_path(".overlay.v1.ChunkBatch", "crate::chunk_batch::ChunkBatch")
        // In one order, so that the same message has the same bytes.
        .btree_map(".")
        .codec_path("crate::codec::SizedCodec")
        .compile_fds(files)?;
    Ok(())
}
