#!/usr/bin/env python3
"""Draws the speedups that `analyst.py --json` wrote, as the chart in docs/design/benchmarks.md.

    python3 benches/chart.py docs/design/speedups.svg "2020 season=season.json" "102 million rows=decade.json"
"""

import json
import pathlib
import sys

import matplotlib.pyplot as plt

# Colours that remain distinct with colour blindness (Okabe and Ito), each with its own marker.
STYLES = [("#E69F00", "s"), ("#0072B2", "o"), ("#009E73", "^"), ("#CC79A7", "D")]
TICKS = [0.25, 0.5, 1, 2, 4, 8, 16]


def main():
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    output, *runs = sys.argv[1:]
    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "overlay", "font.family": "sans-serif"})
    figure, axes = plt.subplots(figsize=(8, 5), layout="constrained")
    for run, (colour, marker) in zip(runs, STYLES):
        label, path = run.split("=", 1)
        speedups = json.loads(pathlib.Path(path).read_text())
        axes.scatter(speedups.values(), speedups.keys(), label=label, color=colour, marker=marker, zorder=2)
    axes.axvline(1, color="black", linewidth=1)
    axes.set_xscale("log")
    axes.set_xticks(TICKS, map(str, TICKS))
    axes.minorticks_off()
    axes.invert_yaxis()
    axes.grid(color="0.9")
    axes.set_xlabel("Time of the faster peer / time of Overlay")
    figure.legend(loc="outside upper center", ncols=2, frameon=False)
    figure.savefig(output, metadata={"Date": None, "Creator": None} if output.endswith(".svg") else None)


if __name__ == "__main__":
    main()
