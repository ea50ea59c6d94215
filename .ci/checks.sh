# The steps of CI, the slow checks and the release checks in their order, followed by their commands. `.ci/run` reads this file, and
# defines the kinds of steps. The line with `##` above each step is its description in `.ci/run --list`.
#
# shellcheck shell=bash disable=SC2030,SC2031,SC2154

run_steps() {
    ## Installs the tools that the build needs.
    required tools install_tools
    ## Checks the formatting of the Rust code.
    step format cargo fmt --all --check
    ## Checks links, and the length of the book.
    step documentation check_links
    ## Builds the book.
    step book build_book
    # These are short, or mostly download and unpack, so they run beside the build.
    ## Checks the dependencies and their licences.
    background lock-file check_lock_file
    ## Lints the GitHub workflows.
    background workflows check_workflows
    ## Checks the console's source code.
    background web-types check_web
    ## Installs PostgreSQL, Chromium and the other programs that tests use.
    background test-tools install_test_tools
    ## Installs the packages of the Python tests.
    background python-packages need_python_packages
    ## Runs Clippy on overlay-host for Windows and macOS.
    background other-systems other_systems
    # Clippy compiles the workspace's crates, because a separate `cargo clippy` would check all dependencies again. A crate with a
    # warning fails to build, so it is never cached.
    RUSTC_WORKSPACE_WRAPPER=$(rustc --print sysroot)/bin/clippy-driver
    export RUSTC_WORKSPACE_WRAPPER CLIPPY_ARGS="-Dwarnings"
    # With huge pages in its allocator, the compiler takes about 6% less time.
    ## Builds and lints the programs and the Rust tests.
    required build with MALLOC_CONF=thp:always,metadata_thp:always cargo test --locked --workspace --no-run
    finish
    ## Checks that the tests of one crate reuse the build of the workspace.
    step single-crates single_crates
    ## Tests the library that applies Windows' rules for files on Linux.
    step windows-rules tests/windows_rules/run --self-test
    ## Runs the README's demo.
    step demo with_windows_rules readme_command cargo run -- demo
    ## Runs the README's `sh` block as in a fresh clone, and each benchmark of `cargo bench` once.
    step readme with_windows_rules isolated python3 .ci/docs.py clone README.md "$target"

    # The Rust tests run beside the following steps, so that one side uses the cores while the other waits.
    ## Runs the README's test command, and then the tests that it omits as long.
    background tests rust_tests
    # Without a namespace, the Rust tests could take the default port.
    has_network_namespaces || finish

    # The steps in the foreground may use the default port. The three in the background do not, and mostly wait for timeouts.
    ## Tests a cluster in two network namespaces. Requires root.
    background two-hosts with_namespaces tests/two_hosts.sh "$target/debug"
    ## Runs the quickstart.
    step quickstart with_windows_rules python3 .ci/docs.py run docs/quickstart.md "$target/debug"
    ## Runs the guide to sensors.
    step sensors python3 .ci/docs.py run docs/analyse/sensors.md "$target/debug"
    ## Runs the guide to corrections.
    step corrections python3 .ci/docs.py run docs/analyse/corrections.md "$target/debug"
    ## Tests exports to Delta Lake.
    step delta-export with_windows_rules marked_tests delta-export
    ## Tests alerts.
    step alerts alerts
    ## Runs the Python test files that name no step.
    step unmarked with_any_data unmarked_tests
    finish two-hosts

    ## Tests retention.
    background retention with_windows_rules marked_tests backup -k retention
    ## Tests security, devices, public pages, upgrades and other tasks of an operator.
    step operations with_windows_rules marked_tests operations
    ## Tests certificates with an ACME server.
    step acme with_windows_rules acme
    finish retention

    ## Tests backups and restores.
    background backup with_windows_rules marked_tests backup -k 'not retention'
    ## Imports sample files. Requires the real data.
    step samples with_real_data marked_tests samples
    ## Tests the air-quality views and reports. Requires the real data.
    step air-quality with_real_data marked_tests air-quality
    finish backup

    ## Runs the labs.
    step labs with_windows_rules python3 .ci/docs.py run docs/teach/{labs,lab_routing,lab_chunking,lab_fairness,lab_failure,lab_split}.md "$target/debug"
    ## Builds a wheel, and runs the sensor-network guide, which installs it.
    step network-guide network_guide
    finish

    # These use free ports, and most of them less than a core, so three run at once. The longest comes first.
    ## Tests the console in Chromium.
    queued web-tests web_tests
    ## Simulates ten unattended years of one node. Requires root.
    queued ten-years with_namespaces marked_tests ten-years
    ## Installs the Python package, checks its types and tests it.
    queued python with_any_data python_package
    ## Tests the clients of InfluxDB, and moving from it.
    queued collectors collectors
    ## Tests the views of declared sensor tables.
    queued declared marked_tests declared
    ## Compares results from summaries with a computation from the readings.
    queued summaries with_windows_rules marked_tests summaries
    ## Tests calibration.
    queued calibrate marked_tests calibrate
    ## Tests the PostgreSQL port with psql and psycopg.
    queued postgresql-port with_any_data with OVERLAY_CLIENTS='psql psycopg2 psycopg3' marked_tests postgresql-port
    ## Tests MQTT.
    queued mqtt mqtt
    ## Checks the history of concurrent writes and reads on three nodes during faults.
    queued history with_windows_rules marked_tests history
    ## Compares 300 statements of the SQL fuzzer with PostgreSQL and DuckDB.
    queued sql-oracles with_oracles OVERLAY_STATEMENTS=0..300 ignored_tests 2 results_match_postgresql_and_duckdb
    ## Compares three nodes with PostgreSQL after each of 60 random SQL writes.
    queued write-model marked_tests write-model
    ## Tests Flight SQL's JDBC driver. Requires OVERLAY_JDBC_JAR.
    queued jdbc flight_jdbc
    finish

    # These tests measure delays, so they run alone.
    ## Checks results, faults and load on the 2020 fire season. Requires the real data.
    step real-data with_real_data ignored_tests 11 real --skip real_data::combinations

    slow_checks
    release_checks
}

