//! The versions that decide which nodes can link, and which stored state a node can use.

use overlay_config::Config;
use overlay_config::fingerprint::Fingerprint;
use overlay_core::observations;
use overlay_storage::LAYOUT_VERSION;

/// Each version of the protocol with the first release that has it, oldest first.
///
/// Add a row for a wire change that nodes of the last release cannot handle. Also add one if a function changes its
/// meaning, because plans refer to functions by name. A row needs a new release number in `Cargo.toml`,
/// and a note in the changelog that upgrading needs a full stop.
const PROTOCOLS: &[(u32, &str)] = &[(20, "0.2.0"), (21, "0.3.0"), (22, "0.4.0"), (23, "0.5.0")];

/// The protocol version of this build.
pub const PROTOCOL_VERSION: u32 = PROTOCOLS[PROTOCOLS.len() - 1].0;

/// The oldest release that this one can link with. Releases must also share a version of DataFusion, whose serialized
/// plans are not portable.
const COMPATIBLE_SINCE: &str = PROTOCOLS[PROTOCOLS.len() - 1].1;

/// The format of a node's directory that this build writes. It reads all formats from 1, that of release 0.2.0.
/// `docs/reference/disk_formats.md#changing-a-format` states when to raise it.
pub const STATE_FORMAT: u32 = 4;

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

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(release: &str) -> Vec<u32> {
        release.split(['.', '-']).take(3).map(|number| number.parse().unwrap()).collect()
    }

    #[test]
    fn each_protocol_has_its_own_release() {
        assert_eq!(PROTOCOLS[0], (20, "0.2.0"), "add a row instead of changing one");
        assert!(PROTOCOLS.is_sorted_by(|a, b| a.0 < b.0 && numbers(a.1) < numbers(b.1)), "both numbers must grow");
        assert!(numbers(COMPATIBLE_SINCE) <= numbers(env!("CARGO_PKG_VERSION")), "raise the version in Cargo.toml");
    }
}
