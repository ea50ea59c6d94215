#!/usr/bin/env bash
# cargo-mutants 27.1.0: `--re` and `--exclude-re` do not apply to mutants that delete a field of a struct expression.
# A run that selects a few mutants by name also tests every such mutant of the package.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
cd "$work_dir"
CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root . cargo-mutants@27.1.0
cargo new --quiet --lib --vcs none sites
cat > sites/src/lib.rs <<'END'
#[derive(Default)]
pub struct Site {
    pub id: u32,
    pub height: u32,
}

pub fn after(id: u32) -> Site {
    Site { id: id + 1, ..Site::default() }
}
END
recorded="src/lib.rs:8:12: delete field id from struct Site expression in after"
for filter in --re=matches_nothing --exclude-re=.; do
    actual=$(bin/cargo-mutants mutants --dir sites --list "$filter")
    printf '%s\nactual:   %s\nrecorded: %s\n' "$filter" "$actual" "$recorded"
    [ "$actual" = "$recorded" ]
done