# The number after each name is its budget in seconds on two cores. The sum may be at most `slow_s_max`. It includes a release build
# from nothing, and assumes that the cache has the tools and the build of CI. The Rust integration tests use that build, which also
# checks for arithmetic overflow, because their optimised program would be another long build.
# A budget is an allowance, not a measurement. The summary names each check that exceeds it.
slow_checks() {
    # The checks of SQL come first, because new seeds fail them most often.
    # They also require a share of conclusive statements, which smaller batches could miss by chance.
    ## Compares generated statements on six nodes with PostgreSQL and DuckDB.
    slow sql-fuzzer 240 with_oracles with OVERLAY_STATEMENTS=0..500 seeded OVERLAY_SEED 1 long_tests 2 results_match_postgresql_and_duckdb
    ## Compares generated statements about gaps, `first`, `last` and the nearest row with PostgreSQL.
    slow sql-time-series 90 with_oracles with OVERLAY_STATEMENTS=0..200 seeded OVERLAY_SEED 1 long_tests 1 time_series_match_postgresql
    ## Compares generated statements with DuckDB, unoptimised plans, equivalent statements, one node and the mesh.
    slow sql-equivalences 210 with_oracles with OVERLAY_STATEMENTS=0..200 seeded OVERLAY_SEED 1 long_tests 3 ten_thousand
    ## Compares the fast paths with DataFusion's operators on random schemas and extreme values.
    slow fast-paths 60 seeded OVERLAY_SEEDS 30 long_tests 1 fast_paths_match

    ## Runs up to seven simulated nodes during power loss, cut and delayed links, full disks and corrupt replicas, and episodes of smoke.
    slow query-simulation 150 seeded OVERLAY_SEEDS 10 long_tests 2 faults_never_cause
    ## Checks that each seed of the query simulation gives the same history twice.
    slow reproducibility 45 seeded OVERLAY_SEEDS 2 long_tests 1 same_seed_gives_same_history
    # Some scenarios choose among four sizes of cluster by the seed.
    ## Checks writes against a model during crashes, disk loss, restores, joins, leaves, splits, routers, wrong clocks and damaged files.
    slow write-simulation 420 seeded OVERLAY_SEEDS 4 long_tests 7 no_fault_
    ## Explores every order of events with three Leaders or a delayed vote, with stateright.
    slow consensus-model 300 cargo_tests 1 --release -p overlay-cluster three_leaders -- --include-ignored --nocapture
    ## Explores the interleavings of processes in the host cache, with loom.
    slow host-cache-model 90 cargo_tests 1 -p overlay-host --features loom model -- --include-ignored --nocapture

    ## Compares the hours of each instrument in a network of mixed makes with those that it has alone.
    slow mixed-makes 60 seeded OVERLAY_SEEDS 8 long_tests 1 instruments_have_the_hours
    ## Sends malformed HTTP and Flight requests.
    slow malformed 90 with OVERLAY_MALFORMED=1000 seeded OVERLAY_SEED 1 long_tests 1 frontends_reject_malformed
    ## Sends malformed requests over TLS, and malformed messages of devices.
    slow malformed-tls 60 with REQUESTS=1000 seeded SEED 1 pytest tests/operations -k malformed

    ## Kills and restarts the nodes other than the Leader during queries.
    slow kills 120 with OVERLAY_KILLS=5 seeded OVERLAY_SEED 1 long_tests 1 killed_one
    ## Kills and restarts the Leader during the queries of 20 clients.
    slow leader-kills 120 with OVERLAY_KILLS=5 OVERLAY_KILLED=A OVERLAY_CLIENTS=20 seeded OVERLAY_SEED 1 long_tests 1 killed_one
    ## Kills the Leader during appends, and checks that every protocol reads a current version.
    slow append-kills 120 with OVERLAY_KILLS=10 seeded OVERLAY_SEED 1 long_tests 1 across_leader_kills
    ## Joins 20 nodes during queries. Half of them then leave, and a quarter are killed.
    slow joins 120 with OVERLAY_JOINING=20 long_tests 1 many_join
    ## Fails if the unit tests of overlay-air-rules catch less than 90% of a twelfth of its mutants.
    slow mutants 900 seeded SEED 1 mutants

    ## Builds the optimised programs for the following checks.
    slow release-build 2400 with_release true
    ## Compares three nodes with PostgreSQL after each random SQL write or undo, during live writes and kills of the Leader.
    slow long-write-model 150 with_release with OVERLAY_STEPS=200 OVERLAY_KILLS=2 seeded OVERLAY_SEED 1 pytest tests/test_corrections.py
    # A run with fewer statements has no compaction.
    ## Compares generated statements with a computation from the readings, between writes, flags, undos and a compaction.
    slow long-summaries 300 with_release with OVERLAY_STATEMENT_COUNT=2500 seeded OVERLAY_SEED 1 pytest tests/test_summaries.py -k generated
    ## Fails if kills, pauses and splits lose, duplicate, revert or resurrect a row, or if writes take over 6 s to resume.
    slow long-history 180 with_release with OVERLAY_SECONDS=120 OVERLAY_RESUME_S_MAX=6 seeded OVERLAY_SEED 1 pytest -s tests/test_history.py
    ## Checks the current values, the public page and the alerts when smoke arrives in towns with a faulty sensor.
    slow smoke-arrivals 60 with_release seeded SEED 1 pytest tests/air_quality/test_smoke.py -k 'ten_minutes or clean_air'
    ## Checks that no random sequence of operations shows a site that is not on the public list.
    slow privacy 120 with_release with SEQUENCES=10 seeded SEED 10 pytest tests/operations/test_privacy.py -k sequence
    ## Runs a network with 79 million rows on a node of 512 MiB, and fails if a request fails or a peak reaches 400 MiB.
    slow small-machine 720 with_release small_machine
}

