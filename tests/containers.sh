#!/usr/bin/env bash
# Tests the service of packaging/container/compose.yaml without a container engine. Its six containers, a to f, run in the
# image's root directory with their own network and mount namespaces and their own volumes, as `docker compose config`
# specifies. The test then kills and restarts the container that founded the cluster.
#
#   packaging/image [PROGRAM_DIR] && tests/containers.sh
#
# PROGRAM_DIR contains overlay and overlay-ingest.
#
# Requires root, `ip`, python3, and `docker compose` or `docker-compose` (only to parse the file). Cleans up on exit.
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
image=$project/target/image/root
overlay=$image/bin/overlay
[ -x "$overlay" ] || { echo "the image directory is missing; run packaging/image"; exit 1; }
compose=(docker compose)
"${compose[@]}" version >/dev/null 2>&1 || compose=(docker-compose)
"${compose[@]}" version >/dev/null || { echo "docker compose or docker-compose is required to parse the compose file"; exit 1; }
OVERLAY_KEY=$(head -c 32 /dev/urandom | od -An -tx1 | tr -d ' \n')
export OVERLAY_KEY

work_dir=$(mktemp -d)
clean_up() {
    local code=$? container pid
    trap - EXIT
    # Stop the restart loops first.
    for pid in $(jobs -p); do kill "$pid" 2>/dev/null || true; done
    [ $code = 0 ] || { echo "FAILED (exit $code)"; tail -n 5 "$work_dir"/*.log || true; }
    for container in a b c d e f; do
        for pid in $(ip netns pids "overlay-$container" 2>/dev/null); do kill -9 "$pid" 2>/dev/null || true; done
        ip netns del "overlay-$container" 2>/dev/null || true
    done
    ip link del overlay0 2>/dev/null || true
    rm -rf "$work_dir"
    exit $code
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# Write one line per container: its name, the name of its service, its environment variables, "--" and its command.
"${compose[@]}" -f "$project/packaging/container/compose.yaml" config --format json | python3 -c '
import json, shlex, sys
[(name, service)] = json.load(sys.stdin)["services"].items()
variables = [f"{key}={value}" for key, value in service["environment"].items()]
for container in "abcdef"[: service["deploy"]["replicas"]]:
    print(container, name, shlex.join([*variables, "--", *service["command"]]))
' >"$work_dir/containers"

ip link add overlay0 type bridge
ip address add 10.77.23.254/24 dev overlay0
ip link set overlay0 up
echo "127.0.0.1 localhost" >"$work_dir/hosts"
number=0
while read -r container name _; do
    number=$((number + 1))
    ip netns add "overlay-$container"
    ip link add "oc-$container" type veth peer name eth0 netns "overlay-$container"
    ip link set "oc-$container" master overlay0 up
    ip -n "overlay-$container" address add "10.77.23.$number/24" dev eth0
    ip -n "overlay-$container" link set eth0 up
    ip -n "overlay-$container" link set lo up
    # As in Compose, the name of the service resolves to every container.
    echo "10.77.23.$number $name" >>"$work_dir/hosts"
    mkdir -p "$work_dir/$container"
done <"$work_dir/containers"

# Runs the overlay program in a container's namespaces.
within() {
    local container=$1
    shift
    ip netns exec "overlay-$container" unshare --mount bash -c '
        mkdir -p "$0/proc" "$0/dev" && touch "$0/etc/hosts"
        mount -t proc proc "$0/proc" && mount --bind /dev "$0/dev"
        mount --bind "$1" "$0/data" && mount --bind "$2" "$0/etc/hosts"
        shift 2
        exec unshare --root "$0" --wd /data /bin/overlay "$@"' "$image" "$work_dir/$container" "$work_dir/hosts" "$@"
}

# Starts a container and restarts it after a failure, like `restart: unless-stopped`.
start() {
    local container=$1 line variables=()
    line=$(sed -n "s/^$container [^ ]* //p" "$work_dir/containers")
    eval "set -- $line"
    while [ "$1" != -- ]; do variables+=("$1"); shift; done
    shift
    (
        # Without RESOLV_MULTI, only the first address of a name in the hosts file is returned.
        export HOME=/ RESOLV_MULTI=on "${variables[@]}"
        until within "$container" "$@" >>"$work_dir/$container.log" 2>&1 </dev/null; do sleep 1; done
    ) &
}

# Retries a command up to 60 times, one second apart, and reports how long it took to succeed.
eventually() {
    local what=$1 tries=60
    shift
    until output=$("$@" 2>&1); do
        tries=$((tries - 1))
        [ $tries -gt 0 ] || { printf 'timed out waiting for: %s\n%s\n' "$what" "$output"; exit 1; }
        sleep 1
    done
    printf '%s: after %s s\n' "$what" $((60 - tries))
}

all_ready() { within c status --format json | python3 -c '
import json, sys
status = json.load(sys.stdin)
held = all(len(day["replica_nodes"]) == 2 for day in status["partitions"])
ready = [member["process_id"] for member in status["members"] if member["state"] == "ready"]
sys.exit(0 if held and len(ready) == 6 else f"{ready}, held: {held}")'; }
count() { within "$1" sql "SELECT count(*) FROM season" | tail -1; }

# Start in reverse order, so that the lowest address comes last.
for container in f e d c b a; do start $container; done
eventually "six nodes are ready" all_ready
within a --version
"$overlay-ingest" generate "$work_dir/a/season" --days 12 --sites 30 --seed 4
within a import season
eventually "each partition has two replicas" all_ready
rows=$(cat "$work_dir"/a/season/data/*/*.csv | wc -l)
for container in a f; do
    [ "$(count $container)" = "$rows" ] || { echo "$container counts $(count $container) rows, not $rows"; exit 1; }
done
# Query from outside the containers, as a client of the published port would.
output=$("$overlay" --leader 10.77.23.1:60051 sql "SELECT count(*) FROM season" | tail -1)
[ "$output" = "$rows" ] || { echo "from outside there are $output rows, not $rows"; exit 1; }
ip netns pids overlay-a | xargs kill -9
[ "$(count b)" = "$rows" ] || { echo "without the founder there are $(count b) rows, not $rows"; exit 1; }
echo "all $rows rows are available after the founder was killed"
eventually "the founder is back" all_ready
[ "$(count a)" = "$rows" ]
echo "containers: passed"
