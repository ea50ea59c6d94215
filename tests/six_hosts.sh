#!/usr/bin/env bash
# Tests fault tolerance on six simulated hosts: each node of configs/one_host.json gets a network namespace and a small
# disk. Once all replicas exist, the source dataset is removed. The test then splits, flaps and throttles the network,
# suspends nodes and fills the disks. Every result is compared with the CSV files: each row must appear exactly once,
# except on days that the result reports as missing.
#
#   tests/six_hosts.sh [PROGRAM_DIR]        default: target/debug
#
# PROGRAM_DIR contains overlay and overlay-ingest.
#
# Requires root, ip, tc, mkfs.ext4 and loop devices. Takes five minutes. Cleans up on exit.
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
PATH=$(cd "${1:-$project/target/debug}" && pwd):$PATH
work_dir=$(mktemp -d) net=overlay-$$ all="A B C D E F"
declare -A address=([A]=10.77.0.1 [B]=10.77.0.2 [C]=10.77.0.3 [D]=10.77.0.4 [E]=10.77.0.5 [F]=10.77.0.6)

clean_up() {
    local code=$? id
    set +e
    [ $code = 0 ] || { echo "FAILED (exit $code)"; tail -n 8 "$work_dir/output" "$work_dir"/*/logs/*.log; }
    for id in $all switch; do
        ip netns pids "$net-$id" | xargs -r kill -9
        ip netns del "$net-$id"
        [ $id = switch ] || umount -l "$work_dir/$id/.overlay"
    done
    rm -rf "$work_dir"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

on() { ip netns exec "$net-$1" env -C "$work_dir/$1" OVERLAY_CONFIG=six.json "${@:2}"; }
eventually() {
    local end=$((SECONDS + 90))
    until "$@"; do ((SECONDS < end)) && sleep 0.5 || { echo "timed out: $*"; exit 1; }; done
}
# Silently drops packets from the hosts in $1 to the hosts in $2.
drop_packets() {
    local from to
    for from in $1; do for to in $2; do
        ip -n "$net-$from" neigh replace "${address[$to]}" lladdr 02:00:00:00:00:01 dev eth0 nud permanent
    done; done
}
heal() { for id in $all; do ip -n "$net-$id" neigh flush dev eth0 nud all; done; }

# Succeeds if a query on host $1 returns at least $2 days. An incorrect result aborts the test.
returns_days() {
    local code=0
    on "$1" overlay query --columns utc,parameter,full_aqs_id --allow-partial --timeout 40 >"$work_dir/rows" 2>"$work_dir/output" || code=$?
    [ $code = 0 ] || [ $code = 3 ] || return 1
    days=$(python3 - "$work_dir" $code <<'END'
import collections, csv, sys
work_dir, is_partial = sys.argv[1], sys.argv[2] == "3"
expected = collections.Counter((row[2][:13], row[3], row[12]) for row in csv.reader(open(f"{work_dir}/all.csv")))
actual = collections.Counter((utc[:13], *rest) for utc, *rest in list(csv.reader(open(f"{work_dir}/rows")))[1:])
missing = {utc[:10] for utc, *_ in expected - actual}
output = open(f"{work_dir}/output").read()
assert not actual - expected, "duplicate or unexpected rows"
assert all(is_partial and day in output for day in missing), f"rows of {missing} are missing but were not reported"
print(16 - len(missing))
END
    ) || exit 1
    ((days >= $2))
}
partitions() { on A overlay inspect partitions --format csv; }
is_healthy() {
    local id
    for id in $all; do
        on A overlay --leader "${address[$id]}:60051" peers >"$work_dir/output" 2>&1 || true
        [ "$(grep -c 'alive .*\(responds to probes *$\|the reporting node\)' "$work_dir/output")" = 6 ] || return 1
    done
    on A overlay inspect partitions >"$work_dir/output" 2>&1 && grep -q '32 of 32' "$work_dir/output" && ! grep -q surplus "$work_dir/output" && returns_days F 16
}
await_recovery() {
    local started=$SECONDS
    eventually is_healthy
    echo "$1; healthy $((SECONDS - started)) s later"
}

overlay-ingest generate "$work_dir/data" --days 16 --sites 30 --seed 4 >/dev/null
cat "$work_dir"/data/data/*/*.csv >"$work_dir/all.csv"
python3 - "$project/configs/one_host.json" "$work_dir/data" >"$work_dir/six.json" <<'END'
import json, sys
config = json.load(open(sys.argv[1]))
config["dataset"] = {"name": "data", "root": sys.argv[2]}
config["state_dir"] = ".overlay"
# Use a low limit, so that a few unread results spill to disk.
config["limits"]["result_bytes_max"] = "1MiB"
for number, process in enumerate(config["processes"].values(), 1):
    process.update(host=f"10.77.0.{number}", port=60051)
print(json.dumps(config))
END
overlay-ingest "$work_dir/data" >/dev/null
export OVERLAY_KEY=$(python3 -c 'import secrets; print(secrets.token_hex(32))')
env -C "$work_dir" overlay --config six.json tls init >/dev/null
ip netns add "$net-switch"
ip -n "$net-switch" link add switch up type bridge
for id in $all; do
    ip netns add "$net-$id"
    ip link add eth0 netns "$net-$id" type veth peer name "to$id" netns "$net-switch"
    ip -n "$net-switch" link set "to$id" master switch up
    ip -n "$net-$id" address add "${address[$id]}/24" dev eth0
    ip -n "$net-$id" link set eth0 up
    ip -n "$net-$id" link set lo up
    mkdir -p "$work_dir/$id/.overlay"
    cp "$work_dir/six.json" "$work_dir/$id/"
    truncate -s 16M "$work_dir/$id/disk" && mkfs.ext4 -q -m 0 "$work_dir/$id/disk" && mount -o loop "$work_dir/$id/disk" "$work_dir/$id/.overlay"
    cp -rp "$work_dir/.overlay/ca/hosts/${address[$id]}" "$work_dir/$id/.overlay/tls"
done
for id in $all; do on $id overlay up --detach >"$work_dir/output" 2>&1 & done
wait
has_replicas() { [ "$(find "$work_dir"/?/.overlay/nodes -name '*.parquet' | wc -l)" = 32 ]; }
eventually has_replicas
mv "$work_dir/data" "$work_dir/away"
await_recovery "started"

sent() { for id in $all; do on $id cat /sys/class/net/eth0/statistics/tx_bytes; done | awk '{sum += $1} END {print sum}'; }
sleep 10
before=$(sent)
sleep 30
echo "an idle node sends $((($(sent) - before) / 6 / 30)) bytes per second, including Ethernet headers"

for sides in "A B C:D E F" "F:A B C D E"; do
    one=${sides%:*} other=${sides#*:} held=$(partitions)
    drop_packets "$one" "$other" && drop_packets "$other" "$one"
    for side in "$one" "$other"; do
        eventually returns_days "${side::1}" "$(awk -F, -v nodes="[${side// /}]" '$6 ~ nodes' <<<"$held" | wc -l)"
        echo "split: $side return $days of 16 days"
    done
    heal && await_recovery "healed"
done

drop_packets "E" "A B C D F"
eventually returns_days A 16
heal && await_recovery "E's outgoing packets were dropped"

for _ in 1 2 3 4 5; do
    ip -n "$net-switch" link set toB down
    eventually returns_days A 0
    ip -n "$net-switch" link set toB up
    eventually returns_days A 0
done
await_recovery "B's link went down and up five times"

for id in $all; do on $id tc qdisc add dev eth0 root tbf rate 1mbit burst 32kbit latency 50ms; done
for _ in 1 2 3; do returns_days F 16; done
for id in $all; do on $id tc qdisc del dev eth0 root; done
await_recovery "three complete results at 1 Mbit/s"

copied() { cat "$work_dir"/?/logs/*.log | grep -c 'fetched a replica' || true; }
before=$(copied)
for id in $all; do
    pid=$(cat "$work_dir/$id"/.overlay/nodes/*/pid)
    kill -STOP "$pid"
    (sleep 8 && kill -CONT "$pid") &
    eventually returns_days C 16
    wait && await_recovery "$id was suspended for 8 s"
done
[ "$(copied)" = "$before" ] || { echo "a short suspension triggered re-replication"; exit 1; }

fails_with_full_disk() { ! on A "$@" >/dev/null 2>"$work_dir/output" && grep -q 'No space left' "$work_dir/output"; }
for id in $all; do dd if=/dev/zero of="$work_dir/$id/.overlay/filler" bs=1k 2>/dev/null || sync -f "$work_dir/$id/.overlay"; done
fails_with_full_disk overlay sql "SELECT a.* FROM observations AS a, (SELECT 1 FROM observations LIMIT 200)"
fails_with_full_disk overlay import --table more "$work_dir/away"
fails_with_full_disk overlay-ingest "$work_dir/away" --cache .overlay/cache
returns_days A 16
rm "$work_dir"/?/.overlay/filler
for id in $all; do on $id overlay down >/dev/null; done
for id in $all; do on $id overlay up --detach >"$work_dir/output" 2>&1 & done
wait && await_recovery "full disks: spool, upload and ingest reported the error, reads succeeded, and the nodes restarted from their disks"
echo "six hosts: passed"