release_checks() {
    ## Runs and times the README's two commands from nothing, with Cargo's own settings and without Node.js.
    release first-hour first_hour

    ## Compares what pandas, SQLAlchemy, dbt and other tools show for Overlay and for PostgreSQL.
    release postgresql-tools postgres_tools
    ## Tests JDBC, R, QGIS and GDAL on the PostgreSQL port.
    release postgresql-clients with_any_data postgres_clients
    ## Tests the Python package with PySpark.
    release spark with_any_data spark
    ## Checks the OpenAPI document, the metrics, the dashboard's queries and gRPC reflection with their usual tools.
    release monitors monitors
    ## Checks that fourteen libraries read every output format.
    release readers with_release tests/readers/run "$target/release"
    ## Compares trends and wind with those of the R package openair.
    release openair openair
    ## Runs the queries of DataFusion's own tests that need no table, and fails on an unexplained difference.
    release datafusion-corpus with_oracles datafusion_corpus
    ## Runs the test suites of SQLite, PostgreSQL and TimescaleDB. Requires OVERLAY_SUITES.
    release other-suites other_suites
    ## Compares TPC-H at scale factor 1 with DuckDB, on one node and on six, with the tree and the mesh.
    release tpch with_release tpch

    ## Runs the reference query with every pair of strategies and every encoding. Requires the real data.
    release strategy-pairs with_real_data long_tests 1 real_data::combinations
    ## Checks that no keyword, however often it is repeated, overflows the stack of the SQL parser.
    release keywords long_tests 1 no_keyword_overflows
    # The next two limit a rate of errors, so they cannot run in small batches.
    ## Compares TABLE_health with the known faults of 20 new simulated networks.
    release health-networks with_release with NETWORKS=20 INTERVAL=120 pytest -s tests/test_health.py -k simulated
    ## Counts false trends in 120 kinds of simulated series.
    release trend-errors with_release with WHOLE_GRID=1 pytest -s tests/air_quality/test_trend.py
    ## Calibrates a year of Denver's network, and checks the error at monitors that were left out. Requires the real data.
    release network-calibration with_real_data with_release with WHOLE_YEAR=1 pytest -s tests/air_quality/test_network_calibration.py -k left_out
    ## Adds 110 random faults to the ten unattended years. Requires root.
    release long-ten-years with_namespaces with_release with EPISODES=110 pytest -s tests/operations/test_ten_years.py
    ## Checks that a node reports a disk that does not respond, and stops its heartbeat.
    release hung-disk with HUNG_DISK=1 pytest tests/operations/test_notifications.py -k hung
    ## Injects network and disk faults in six network namespaces. Requires root.
    release six-hosts with_namespaces tests/six_hosts.sh "$target/debug"

    ## Checks startup, a query, an append and a repair at the limit of 10,000 partitions.
    release partition-limit long_tests 2 partition_limit --release
    ## Runs a node of 512 MiB under 2,000 idle and slow visitors.
    release visitors with_release with VISITORS=2000 pytest -s tests/operations/test_visitors.py
    ## Kills Mosquitto and the Leader during 100,000 messages, serves 2,000 publishers, and sends 10,000 malformed packets.
    release mqtt-load with_release mqtt_load
    ## Writes beside InfluxDB and VictoriaMetrics, and fails if a row is lost or duplicated, or if a result differs.
    release live-writes with_release live_writes
    ## Fails if a result under overload is wrong, or if the teams' shares do not tell `fair_queue` from `fifo`.
    release fairness with_release fairness
    ## Fails if a one-row write takes a second during a large UPDATE of another table.
    release isolation with_release python3 -B benches/isolation.py --overlay "$target/release/overlay" --seconds-max 1

    ## Simulates 16, 100 and 1,000 nodes through a split and the loss of a tenth, and fails if their costs grow.
    release thousand-nodes thousand_nodes
    ## Starts 100 nodes with one command, and kills ten under load. Requires root and the real data.
    release many-hosts with_namespaces with_release with_real_data many_hosts
    ## Runs six containers of the Compose file's service, without a container engine. Requires root.
    release containers with_namespaces with_release containers
    ## Builds the release files, or takes the programs in PROGRAM_DIR, and tests each in a clean root. Requires root.
    release packages with_namespaces packages
    ## Cross-compiles for 64-bit Arm, and runs the demo and the network guide under emulation.
    release arm arm
    ## Cross-compiles for Windows, and tests the programs under Wine. Requires the real data.
    release wine with_real_data under_wine marked_tests wine
    ## Runs the unit tests of the crates that touch the system under Wine.
    release wine-units under_wine system_unit_tests
    ## Links the programs and compiles the tests for macOS, but cannot run them.
    release macos link_for_macos
}

