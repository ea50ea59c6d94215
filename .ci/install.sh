# Installs the tools of the checks, into $tools or with apt-get. `.ci/run` reads this file.
#
# shellcheck shell=bash disable=SC2030,SC2031,SC2154

# Runs a command that fills the empty directory $dir, unless it has already succeeded: install_tool NAME COMMAND...
# The tool is installed again if the command, a file that it names, the system or Python has changed.
install_tool() (
    dir=$tools/$1
    shift
    pin=$(echo "$dir" "$@" && cat /etc/os-release && python3 -c 'import sys; print(sys.executable, sys.version)')
    for word; do
        [ ! -f "$word" ] || pin+=$(cat "$word")
    done
    exec 8>"$dir.lock"
    flock 8
    if [ ! -d "$dir" ] || [ "$(cat "$dir.pin" 2>/dev/null)" != "$pin" ]; then
        rm -rf "$dir.pin" "$dir"
        mkdir "$dir"
        "$@"
        echo "$pin" >"$dir.pin"
    fi
)

# Runs apt-get with current package lists. Steps take turns, because apt-get fails if another one is running.
apt_get() (
    flock 7
    if [ ! -e "$scratch/apt.updated" ]; then
        apt-get update -q
        touch "$scratch/apt.updated"
    fi
    DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=600 "$@"
) 7>"$scratch/apt.lock"

apt_install() {
    (($# == 0)) || apt_get install "$@"
}

# The commands for `install_tool`.
from_conda() {
    rmdir "$dir"
    micromamba create -q -y -p "$dir" -c conda-forge "$@"
}

from_pypi() {
    python3 -m venv "$dir"
    pip_install "$dir" "$@"
}

from_crates() {
    cargo install --locked --root "$dir" "$@"
}

# Takes package.json and, if there is one, its lock file.
from_npm() {
    local command=install
    cp "$@" "$dir/"
    [ ! -f "$dir/package-lock.json" ] || command=ci
    npm --prefix "$dir" "$command" --ignore-scripts --no-audit --no-fund
}

# Unpacks a package, because installing it would start a server.
from_debian() (
    cd "$dir"
    apt_get download "$1"
    dpkg -x "$1"_*.deb .
    rm "$1"_*.deb
)

# Installs into the given environment. Python compiles the few modules that the tests import when it first needs them.
pip_install() {
    "$1/bin/python" -m pip install --quiet --no-compile --disable-pip-version-check "${@:2}"
}

# Puts a program in PATH: need_conda PROGRAM PACKAGE... Building these from source would take minutes.
need_conda() {
    if command -v "$1" >/dev/null; then return; fi
    command -v micromamba >/dev/null || skip "requires $1 or micromamba"
    install_tool "$1" from_conda "${@:2}"
    PATH=$PATH:$tools/$1/bin
}

# Puts a program in PATH: need_debian PROGRAM PACKAGE.
need_debian() {
    if command -v "$1" >/dev/null; then return; fi
    install_tool "$2" from_debian "$2"
    PATH=$PATH:$tools/$2/usr/bin
}

need_promtool() {
    local package=prometheus
    # Debian 13 has a separate package.
    if grep -qsE '^(1[3-9]|[a-z]+/sid)' /etc/debian_version; then package=promtool; fi
    need_debian promtool "$package"
}

need_java() {
    command -v javac >/dev/null || apt_install default-jdk-headless
}

need_python_packages() {
    install_tool python from_pypi -r tests/requirements.txt
}

need_web_packages() {
    install_tool web from_npm web/{package.json,package-lock.json,.npmrc}
    [ -e web/node_modules ] || ln -s "$tools/web/node_modules" web/
}

# Puts the programs of `lint.py` in PATH. mypy is among the packages of the tests, because it must find those that scripts import.
need_linters() {
    need_conda shellcheck shellcheck=0.11
    need_python_packages
    install_tool oxlint from_npm .ci/package.json
    PATH=$venv/bin:$tools/oxlint/node_modules/.bin:$PATH
}

need_collectors() {
    need_debian influxd influxdb
    install_tool collectors from_npm tests/collectors/package.json
}

need_mosquitto() {
    [[ -x /usr/sbin/mosquitto && -x /usr/bin/mosquitto_pub ]] || apt_install mosquitto mosquitto-clients
}

# Debian's Node.js is too old.
has_recent_node() {
    command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'
}

install_tools() {
    local missing=()
    command -v xz >/dev/null || missing+=(xz-utils)
    command -v openssl >/dev/null || missing+=(openssl)
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    # For the network namespaces of the two-host test.
    command -v ip >/dev/null || missing+=(iproute2)
    # For the tests that need a terminal.
    command -v script >/dev/null || missing+=(bsdutils)
    python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
    apt_install "${missing[@]}"
    has_recent_node || install_tool node from_conda nodejs=26
    cargo --version
    rustfmt --version
    cargo clippy --version
}

# Installs the large tools, which the build does not need.
install_test_tools() {
    local missing=()
    # The SQL fuzzer starts its own PostgreSQL server.
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || missing+=(postgresql)
    # For the tests of the console.
    command -v chromium >/dev/null || missing+=(chromium)
    command -v chromium-headless-shell >/dev/null || missing+=(chromium-headless-shell)
    # For the tests of wrong clocks.
    command -v faketime >/dev/null || missing+=(faketime)
    apt_install "${missing[@]}"
    need_promtool
    need_collectors
    need_mosquitto
}
