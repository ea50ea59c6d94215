#!/usr/bin/env python3
"""Times statements in local time against their UTC equivalents, over HTTP on the six nodes of configs/one_host.json.

    cargo build --release
    python3 benches/local_time.py datasets/2020-fire --overlay target/release/overlay

The variants of a statement run alternately. Prints the median and the quartiles in milliseconds, and the ratio of the medians.
"""

import argparse
import statistics

from nodes import Cluster, dataset_config, timed

TIME_ZONE = "America/Los_Angeles"
STATEMENTS = {
    "day filter": "SELECT count(*), avg(concentration) FROM observations WHERE ({time})::date = '2020-09-10'",
    "hour grouping": "SELECT extract(hour FROM {time}) AS h, avg(concentration) FROM observations GROUP BY h",
    "day grouping": "SELECT date_trunc('day', {time}) AS d, avg(concentration) FROM observations GROUP BY d",
}
# The time expression and the session time zone.
VARIANTS = {"UTC": ("utc", "UTC"), "AT TIME ZONE": (f"utc AT TIME ZONE '{TIME_ZONE}'", "UTC"), "session time zone": ("utc", TIME_ZONE)}
WARM_UP_ROUNDS = 5


def milliseconds(cluster, statement, variant):
    expression, time_zone = VARIANTS[variant]
    return timed(lambda: cluster.query(statement.format(time=expression), "arrow", tz=time_zone))[0] * 1000


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", default="target/release/overlay")
    parser.add_argument("--rounds", type=int, default=100)
    arguments = parser.parse_args()
    with Cluster(dataset_config("one_host.json", arguments.dataset, host_cache={"bytes_max": 0}), arguments.overlay) as cluster:
        for name, statement in STATEMENTS.items():
            count = WARM_UP_ROUNDS + arguments.rounds
            rounds = [[milliseconds(cluster, statement, variant) for variant in VARIANTS] for _ in range(count)]
            quartiles = [statistics.quantiles(times) for times in zip(*rounds[WARM_UP_ROUNDS:])]
            for variant, (low, median, high) in zip(VARIANTS, quartiles):
                print(f"{name:14} {variant:13} {median:7.2f} ({low:.2f} to {high:.2f})  {median / quartiles[0][1]:.2f}x")


if __name__ == "__main__":
    main()
