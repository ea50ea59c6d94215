#!/usr/bin/env bash
# Asks a node what programs ask that read descriptions: schemathesis whatever the OpenAPI document allows and forbids, where no answer may be
# a fault of ours or other than the document says; promtool and Prometheus' own reader whether the figures are as they should be;
# Prometheus itself every query of the dashboard; grpcurl which calls there are.
#
#   tests/monitors.sh [FOLDER WITH overlay AND overlay-ingest] [CASES FOR EACH PATH]        default: target/debug 200
#
# Takes about a minute, and the network for its packages. prometheus, promtool and grpcurl are left out where they are not installed.
# Leaves nothing behind.
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
programs=$(cd "${1:-$project/target/debug}" && pwd)
export PATH="$programs:$PATH"
place=$(mktemp -d)
clean_up() {
    local code=$?
    trap - EXIT
    [ -z "${scraper:-}" ] || kill "$scraper"
    (cd "$place" && overlay down >/dev/null 2>&1) || true
    rm -rf "$place"
    exit $code
}
trap clean_up EXIT
trap 'exit 130' INT TERM

python3 -m venv "$place/venv"
"$place/venv/bin/pip" install --quiet --disable-pip-version-check schemathesis==4.32.5 prometheus-client==0.27.0
cd "$place"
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

# Which statements are valid no document can say, and a request's head has an end.
"$place/venv/bin/st" run "http://$address/api/v1/openapi.json" --url "http://$address" --max-examples "${2:-200}" \
    --exclude-checks positive_data_acceptance --seed 1 --no-color

if command -v promtool >/dev/null; then
    "$place/venv/bin/python" -c "import urllib.request as r; print(r.urlopen('http://$address/metrics').read().decode(), end='')" |
        promtool check metrics
    echo "promtool: clean"
else
    echo "left out: promtool is not installed"
fi
"$place/venv/bin/python" - "http://$address/metrics" <<'CHECK'
import sys, urllib.request
from prometheus_client.openmetrics.parser import text_string_to_metric_families
asked = urllib.request.Request(sys.argv[1], headers={"Accept": "application/openmetrics-text; version=1.0.0"})
with urllib.request.urlopen(asked) as answer:
    assert answer.headers["Content-Type"].startswith("application/openmetrics-text"), answer.headers
    families = list(text_string_to_metric_families(answer.read().decode()))
assert len(families) > 30, families
print(f"OpenMetrics: {len(families)} families")
CHECK

if command -v grpcurl >/dev/null; then
    grpcurl -plaintext "$address" list | grep overlay.v1.Overlay
else
    echo "left out: grpcurl is not installed"
fi

if ! command -v prometheus >/dev/null; then
    echo "left out: prometheus is not installed"
    exit 0
fi
nodes=$(for file in .overlay/nodes/*/address; do printf '"%s",' "$(cat "$file")"; done)
echo "{global: {scrape_interval: 1s}, scrape_configs: [{job_name: overlay, static_configs: [{targets: [$nodes]}]}]}" >prometheus.yml
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address "127.0.0.1:$port" 2>prometheus.log &
scraper=$!
python3 - "$project/contrib/grafana/overlay.json" "http://127.0.0.1:$port/api/v1/query" <<'CHECK'
import json, sys, time, urllib.parse, urllib.request
def is_answered(expression):
    try:
        with urllib.request.urlopen(f"{sys.argv[2]}?query={urllib.parse.quote(expression)}") as answer:
            return bool(json.load(answer)["data"]["result"])
    except OSError:
        return False
asked = open_ones = [target["expr"] for panel in json.load(open(sys.argv[1]))["panels"] for target in panel["targets"]]
# A rate wants two scrapes.
end = time.monotonic() + 60
while (open_ones := [expression for expression in open_ones if not is_answered(expression)]) and time.monotonic() < end:
    time.sleep(0.5)
assert asked and not open_ones, f"no figures for {open_ones}"
print(f"Prometheus: all {len(asked)} queries of the dashboard have figures")
CHECK
