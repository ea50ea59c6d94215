#!/usr/bin/env bash
# Checks a running cluster with standard API and monitoring tools:
# - schemathesis sends valid and invalid requests; no response may be a server error or contradict the OpenAPI document.
# - promtool and the Prometheus client's parser validate the metrics.
# - Prometheus runs every query of the Grafana dashboard.
# - grpcurl lists the services through reflection.
#
#   tests/monitors.sh [PROGRAM_DIR] [CASES_PER_PATH]        default: target/debug 200
#
# PROGRAM_DIR contains overlay and overlay-ingest.
#
# Takes about a minute and downloads Python packages. The prometheus, promtool and grpcurl checks are skipped if the
# tool is not installed. Cleans up on exit.
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
programs=$(cd "${1:-$project/target/debug}" && pwd)
export PATH="$programs:$PATH"
work_dir=$(mktemp -d)
clean_up() {
    local code=$?
    trap - EXIT
    [ -z "${scraper:-}" ] || kill "$scraper"
    (cd "$work_dir" && overlay down >/dev/null 2>&1) || true
    rm -rf "$work_dir"
    exit $code
}
trap clean_up EXIT
trap 'exit 130' INT TERM

python3 -m venv "$work_dir/venv"
"$work_dir/venv/bin/pip" install --quiet --disable-pip-version-check schemathesis==4.32.5 prometheus-client==0.27.0
cd "$work_dir"
overlay-ingest generate data --days 46 --sites 5 >/dev/null
overlay-ingest data >/dev/null 2>&1 || [ $? = 3 ]
export OVERLAY_CONFIG=overlay.json
python3 - "$project/configs/one_host.json" >overlay.json <<'CONFIG'
import json, sys
config = json.load(open(sys.argv[1]))
config["dataset"] |= {"name": "data", "root": "data", "cache": "data/.overlay"}
config["state_dir"] = ".overlay"
for process in config["processes"].values():
    process["port"] = 0
print(json.dumps(config))
CONFIG
overlay up --detach >/dev/null
address=$(cat .overlay/nodes/A/address)

# Requests that match the schema may still be rejected: OpenAPI cannot describe valid SQL, and header size is limited.
# The event stream never ends.
"$work_dir/venv/bin/st" run "http://$address/api/v1/openapi.json" --url "http://$address" --max-examples "${2:-200}" \
    --exclude-path /api/v1/events --exclude-checks positive_data_acceptance --seed 1 --no-color

if command -v promtool >/dev/null; then
    "$work_dir/venv/bin/python" -c "import urllib.request as r; print(r.urlopen('http://$address/metrics').read().decode(), end='')" |
        promtool check metrics
    echo "promtool: clean"
else
    echo "skipped: promtool is not installed"
fi
"$work_dir/venv/bin/python" - "http://$address/metrics" <<'CHECK'
import sys, urllib.request
from prometheus_client.openmetrics.parser import text_string_to_metric_families
request = urllib.request.Request(sys.argv[1], headers={"Accept": "application/openmetrics-text; version=1.0.0"})
with urllib.request.urlopen(request) as response:
    assert response.headers["Content-Type"].startswith("application/openmetrics-text"), response.headers
    families = list(text_string_to_metric_families(response.read().decode()))
assert len(families) > 30, families
print(f"OpenMetrics: {len(families)} families")
CHECK

if command -v grpcurl >/dev/null; then
    grpcurl -plaintext "$address" list | grep overlay.v1.Overlay
else
    echo "skipped: grpcurl is not installed"
fi

if ! command -v prometheus >/dev/null; then
    echo "skipped: prometheus is not installed"
    exit 0
fi
nodes=$(for file in .overlay/nodes/*/address; do printf '"%s",' "$(cat "$file")"; done)
echo "{global: {scrape_interval: 1s}, scrape_configs: [{job_name: overlay, static_configs: [{targets: [$nodes]}]}]}" >prometheus.yml
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address "127.0.0.1:$port" 2>prometheus.log &
scraper=$!
python3 - "$project/packaging/grafana/overlay.json" "http://127.0.0.1:$port/api/v1/query" <<'CHECK'
import json, sys, time, urllib.parse, urllib.request
def has_data(expression):
    try:
        with urllib.request.urlopen(f"{sys.argv[2]}?query={urllib.parse.quote(expression)}") as response:
            return bool(json.load(response)["data"]["result"])
    except OSError:
        return False
expressions = pending = [target["expr"] for panel in json.load(open(sys.argv[1]))["panels"] for target in panel["targets"]]
# rate() needs two scrapes.
end = time.monotonic() + 60
while (pending := [expression for expression in pending if not has_data(expression)]) and time.monotonic() < end:
    time.sleep(0.5)
assert expressions and not pending, f"no data for {pending}"
print(f"Prometheus: all {len(expressions)} dashboard queries return data")
CHECK
