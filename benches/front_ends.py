#!/usr/bin/env python3
"""Measures the crates, build time and stripped size that HTTP and Flight SQL add to a release build.

    cargo clean && cargo build --release --timings
    python3 benches/front_ends.py

The first command records the build time of every crate in target/cargo-timings. The script then rebuilds the overlay crate twice,
without and with the front ends. Reported times are sums over all crates, as in a serial build.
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
    """Returns the build time of each crate, from the longest recorded build."""
    reports = (path.read_text() for path in TARGET.glob("cargo-timings/*.html"))
    builds = [json.loads(re.search(r"const UNIT_DATA = (\[.*?\]);", report, re.S)[1]) for report in reports]
    seconds = {}
    for unit in max(builds, key=lambda units: sum(unit["duration"] for unit in units), default=[]):
        crate = unit["name"], unit["version"]
        seconds[crate] = seconds.get(crate, 0) + unit["duration"]
    return seconds


def own(features):
    """Builds the overlay crate and returns the CPU seconds used and the size of the stripped program."""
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
    results = []
    for features in (CORE, []):
        others = {crate for crate in crates(features) if crate[0] != "overlay"}
        if sum(seconds.get(crate, 0) > 0 for crate in others) < 0.9 * len(others):
            raise SystemExit("no timings of a clean build found; run: cargo clean && cargo build --release --timings")
        own_seconds, size = own(features)
        results.append((len(others), own_seconds + sum(seconds.get(crate, 0) for crate in others), size / 1e6))
    print(f"{'':12s} {'core':>8s} {'all':>8s}")
    for name, core, full in zip(("crates", "seconds", "MB, stripped"), *results):
        print(f"{name:12s} {core:8.0f} {full:8.0f}   {full - core:+.0f}, {full / core - 1:+.1%}")


if __name__ == "__main__":
    main()