thousand_nodes() {
    # Each simulated node keeps its journals open.
    ulimit -n 20000
    OVERLAY_NODES=16,100,1000 cargo_tests 1 --release --workspace --test scale -- --nocapture
}

# Checks the rules of deny.toml.
check_lock_file() {
    need_conda cargo-deny cargo-deny=0.19
    cargo-deny --locked --workspace check bans licenses sources
}

check_links() {
    GIT_DIR=$(git -C "$OVERLAY_CI_CLONE" rev-parse --absolute-git-dir) python3 .ci/docs.py links
}

build_book() {
    need_conda mdbook mdbook=0.5
    mdbook build docs
}

check_workflows() {
    need_conda actionlint actionlint=1.7 shellcheck
    actionlint .github/workflows/*.yml
}

check_web() {
    need_web_packages
    npm --prefix web run check
}

has_network_namespaces() {
    [ "$(id -u)" = 0 ] && command -v ip >/dev/null && ip netns add "overlay-probe-$BASHPID" && ip netns del "overlay-probe-$BASHPID"
}

# Runs a program in a network namespace of its own, if possible. Its nodes then cannot take a port from those of another step.
isolated() {
    if has_network_namespaces; then
        unshare --net sh -c 'ip link set lo up && exec "$@"' - "$@"
    else
        "$@"
    fi
}

# Runs a command or a function of this file, and fails if Overlay does something with a file that Windows denies.
with_windows_rules() {
    tests/windows_rules/run bash .ci/run "$@"
}

with_namespaces() {
    has_network_namespaces || skip "requires root and network namespaces"
    "$@"
}

# Runs a command of the README, and fails if the README does not contain it or if it does not reuse the build.
readme_command() {
    local log=$scratch/$current.output
    grep -qxF -- "$*" README.md
    isolated "$@" 2>&1 | tee "$log"
    if grep -E '^ +Compiling ' "$log"; then
        echo "\`$*\` does not share the build of the tests"
        return 1
    fi
}

rust_tests() {
    local code=0
    bash .ci/run readme_command cargo test --workspace || code=$?
    isolated tests/long
    return "$code"
}

# Runs the README's commands as a newcomer does: outside the cache, which has other settings, and without a usable Node.js.
first_hour() {
    mkdir -p "$scratch"/first-hour/bin
    ln -s /bin/false "$scratch/first-hour/bin/node"
    cp -r . "$scratch/first-hour/clone"
    cd "$scratch/first-hour/clone"
    unset CARGO_TARGET_DIR CARGO_INCREMENTAL CARGO_PROFILE_DEV_CODEGEN_UNITS RUSTC_WORKSPACE_WRAPPER "${!OVERLAY_@}"
    PATH=$scratch/first-hour/bin:$PATH
    time cargo run -- demo
    local built
    built=$(find target/debug/build -name 'liboverlay_node-*.rlib')
    time cargo test --workspace
    # The settings of the cache can hide a difference between the two builds.
    if [ "$(find target/debug/build -name 'liboverlay_node-*.rlib')" != "$built" ]; then
        echo "the tests do not share the build of the demo"
        return 1
    fi
}

# Fails if the tests of a crate that uses DataFusion do not reuse the build of the workspace; see crates/server/features.
single_crates() {
    local packages package
    packages=$(cargo tree --locked --workspace --invert datafusion --edges normal --prefix none | grep -oE '^overlay[a-z-]*' | sort -u)
    for package in $packages; do
        [ "$package" != overlay-features ] || continue
        echo "$package"
        cargo test --locked --package "$package" --no-run 2>&1 | awk '{ print } /^ +Compiling / { exit 1 }'
    done
}

# Runs `cargo test` with the remaining arguments, and fails if fewer than the given number of tests ran.
cargo_tests() {
    local minimum=$1 log=$scratch/$current.output count
    shift
    cargo test --locked "$@" 2>&1 | tee "$log"
    count=$(awk '/^test result: ok\./ { n += $4 } END { print n + 0 }' "$log")
    echo "$count tests ran"
    test "$count" -ge "$minimum"
}

# Runs the ignored integration tests that match a filter, one at a time: ignored_tests MINIMUM FILTER [TEST_OPTION...].
ignored_tests() {
    cargo_tests "$1" --workspace --test it -- --ignored --test-threads=1 "${@:2}"
}

# Runs all integration tests that match a filter, and prints their output: long_tests MINIMUM FILTER [CARGO_OPTION...].
long_tests() {
    cargo_tests "$1" --workspace --test it "${@:3}" -- --include-ignored --test-threads=1 --nocapture "$2"
}

pytest() {
    need_python_packages
    BIN_DIR=${programs:-$target/debug} noting_skips "$venv/bin/python" -m pytest "$@"
}

# Prints the Python test files whose marker matches a pattern (-l), or the others (-L). `pytest -m` would import every file in
# every step, also those whose packages only one step installs.
test_files() {
    grep -rxE "$1" --include='test_*.py' "pytestmark = pytest.mark.step\(\"($2)\"\)" tests | LC_ALL=C sort
}

# Runs the Python test files that name a step: marked_tests NAME [OPTION...].
marked_tests() {
    local files
    mapfile -t files < <(test_files -l "$1")
    test "${#files[@]}" -gt 0
    pytest "${files[@]}" "${@:2}"
}

# Runs the files that no step selects, so that neither a new file nor a misspelt marker is omitted.
unmarked_tests() {
    local files
    mapfile -t files < <(test_files -L "$(sed -nE 's/.* marked_tests ([a-z-]+).*/\1/p' .ci/checks.sh | paste -sd '|')")
    test "${#files[@]}" -gt 0
    pytest "${files[@]}"
}

