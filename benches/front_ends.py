#!/usr/bin/env python3
"""What HTTP and Flight SQL add to a release build: crates, time, stripped bytes.

    cargo clean && cargo build --release --timings
    python3 benches/front_ends.py

The first line leaves the time of every crate in target/cargo-timings. This builds our own crate twice more, without the front ends and
with them. Times are those of one crate after the other.
"""

import json
import os
import pathlib
import re
import subprocess
import tempfile

PROJECT = pathlib.Path(__file__).resolve().parent.parent
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", PROJECT / "target"))
CORE = ["--no-default-features"]


def cargo(*arguments):
    return subprocess.run(["cargo", *arguments, "--locked"], cwd=PROJECT, check=True, stdout=subprocess.PIPE, text=True).stdout


def crates(features):
    lines = cargo("tree", "--package", "overlay", "--edges", "normal,build", "--prefix", "none", *features).splitlines()
    return {(name, version.removeprefix("v")) for name, version, *_ in map(str.split, lines)}


def seconds_by_crate():
    """Of the build that compiled most."""
    reports = (path.read_text() for path in TARGET.glob("cargo-timings/*.html"))
    builds = [json.loads(re.search(r"const UNIT_DATA = (\[.*?\]);", report, re.S)[1]) for report in reports]
    seconds = {}
    for unit in max(builds, key=lambda units: sum(unit["duration"] for unit in units), default=[]):
        crate = unit["name"], unit["version"]
        seconds[crate] = seconds.get(crate, 0) + unit["duration"]
    return seconds


def own(features):
    """Seconds of a core for our own crate, and the bytes of its program."""
    cargo("clean", "--quiet", "--release", "--package", "overlay")
    before = os.times()
    cargo("build", "--quiet", "--release", *features)
    after = os.times()
    with tempfile.NamedTemporaryFile() as stripped:
        subprocess.run(["strip", "-o", stripped.name, TARGET / "release/overlay"], check=True)
        size = os.path.getsize(stripped.name)
    return after.children_user + after.children_system - before.children_user - before.children_system, size


def main():
    seconds = seconds_by_crate()
    figures = []
    for features in (CORE, []):
        others = {crate for crate in crates(features) if crate[0] != "overlay"}
        if sum(seconds.get(crate, 0) > 0 for crate in others) < 0.9 * len(others):
            raise SystemExit("there are no times of a build from nothing: cargo clean && cargo build --release --timings")
        own_seconds, size = own(features)
        figures.append((len(others), own_seconds + sum(seconds.get(crate, 0) for crate in others), size / 1e6))
    print(f"{'':12s} {'core':>8s} {'all':>8s}")
    for name, core, whole in zip(("crates", "seconds", "MB, stripped"), *figures):
        print(f"{name:12s} {core:8.0f} {whole:8.0f}   {whole - core:+.0f}, {whole / core - 1:+.1%}")


if __name__ == "__main__":
    main()
