#!/usr/bin/env bash
# Six hosts for real: a network namespace and a small disk for each node of configs/one_host.json. Once all have their copies the
# data set is removed; then the network splits, flaps and slows down, nodes stand still, and disks fill up. Every answer is held
# against the CSV text: all rows once, but for days that it names as missing.
#
#   tests/six_hosts.sh [FOLDER WITH overlay AND overlay-ingest]        default: target/debug
#
# Needs root, ip, tc, mkfs.ext4 and loop devices, and five minutes. Leaves nothing behind.
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
PATH=$(cd "${1:-$project/target/debug}" && pwd):$PATH
place=$(mktemp -d) net=overlay-$$ all="A B C D E F"
declare -A address=([A]=10.77.0.1 [B]=10.77.0.2 [C]=10.77.0.3 [D]=10.77.0.4 [E]=10.77.0.5 [F]=10.77.0.6)

clean_up() {
    local code=$? id
    set +e
    [ $code = 0 ] || { echo "FAILED (exit $code)"; tail -n 8 "$place/said" "$place"/*/logs/*.log; }
    for id in $all switch; do
        ip netns pids "$net-$id" | xargs -r kill -9
        ip netns del "$net-$id"
        [ $id = switch ] || umount -l "$place/$id/.overlay"
    done
    rm -rf "$place"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

on() { ip netns exec "$net-$1" env -C "$place/$1" OVERLAY_CONFIG=six.json "${@:2}"; }
eventually() {
    local end=$((SECONDS + 90))
    until "$@"; do ((SECONDS < end)) && sleep 0.5 || { echo "not in time: $*"; exit 1; }; done
}
# Packets from these to those get lost, and nobody is told.
lose() {
    local from to
    for from in $1; do for to in $2; do
        ip -n "$net-$from" neigh replace "${address[$to]}" lladdr 02:00:00:00:00:01 dev eth0 nud permanent
    done; done
}
heal() { for id in $all; do ip -n "$net-$id" neigh flush dev eth0 nud all; done; }

# Whether a client on this host gets an answer with at least so many days. A wrong one ends everything.
answers() {
    local code=0
    on "$1" overlay query --columns utc,parameter,full_aqs_id --allow-partial --timeout 40 >"$place/rows" 2>"$place/said" || code=$?
    [ $code = 0 ] || [ $code = 3 ] || return 1
    days=$(python3 - "$place" $code <<'END'
import collections, csv, sys
place, is_partial = sys.argv[1], sys.argv[2] == "3"
right = collections.Counter((row[2][:13], row[3], row[12]) for row in csv.reader(open(f"{place}/all.csv")))
given = collections.Counter((utc[:13], *rest) for utc, *rest in list(csv.reader(open(f"{place}/rows")))[1:])
lacking = {utc[:10].replace("-", "") for utc, *_ in right - given}
said = open(f"{place}/said").read()
assert not given - right, "rows twice, or rows that there are not"
assert all(is_partial and day in said for day in lacking), f"{lacking} lack rows in silence"
print(16 - len(lacking))
END
    ) || exit 1
    ((days >= $2))
}
partitions() { on A overlay partitions --format csv; }
is_well() {
    local id
    for id in $all; do
        on A overlay --leader "${address[$id]}:60051" peers >"$place/said" 2>&1 || true
        [ "$(grep -c 'alive .*\(answers probes\|this node\)' "$place/said")" = 6 ] || return 1
    done
    on A overlay partitions >"$place/said" 2>&1 && grep -q '32 of 32' "$place/said" && ! grep -q spare "$place/said" && answers F 16
}
well_again() {
    local begun=$SECONDS
    eventually is_well
    echo "$1; all well $((SECONDS - begun)) s later"
}

overlay-ingest generate "$place/data" --days 16 --sites 30 --seed 4 >/dev/null
cat "$place"/data/data/*/*.csv >"$place/all.csv"
python3 - "$project/configs/one_host.json" "$place/data" >"$place/six.json" <<'END'
import json, sys
config = json.load(open(sys.argv[1]))
config["dataset"] = {"name": "data", "root": sys.argv[2]}
config["state_dir"] = ".overlay"
# A few answers that nobody reads go beyond it, and to disk.
config["limits"]["result_bytes_max"] = "1MiB"
for number, process in enumerate(config["processes"].values(), 1):
    process.update(host=f"10.77.0.{number}", port=60051)
print(json.dumps(config))
END
overlay-ingest "$place/data" >/dev/null
export OVERLAY_KEY=$(python3 -c 'import secrets; print(secrets.token_hex(32))')
ip netns add "$net-switch"
ip -n "$net-switch" link add switch up type bridge
for id in $all; do
    ip netns add "$net-$id"
    ip link add eth0 netns "$net-$id" type veth peer name "to$id" netns "$net-switch"
    ip -n "$net-switch" link set "to$id" master switch up
    ip -n "$net-$id" address add "${address[$id]}/24" dev eth0
    ip -n "$net-$id" link set eth0 up
    ip -n "$net-$id" link set lo up
    mkdir -p "$place/$id/.overlay"
    cp "$place/six.json" "$place/$id/"
    truncate -s 16M "$place/$id/disk" && mkfs.ext4 -q -m 0 "$place/$id/disk" && mount -o loop "$place/$id/disk" "$place/$id/.overlay"
done
for id in $all; do on $id overlay up --detach >"$place/said" 2>&1 & done
wait
has_copies() { [ "$(find "$place"/?/.overlay/nodes -name '*.parquet' | wc -l)" = 32 ]; }
eventually has_copies
mv "$place/data" "$place/away"
well_again "started"

sent() { for id in $all; do on $id cat /sys/class/net/eth0/statistics/tx_bytes; done | awk '{sum += $1} END {print sum}'; }
sleep 10
before=$(sent)
sleep 30
echo "while nothing happens a node sends $((($(sent) - before) / 6 / 30)) bytes a second, Ethernet's included"

for sides in "A B C:D E F" "F:A B C D E"; do
    one=${sides%:*} other=${sides#*:} held=$(partitions)
    lose "$one" "$other" && lose "$other" "$one"
    for side in "$one" "$other"; do
        eventually answers "${side::1}" "$(awk -F, -v who="[${side// /}]" '$6 ~ who' <<<"$held" | wc -l)"
        echo "split: $side answer $days of 16 days"
    done
    heal && well_again "healed"
done

lose "E" "A B C D F"
eventually answers A 16
heal && well_again "E heard all, and nobody E"

for _ in 1 2 3 4 5; do
    ip -n "$net-switch" link set toB down
    eventually answers A 0
    ip -n "$net-switch" link set toB up
    eventually answers A 0
done
well_again "B's cable was out and in five times"

for id in $all; do on $id tc qdisc add dev eth0 root tbf rate 1mbit burst 32kbit latency 50ms; done
for _ in 1 2 3; do answers F 16; done
for id in $all; do on $id tc qdisc del dev eth0 root; done
well_again "three whole answers at 1 Mbit/s"

copied() { cat "$place"/?/logs/*.log | grep -c copied || true; }
before=$(copied)
for id in $all; do
    pid=$(cat "$place/$id"/.overlay/nodes/*/pid)
    kill -STOP "$pid"
    (sleep 8 && kill -CONT "$pid") &
    eventually answers C 16
    wait && well_again "$id stood still for 8 s"
done
[ "$(copied)" = "$before" ] || { echo "copies were made for that"; exit 1; }

refused() { ! on A "$@" >/dev/null 2>"$place/said" && grep -q 'No space left' "$place/said"; }
for id in $all; do dd if=/dev/zero of="$place/$id/.overlay/filler" bs=1k 2>/dev/null || sync -f "$place/$id/.overlay"; done
refused overlay sql "SELECT a.* FROM observations AS a, (SELECT 1 FROM observations LIMIT 200)"
refused overlay dataset add more "$place/away"
refused overlay-ingest "$place/away" --cache .overlay/cache
answers A 16
rm "$place"/?/.overlay/filler
for id in $all; do on $id overlay down >/dev/null; done
for id in $all; do on $id overlay up --detach >"$place/said" 2>&1 & done
wait && well_again "full disks: spool, upload and cache said so, rows were read; started again from what was on them"
echo "six hosts: all as it should be"