# Runs a command whose tests ask PostgreSQL and DuckDB.
with_oracles() {
    need_python_packages
    with OVERLAY_PYTHON="$venv/bin/python" "$@"
}

unpack_real_data() (
    flock 6
    [ -d datasets/2020-fire ] || tar -xJf "$OVERLAY_SHARED/datasets/2020-fire.tar.xz"
    test "$(find datasets/2020-fire/data -name '*.csv' | wc -l)" -eq 516
) 6>"$scratch/data.lock"

# Runs a command whose tests need the real data.
with_real_data() {
    [ -d "$OVERLAY_SHARED" ] || skip "$OVERLAY_SHARED does not exist"
    unpack_real_data
    DATASETS=$OVERLAY_SHARED/datasets SAMPLES=$OVERLAY_SHARED/datasets/samples FIRE=$PWD/datasets/2020-fire ORACLE=$OVERLAY_SHARED/oracle "$@"
}

# Runs a command whose tests generate data if there is no real data.
with_any_data() {
    if [ -d "$OVERLAY_SHARED" ]; then with_real_data "$@"; else "$@"; fi
}

web_tests() {
    need_web_packages
    OVERLAY_BIN_DIR=$target/debug npm --prefix web test
}

flight_jdbc() {
    [ -f "${OVERLAY_JDBC_JAR:-}" ] || skip "requires the jar of Flight SQL's driver in OVERLAY_JDBC_JAR"
    need_java
    ignored_tests 1 jdbc_
}

