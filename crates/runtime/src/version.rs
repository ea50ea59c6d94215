//! The versions that decide which nodes can link, and which stored state a node can use.

use overlay_config::Config;
use overlay_config::fingerprint::Fingerprint;
use overlay_core::observations;
use overlay_storage::LAYOUT_VERSION;

/// The protocol version. Incremented for every wire change that older nodes cannot handle.
pub const PROTOCOL_VERSION: u32 = 12;

/// The oldest release that this one can link with. Raise it if a function changes its meaning, because plans refer to
/// functions by name. Releases must also share a version of DataFusion, whose serialized plans are not portable.
const COMPATIBLE_SINCE: &str = "0.1.0";

/// Returns the fingerprint of a configuration combined with this build, which uses the given version of DataFusion.
pub fn fingerprint(config: &Config, datafusion_version: &str) -> Fingerprint {
    without_release(config).with_release(&format!("{COMPATIBLE_SINCE} with DataFusion {datafusion_version}"))
}

/// Returns [`Fingerprint::data_subset`] of the fingerprint, which does not depend on the release.
pub(crate) fn data_fingerprint(config: &Config) -> Fingerprint {
    without_release(config).data_subset()
}

fn without_release(config: &Config) -> Fingerprint {
    Fingerprint::new(config, PROTOCOL_VERSION, LAYOUT_VERSION, &format!("{:?}", observations::table().arrow().fields()))
}
