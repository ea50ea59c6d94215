//! The versions that decide which nodes can link, and which stored state a node can use.

use overlay_config::Config;
use overlay_config::fingerprint::Fingerprint;
use overlay_core::observations;
use overlay_storage::LAYOUT_VERSION;

/// The protocol version. Incremented for every wire change that older nodes cannot handle.
pub const PROTOCOL_VERSION: u32 = 20;

/// The oldest release that this one can link with. Raise it if a function changes its meaning, because plans refer to
/// functions by name. Releases must also share a version of DataFusion, whose serialized plans are not portable.
const COMPATIBLE_SINCE: &str = "0.1.0";

/// The format of a node's directory that this build writes. It reads all formats from 1, that of release 0.2.0.
/// `docs/reference/disk_formats.md#changing-a-format` states when to raise it.
pub const STATE_FORMAT: u32 = 1;

/// Takes the place of the protocol version in the name of the directory with the stored inventories and placement.
/// Changing it discards them, so it does not follow [`PROTOCOL_VERSION`].
const INVENTORY_VERSION: u32 = 11;

/// Returns the fingerprint of a configuration combined with this build, which uses the given version of DataFusion.
pub fn fingerprint(config: &Config, datafusion_version: &str) -> Fingerprint {
    let release = format!("{COMPATIBLE_SINCE} with DataFusion {datafusion_version}");
    with_version(config, PROTOCOL_VERSION).with_release(&release)
}

/// Returns the keys that stored inventories and placements depend on; see [`Fingerprint::data_subset`].
pub(crate) fn data_fingerprint(config: &Config) -> Fingerprint {
    with_version(config, INVENTORY_VERSION).data_subset()
}

fn with_version(config: &Config, version: u32) -> Fingerprint {
    Fingerprint::new(config, version, LAYOUT_VERSION, &format!("{:?}", observations::table().arrow().fields()))
}