openair() {
    command -v micromamba >/dev/null || skip "requires micromamba"
    install_tool openair from_conda r-openair=2.19
    RSCRIPT=$tools/openair/bin/Rscript marked_tests openair
}

# JDBC and R are large installations, so they are a release check.
postgres_clients() {
    need_java
    [ -f /usr/share/java/postgresql.jar ] || apt_install libpostgresql-jdbc-java
    Rscript -e 'library(RPostgreSQL); library(dbplyr)' 2>/dev/null || apt_install --no-install-recommends r-cran-rpostgresql r-cran-dbplyr
    command -v ogr2ogr >/dev/null || apt_install --no-install-recommends gdal-bin
    [ -d /usr/lib/python3/dist-packages/qgis ] || apt_install --no-install-recommends python3-qgis qgis-providers
    pytest tests/postgres/test_clients.py
}

postgres_tools() {
    install_tool postgres-tools from_pypi -r tests/postgres/requirements.txt
    install_tool node-postgres from_npm tests/postgres/package.json
    install_tool dbt from_pypi -r tests/postgres/dbt_requirements.txt
    cd tests
    DBT_PYTHON=$tools/dbt/bin/python NODE_PATH=$tools/node-postgres/node_modules BIN_DIR=$target/debug "$tools/postgres-tools/bin/python" -B -m postgres.tools
}

