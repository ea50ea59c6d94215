#!/usr/bin/env bash
# Runs the demo and the network guide with programs for 64-bit Arm, under emulation: tests/arm.sh BIN_DIR
#
# Requires Debian's qemu-user and gcc-aarch64-linux-gnu, and Linux 6.7 or later. Emulation finds faults of linking,
# instructions and data layout. It does not show an Arm processor's speed, or its weaker ordering of memory accesses.
set -euo pipefail
programs=$(realpath "${1:?usage: tests/arm.sh BIN_DIR}")
cd "$(dirname "$0")/.."

# Overlay starts copies of itself, so the kernel must know the emulator. In a user namespace, that affects no other process.
if [ -z "${EMULATED:-}" ]; then
    EMULATED=1 exec unshare --map-root-user --mount tests/arm.sh "$programs"
fi
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
# A 64-bit little-endian ELF file whose e_machine, at offset 18, is EM_AARCH64.
magic='\x7fELF\x02\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xb7\x00'
mask='\xff\xff\xff\xff\xff\xff\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff'
echo ":arm:M::$magic:$mask:$(command -v qemu-aarch64):" >/proc/sys/fs/binfmt_misc/register
# The processor of the Raspberry Pi 3 and Zero 2 W, which has none of the later extensions.
export QEMU_CPU=cortex-a53 QEMU_LD_PREFIX=/usr/aarch64-linux-gnu

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(cd "$work" && "$programs/overlay" demo)

packaging/make --arm --quick --out "$work" "$programs"
# This host's pip installs only wheels whose names have its own architecture.
wheel=$(echo "$work"/*.whl)
mv "$wheel" "${wheel%aarch64.whl}$(uname -m).whl"
python3 .ci/docs.py run docs/network.md tests/network_guide.py "$work"/*.whl
