#!/usr/bin/env bash
# Tests two simulated hosts: network namespaces with the addresses of configs/two_hosts.json, each with its own
# directory and half of the days. Runs the commands of docs/operate/several_hosts.md on both, then injects host and network
# failures.
#
#   tests/two_hosts.sh [PROGRAM_DIR]        default: target/debug
#
# PROGRAM_DIR contains overlay and overlay-ingest.
#
# Requires root and `ip`; without them it prints a notice and exits with 0. Cleans up on exit.
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
programs=$(cd "${1:-$project/target/debug}" && pwd)
first=oh2 second=oh1 # 192.168.1.2 has the Leader

if [ "$(id -u)" != 0 ] || ! command -v ip >/dev/null || ! ip netns list >/dev/null 2>&1 || ! unshare --net true 2>/dev/null; then
    echo "skipped: two hosts need root, ip and network namespaces"
    exit 0
fi

work_dir=$(mktemp -d)
clean_up() {
    local code=$? host pid
    trap - EXIT
    if [ $code != 0 ]; then
        echo "FAILED (exit $code)"
        tail -n 5 "$work_dir"/*/logs/*.log 2>/dev/null || true
    fi
    for host in oh1 oh2; do
        for pid in $(ip netns pids "$host" 2>/dev/null); do kill -9 "$pid" 2>/dev/null || true; done
        ip netns del "$host" 2>/dev/null || true
    done
    rm -rf "$work_dir"
    exit $code
}
trap clean_up EXIT
trap 'exit 130' INT TERM

ip netns del oh1 2>/dev/null || true
ip netns del oh2 2>/dev/null || true
ip netns add oh1
ip netns add oh2
ip link add veth0 netns oh1 type veth peer name veth0 netns oh2
for host in oh1:192.168.1.1 oh2:192.168.1.2; do
    ip -n "${host%:*}" address add "${host#*:}/24" dev veth0
    ip -n "${host%:*}" link set veth0 up
    ip -n "${host%:*}" link set lo up
done

# Runs a command line on a host, in that host's directory.
on() {
    local host=$1
    shift
    ip netns exec "$host" env -C "$work_dir/$host" PATH="$programs:$PATH" OVERLAY_CONFIG=configs/two_hosts.json bash -c "$*"
}

# Runs a command line, then checks its exit code and that its output (including stderr) contains each given string.
check() {
    local host=$1 expected=$2 line=$3 code=0 word
    shift 3
    output=$(on "$host" "$line" 2>&1) || code=$?
    printf '%s $ %s\n' "$host" "$line"
    [ "$code" = "$expected" ] || { printf '%s\nexit %s, not %s\n' "$output" "$code" "$expected"; exit 1; }
    for word in "$@"; do
        grep -qF -- "$word" <<<"$output" || { printf '%s\nmissing from the output: %s\n' "$output" "$word"; exit 1; }
    done
}

# Prints the nth code block of docs/operate/several_hosts.md.
documented_commands() {
    awk -v expected="$1" '/^```/{inside = !inside; block += inside; next} inside && block == expected' \
        "$project/docs/operate/several_hosts.md"
}

assert_equal() { [ "$1" = "$2" ] || { echo "$3: $1, expected $2"; exit 1; }; }

# Generate the dataset, divide it between the hosts, and count the expected rows in the CSV files.
"$programs/overlay-ingest" generate "$work_dir/all" --days 20 --sites 30 --seed 4
for host in oh1 oh2; do
    mkdir -p "$work_dir/$host/configs" "$work_dir/$host/datasets"
    cp "$project/configs/two_hosts.json" "$work_dir/$host/configs/"
    cp -r "$work_dir/all" "$work_dir/$host/datasets/2020-fire"
done
mapfile -t halves < <(documented_commands 1)
on $first "${halves[0]}"
on $second "${halves[1]}"
lines_of() { cat "$work_dir/$1"/data/*/*.csv | wc -l; }
all=$(lines_of all) first_half=$(lines_of $first/datasets/2020-fire) second_half=$(lines_of $second/datasets/2020-fire)
assert_equal $((first_half + second_half)) "$all" "the halves together"
pm25_rows=$(cat "$work_dir"/all/data/*/*.csv | grep -c '"PM2.5"')
printf '%s rows: %s on %s, %s on %s\n' "$all" "$first_half" $first "$second_half" $second

# Nodes do not listen beyond loopback without certificates. A function stands in for scp.
check $first 2 "overlay up --detach" "overlay cluster tls init" "plaintext"
scp() { cp "$1" "${2/192.168.1.2:\/path\/to\/overlay/../oh2}" "$3"; }
export -f scp
mapfile -t steps < <(documented_commands 2)
check $first 0 "${steps[0]}" "192.168.1.2: installed" "192.168.1.1: copy"
check $second 0 "${steps[1]}"

# Records the packets between the hosts until `stop_capture`.
start_capture() {
    coproc capture {
        exec ip netns exec $first python3 -c '
import socket, sys
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))  # ETH_P_ALL
packets.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)  # SO_RCVBUFFORCE
packets.bind(("veth0", 0))
print(flush=True)
with open(sys.argv[1], "wb") as file:
    while b"end of capture" not in (packet := packets.recv(1 << 17)):
        file.write(packet)' "$work_dir/packets"
    }
    capture_pid=$!
    read -r <&"${capture[0]}"
}

# Sends a row in both directions, and sets `exposed` to what the recorded packets reveal.
stop_capture() {
    on $second "printf 'place,n\nConfidential Valley,1\n' >places.csv"
    check $second 0 "overlay import places.csv --replace"
    check $second 0 "overlay sql 'SELECT place FROM places'" "Confidential Valley"
    check $second 0 "overlay table remove places"
    check $second 0 "overlay table purge places"
    on $second "echo 'end of capture' >/dev/udp/192.168.1.2/9"
    wait "$capture_pid"
    exposed=$(grep -aoE 'Confidential Valley|PM2\.5|Bearer ovl_|HTTP/2' "$work_dir/packets" | sort -u | xargs || true)
}

# Prints the HTTP status of a URL.
cat >"$work_dir/$second/http_status.py" <<'END'
import os, ssl, sys, urllib.error, urllib.request
headers = {"Authorization": f"Bearer {os.environ['OVERLAY_TOKEN']}"} if "OVERLAY_TOKEN" in os.environ else {}
context = ssl.create_default_context(cafile=".overlay/tls/ca.crt")
try:
    print(urllib.request.urlopen(urllib.request.Request(sys.argv[1], headers=headers), context=context).status)
except urllib.error.HTTPError as error:
    print(error.status, error.read().decode())
END
start_capture

# Before any node runs, doctor succeeds and lists the next steps. A missing cache only slows the start.
check $first 0 "overlay doctor" "192.168.1.2:60051 is free" "no cache, so every start parses" \
    "C E F are not running: 192.168.1.1 is reachable, but nothing listens on TCP 60053 60055 60056" 'on 192.168.1.1, run `overlay'

# The first host alone.
while read -r line; do check $first 0 "$line"; done < <(documented_commands 3)
grep -qF 'not running yet: C E F on 192.168.1.1; run `overlay' <<<"$output" || { echo "$output"; exit 1; }
check $first 1 "overlay status" "host 192.168.1.1: C E F; 0 of 3 ready" "; incomplete"
check $first 1 "overlay query --quiet" "C, E, F" "hint: "
check $first 4 "overlay inspect logs C" "cannot reach C on 192.168.1.1"
check $first 2 "overlay up --only C" "C is configured to run on 192.168.1.1, not on this host"
check $first 2 "overlay down --only C" "C is configured to run on 192.168.1.1, not on this host"

# A host cannot join without the cluster key.
check $second 2 "overlay up --detach" "does not have the cluster key: .overlay/cluster.key is missing" \
    "copy it here: mkdir -p .overlay && scp -p 192.168.1.2:"
check $second 2 "overlay inspect logs A" "requires an access token"
mkdir -p "$work_dir/$second/.overlay"
(umask 077; printf 'ab%.0s' {1..32} >"$work_dir/$second/.overlay/cluster.key")
check $second 2 "overlay inspect logs A" "the call has the key of another cluster"
cp -p "$work_dir/$first/.overlay/cluster.key" "$work_dir/$second/.overlay/"
chmod 644 "$work_dir/$second/.overlay/cluster.key"
check $second 2 "overlay up --detach" "is readable by users other than its owner" "chmod 600 .overlay/cluster.key"
chmod 600 "$work_dir/$second/.overlay/cluster.key"

# Both hosts.
while read -r line; do check $second 0 "$line"; done < <(documented_commands 3)
for host in $first $second; do
    check $host 0 "overlay status --wait 30" "host 192.168.1.1: C E F; 3 of 3 ready" "; complete"
    # A complete cluster may still be making its second replicas, which is a warning.
    deadline=$((SECONDS + 30))
    while grep -q "too few replicas" <<<"$(on $host "overlay doctor")" && ((SECONDS < deadline)); do :; done
    check $host 0 "overlay doctor" "up in both directions: A–B A–E B–C B–D D–E E–F" "this host (±" \
        "B C D E F store their replicas on the same disk although they are on 2 hosts" "1 warning, 0 problems"
    # The default strategy would read the rows on the Leader's host.
    check $host 0 "overlay cluster control forwarding capacity"
    # This one chooses by measured times, so on a busy machine any one query may stay on that host too.
    deadline=$((SECONDS + 30))
    until check $host 0 "overlay query --format csv -o rows.csv"; [[ $output == *"A → B"* && $output == *"A → E"* ]]; do
        ((SECONDS < deadline)) || { printf '%s\nno query used both teams\n' "$output"; exit 1; }
    done
    check $host 0 "overlay cluster control forwarding parallel"
    assert_equal $(($(wc -l <"$work_dir/$host/rows.csv") - 1)) "$all" "rows queried from $host"
    check $host 0 "overlay query PM2.5 --format csv -o rows.csv"
    assert_equal $(($(wc -l <"$work_dir/$host/rows.csv") - 1)) "$pm25_rows" "rows of PM2.5 queried from $host"
    check $host 0 "overlay query PM2.5 5 35 --limit 5" "5 rows"
    check $host 0 "overlay inspect logs C --lines 1000" "ready"
    check $host 0 "overlay inspect logs A --lines 3"
    check $host 130 "timeout --preserve-status -s INT 2 overlay inspect logs A --follow --lines 1000" "serving"
done

# A host of the cluster needs a token too. Nothing so far has crossed the link in clear text.
token=$(on $first "overlay cluster token create --team pink --role read")
check $second 0 "python3 http_status.py 'https://192.168.1.2:60051/api/v1/query?parameter=PM2.5'" 401 ACCESS_TOKEN
OVERLAY_TOKEN=$token check $second 0 "python3 http_status.py 'https://192.168.1.2:61051/api/v1/query?parameter=PM2.5'" 200
OVERLAY_TOKEN=$token check $second 0 "overlay --leader tls://192.168.1.2:60051 query PM2.5 5 35 --limit 5" "5 rows"
stop_capture
assert_equal "$exposed" "" "clear text with TLS"

held() { on $first "overlay inspect partitions --format csv" | awk -F, -v nodes="[$1]" '$6 ~ nodes {print $1}' | tr -d - | sort | tr '\n' ' '; }
days=$(cd "$work_dir/all/data" && echo * '')
# Each host replicates the other's partitions.
for _ in $(seq 60); do
    [ "$(held BD)$(held CEF)" = "$days$days" ] && break
    sleep 1
done
assert_equal "$(held BD)" "$days" "days held on $first"
assert_equal "$(held CEF)" "$days" "days held on $second"

# The second host loses power. Results stay complete.
for pid in $(ip netns pids $second); do kill -9 "$pid"; done
check $first 0 "overlay query --format csv -o rows.csv"
assert_equal $(($(wc -l <"$work_dir/$first/rows.csv") - 1)) "$all" "rows of $first alone"
check $first 0 "overlay doctor" "C E F are not running"
check $second 0 "overlay inspect logs C" "C is not running; these are the last lines of logs/C.log"
check $second 0 "overlay up --detach"
check $first 0 "overlay status --wait 30"
check $first 0 "overlay query --format csv -o rows.csv"
assert_equal $(($(wc -l <"$work_dir/$first/rows.csv") - 1)) "$all" "rows after the second host is back"

# The first host, which has the Leader, loses power. E takes over, and C, whose only neighbour was B, adopts a new link.
for pid in $(ip netns pids $first); do kill -9 "$pid"; done
for _ in $(seq 30); do
    on $second "overlay query --quiet --format csv -o rows.csv" 2>/dev/null && break
    sleep 1
done
assert_equal $(($(wc -l <"$work_dir/$second/rows.csv") - 1)) "$all" "rows of $second alone"
check $second 1 "overlay status" "E is the acting Leader, because A is "
check $first 0 "overlay up --detach"
check $second 0 "overlay status --wait 30"

# The link goes down and comes back.
ip -n $second link set veth0 down
check $first 0 "overlay query --format csv -o rows.csv"
assert_equal $(($(wc -l <"$work_dir/$first/rows.csv") - 1)) "$all" "rows while the link is down"
# The failure is either "no route" or a timeout, depending on the age of the ARP entry for the other host.
check $first 1 "overlay doctor" "problem  C E F on 192.168.1.1: " "check that 192.168.1.1 is up"
ip -n $second link set veth0 up
check $first 0 "overlay status --wait 60"
check $second 0 "overlay query --format csv -o rows.csv"
assert_equal $(($(wc -l <"$work_dir/$second/rows.csv") - 1)) "$all" "rows after the link is restored"

# Packets are dropped silently, first in both directions and then only towards the second host. Each host then has its
# own Leader and all partitions.
lose_packets() { ip -n "$1" neigh replace "$2" lladdr 02:00:00:00:00:01 dev veth0 nud permanent; }
for lost in "$first:192.168.1.1 $second:192.168.1.2" "$first:192.168.1.1"; do
    for direction in $lost; do lose_packets "${direction%:*}" "${direction#*:}"; done
    for _ in $(seq 30); do
        leader=$(on $second "overlay status --format json" | grep -o '"leader": *"."' || true)
        [[ $leader == *E* ]] && break
        sleep 1
    done
    [[ $leader == *E* ]] || { echo "E does not lead: $leader"; exit 1; }
    for host in $first $second; do
        check $host 0 "overlay query --format csv -o rows.csv --timeout 30"
        assert_equal $(($(wc -l <"$work_dir/$host/rows.csv") - 1)) "$all" "rows of $host while packets are dropped"
    done
    for direction in $lost; do ip -n "${direction%:*}" neigh del "${direction#*:}" dev veth0; done
    for host in $first $second; do
        check $host 0 "overlay status --wait 60"
        check $host 0 "overlay status --format json" '"leader": "A"'
        check $host 0 "overlay query --format csv -o rows.csv"
        assert_equal $(($(wc -l <"$work_dir/$host/rows.csv") - 1)) "$all" "rows of $host after the split healed"
    done
done

# The second host accepts no connections and no datagrams. Its nodes remain full members.
firewall() { for protocol in tcp udp; do ip -n $first rule "$1" to 192.168.1.1 ipproto $protocol dport 60053-60056 prohibit; done; }
check $second 0 "overlay down"
firewall add
check $second 0 "overlay up --detach"
for host in $first $second; do
    check $host 0 "overlay status --wait 60" "host 192.168.1.1: C E F; 3 of 3 ready" "; complete"
done
check $first 0 "overlay doctor" "up in both directions: A–B A–E B–C B–D D–E E–F" "0 problems"
check $first 0 "overlay inspect logs F --lines 1000" "ready"
check $first 0 "overlay inspect logs E --lines 1000" "cannot dial this node"
check $second 0 "overlay import places.csv"
check $first 0 "overlay sql 'SELECT place FROM places'" "Confidential Valley"
check $first 0 "overlay table remove places"
check $first 0 "overlay table purge places"
firewall delete

# One host has only its cache and the other only its CSV files. The partitions and rows must not change.
# From here on, the cluster runs in plain text.
ids() { on $first "overlay inspect partitions --format csv" | cut -d, -f1-5 | sort; }
before=$(ids)
check $first 0 "overlay down"
check $second 0 "overlay down"
sed -i 's/"tls"/"plaintext"/' "$work_dir"/*/configs/two_hosts.json
start_capture
on $first "rm -r datasets/2020-fire/data"
on $second "rm -r datasets/2020-fire/.overlay"
check $first 0 "overlay up --detach"
check $second 0 "overlay up --detach"
check $first 0 "overlay status --wait 30"
assert_equal "$(ids)" "$before" "partitions"
check $first 0 "overlay query --format csv -o rows.csv"
assert_equal $(($(wc -l <"$work_dir/$first/rows.csv") - 1)) "$all" "rows with a cache on one host and CSV files on the other"
check $first 0 "overlay doctor" "using only the cache datasets/2020-fire/.overlay," "rows from CSV" "rows from cache without CSV"
check $second 0 "overlay inspect logs C --lines 1000" "no cache in datasets/2020-fire/.overlay: parsing the CSV files"

# A client at an unknown address is rejected, and the error names the address. A node that calls from that address has
# the key, so it can forward its own clients' queries.
ip -n $second address add 192.168.1.9/24 dev veth0
ip -n $second route replace 192.168.1.0/24 dev veth0 src 192.168.1.9
check $second 2 "overlay --leader 192.168.1.2:60051 query PM2.5 5 35" \
    "192.168.1.9 is not a host of this cluster" "clients_insecure"
check $second 0 "python3 http_status.py 'http://192.168.1.2:60051/api/v1/query?parameter=PM2.5'" 403 FOREIGN_HOST
check $second 0 "python3 http_status.py http://192.168.1.2:60051/metrics" 200
check $second 0 "python3 http_status.py 'http://192.168.1.1:60053/api/v1/query?parameter=PM2.5'" 200
ip -n $second route replace 192.168.1.0/24 dev veth0 src 192.168.1.1
ip -n $second address del 192.168.1.9/24 dev veth0

# The capture does find what is not encrypted.
OVERLAY_TOKEN=$token check $second 0 "python3 http_status.py http://192.168.1.2:60051/metrics" 200
stop_capture
assert_equal "$exposed" "Bearer ovl_ Confidential Valley HTTP/2 PM2.5" "clear text without TLS"

check $second 0 "overlay down" "C stopped" "E stopped" "F stopped"
check $first 0 "overlay down" "A stopped" "B stopped" "D stopped"
# A node counts as stopped once it has released its directory, which precedes the end of its process.
processes() { ip netns pids oh1 && ip netns pids oh2; }
for _ in $(seq 100); do
    [ -n "$(processes)" ] || break
    sleep 0.1
done
assert_equal "$(processes)" "" "processes left"
echo "two hosts: passed"