python_package() {
    local copy=$scratch/$current-source environment=$scratch/$current-environment packages
    need_python_packages
    # The package must not stay in the cache, so it gets an environment that only reads the shared one.
    python3 -m venv --without-pip "$environment"
    packages=$(cd "$environment" && echo lib/python*/site-packages)
    echo "$venv/$packages" >"$environment/$packages/shared.pth"
    # Build from a copy, because the build writes into the source directory.
    cp -r python "$copy"
    pip_install "$environment" "${copy}[dask,pandas,polars${OVERLAY_TEST_SPARK:+,spark}]"
    (cd "$copy" && "$environment/bin/python" -m mypy --no-error-summary src)
    venv=$environment marked_tests python -W error::ResourceWarning
}

spark() {
    need_java
    OVERLAY_TEST_SPARK=1 python_package
}

network_guide() {
    packaging/make --quick --out "$scratch/wheel" "$target/debug"
    with_windows_rules python3 .ci/docs.py run docs/network.md tests/network_guide.py "$scratch"/wheel/*.whl
}

alerts() {
    need_promtool
    marked_tests alerts
}

collectors() {
    need_collectors
    NODE_PATH=$tools/collectors/node_modules marked_tests collectors
}

mqtt() {
    need_mosquitto
    marked_tests mqtt "$@"
}

mqtt_load() {
    with MQTT_MESSAGES=100000 MQTT_PUBLISHERS=2000 MQTT_TOKENS=2000 MQTT_SECONDS=60 MQTT_LATE_S_MAX=3 MQTT_MALFORMED=10000 MQTT_STRANGERS=5000 \
        mqtt -s -k 'killed or test_limits'
}

acme() {
    need_debian pebble pebble
    marked_tests acme
}

monitors() {
    need_promtool
    need_debian prometheus prometheus
    if command -v micromamba >/dev/null; then need_conda grpcurl grpcurl=1.9; fi
    noting_skips tests/monitors.sh "$target/debug"
}

# Tests every twelfth mutant, starting with the one that SEED selects. Only those that compile count, and a timeout is not a catch.
mutants() {
    local results=$scratch/mutants.out caught total
    # Clippy would reject most mutants, and the shared build must not get any.
    unset RUSTC_WORKSPACE_WRAPPER CARGO_TARGET_DIR
    # A mutant changes one function, so only its codegen unit needs to be compiled again.
    unset CARGO_INCREMENTAL CARGO_PROFILE_DEV_CODEGEN_UNITS
    install_tool cargo-mutants from_crates cargo-mutants@27.1.0
    # The codes 2 and 3 report mutants that survived or timed out.
    "$tools/cargo-mutants/bin/cargo-mutants" mutants --package overlay-air-rules --cargo-arg=--lib --output "$scratch" \
        --jobs 2 --sharding round-robin --shard $((SEED % 12))/12 || [[ $? == [23] ]]
    caught=$(wc -l <"$results/caught.txt")
    total=$(cat "$results"/{caught,missed,timeout}.txt | wc -l)
    echo "$caught of $total mutants were caught"
    ((total > 0 && caught * 100 >= total * 90))
}

datafusion_corpus() {
    local version=55.2.0
    # This downloads and unpacks the crate.
    (cd / && cargo info "datafusion-sqllogictest@$version")
    "$OVERLAY_PYTHON" -B tests/datafusion_corpus.py "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"datafusion-sqllogictest-$version" "$target/debug/overlay"
}

other_suites() {
    [ -d "${OVERLAY_SUITES:-}" ] || skip "requires the test suites of other systems in OVERLAY_SUITES"
    need_python_packages
    cargo build --locked --release
    cd tests
    BIN_DIR=$target/release "$venv/bin/python" -B -m postgres.suites "$OVERLAY_SUITES" --details "$PWD/suites.txt"
}

# Runs a command after building the optimised programs.
with_release() {
    cargo build --locked --release
    programs=$target/release
    "$@"
}

# The text of the queries comes from an old version of DuckDB, so this has an environment of its own.
tpch() {
    install_tool tpch from_pypi tpchgen-cli pyarrow duckdb==1.1.3
    "$tools/tpch/bin/python" -B tests/tpch.py "$target/release/overlay"
}

fairness() {
    need_python_packages
    PYTHONPATH=python/src "$venv/bin/python" -B benches/fairness.py --overlay "$target/release/overlay" --quick --only equal_10x
}

small_machine() {
    need_python_packages
    need_web_packages
    "$venv/bin/python" -B benches/small_machine.py --overlay "$target/release/overlay"
}

live_writes() {
    need_debian influxd influxdb
    need_debian victoria-metrics victoria-metrics
    python3 -B benches/live.py --overlay "$target/release/overlay" --rounds 3 --seconds 1 --rows 6000000 --peer-rows 600000
}

many_hosts() {
    mkdir -p "$target/tmp"
    "$target/release/overlay" sql --local "SELECT * FROM observations" -o "$target/tmp/season.parquet"
    tests/many_hosts.py "$target/release/overlay" "$target/tmp/season.parquet"
}

containers() {
    docker compose version || need_conda docker-compose docker-compose
    packaging/image "$target/release"
    tests/containers.sh
}

packages() {
    command -v debootstrap >/dev/null || apt_install debootstrap
    # The release workflow recompresses the wheel, and compiles with neither Clippy nor the flags of cargo.toml.
    command -v advzip >/dev/null || apt_install advancecomp
    unset RUSTC_WORKSPACE_WRAPPER
    with RUSTFLAGS= packaging/make ${PROGRAM_DIR:+"$PROGRAM_DIR"}
    # The budgets of size and time apply only to the build that is released.
    packaging/try ${PROGRAM_DIR:+--no-budget}
}

# Emulation is at least 15 times slower, so a debug build misses the deadlines of the guide's queries.
arm() {
    local triple=aarch64-unknown-linux-gnu
    apt_install gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
    need_standard_library $triple
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc cross cargo build --release --target "$triple"
    tests/arm.sh "$target/cross/$triple/release"
}

# Checks the one crate that has code for particular systems. Without blake3's assembly, that needs no C compiler for them.
other_systems() {
    local msvc=x86_64-pc-windows-msvc
    if ! ls -d "$(rustc --print sysroot)"/lib/rustlib/{"$msvc","$macos"} &>/dev/null; then
        command -v micromamba >/dev/null || skip "requires \`rustup target add $msvc $macos\` or micromamba"
        # conda-forge has no later compiler with these libraries, so this crate cannot use later features yet.
        install_tool other-systems from_conda --no-deps {rust,rust-std-{x86_64-unknown-linux-gnu,"$msvc","$macos"}}=1.96
        PATH=$tools/other-systems/bin:$PATH
    fi
    cargo clippy --locked --ignore-rust-version --package overlay-host --all-targets --features blake3/pure \
        --target "$msvc" --target "$macos" --target-dir "$target/other-systems" -- -Dwarnings
}

# Builds and packages the programs for Windows, and runs a command that tests them.
under_wine() {
    need_windows_toolchain
    need_wine
    cross cargo build --target "$windows"
    export WINDOWS_BIN_DIR=$target/cross/$windows/debug
    packaging/make --quick --target "$windows" --out "$scratch/$current-packages" "$WINDOWS_BIN_DIR"
    start_wine
    "$@"
}

system_unit_tests() {
    cross cargo test --target "$windows" --lib --test contract --no-fail-fast \
        --package=overlay{,-host,-config-file,-storage,-runtime,-transport,-client,-output,-export,-import,-ingest,-results,-node}
}

link_for_macos() {
    need_macos_toolchain
    # Nothing is run.
    add_rustflag "$macos" -Copt-level=0
    cross cargo-zigbuild build --target "$macos"
    packaging/make --quick --target "$macos" --out "$scratch/$current-packages" "$target/cross/$macos/debug"
    cross cargo-zigbuild test --target "$macos" --workspace --no-run
}
