# shellcheck shell=bash
# Finds tools and starts nodes for the shell scripts of the tests. Source this file.

root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
target=$(cd "$root" && realpath -m "${CARGO_TARGET_DIR:-target}")
export PYTHONPATH=$root/tests/harness

fail() {
    echo "$0: $*" >&2
    exit 1
}

as_root() {
    if ((EUID == 0)); then "$@"; else sudo "$@"; fi
}

# need PROGRAM [PACKAGE]: installs the Debian package of a program that is missing.
need() {
    local package=${2:-$1}
    PATH=$PATH:/usr/sbin command -v "$1" >/dev/null && return
    command -v apt-get >/dev/null || fail "$1 is missing. Install the package $package."
    echo "Installing the package $package."
    as_root apt-get update -qq
    as_root apt-get install -qq --yes --no-install-recommends "$package"
}

# Exports PROFFER_BIN. Builds the debug binary with the given options, unless the variable names a binary already.
# shellcheck disable=SC2120
use_debug_binary() {
    # With this profile and without --package, the build is the same as that of `cargo test --workspace`.
    [[ -n ${PROFFER_BIN:-} ]] || cargo build --profile test "$@"
    PROFFER_BIN=$(realpath -e "${PROFFER_BIN:-$target/debug/proffer}")
    export PROFFER_BIN
}

# Raises the time limit of requests in a debug binary, because a busy machine can exceed the real one.
extend_request_timeout() {
    export PROFFER_TEST_SLOWDOWN=15
}

use_chromium() {
    CHROMIUM=$(command -v "${CHROMIUM:-chromium}") || fail "Chromium is missing. Install the package chromium, or set CHROMIUM to its path."
    export CHROMIUM
}

# use_python NAME PIP_ARGUMENT...: installs packages into the environment target/NAME, and puts it first on the path.
use_python() {
    local environment=$target/$1
    [[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
    "$environment/bin/pip" install --quiet --disable-pip-version-check --no-compile "${@:2}"
    PATH=$environment/bin:$PATH
}

# use_conda NAME PACKAGE...: installs programs from conda-forge into target/NAME, and puts them first on the path.
use_conda() {
    local environment=$target/$1
    if ! compgen -G "$environment/conda-meta/*.json" >/dev/null; then
        command -v micromamba >/dev/null || fail "micromamba is missing. It is needed to install ${*:2}."
        micromamba create --quiet --yes --prefix "$environment" --channel conda-forge "${@:2}"
    fi
    PATH=$environment/bin:$PATH
}

# Runs a command in a network that has only loopback, so that no page or SDK reaches another host.
offline() {
    if unshare --net --map-root-user ip link set lo up 2>/dev/null; then
        unshare --net --map-root-user sh -c 'ip link set lo up && exec "$@"' sh "$@"
    else
        echo "This system cannot create a network namespace, so the tests use its own network." >&2
        "$@"
    fi
}

# launch LOG COMMAND...: runs a node in the background, in place of the previous one. Call kill_node on exit.
launch() {
    kill_node
    node_log=$1
    : >"$node_log"
    "${@:2}" >>"$node_log" 2>&1 &
    node_pid=$!
}

kill_node() {
    [[ -n ${node_pid:-} ]] || return 0
    kill -KILL "$node_pid" || true
    wait "$node_pid" || true
    node_pid=
} 2>/dev/null

# Repeats a command until it succeeds. Fails at once if the node exits. A slow machine must never reach the time limit.
wait_until() {
    local deadline=$((SECONDS + 600))
    until "$@" >/dev/null; do
        kill -0 "$node_pid" 2>/dev/null || fail "The node has exited: $(tail -n 30 "$node_log")"
        ((SECONDS < deadline)) || fail "Timed out waiting for \`$*\`: $(tail -n 30 "$node_log")"
        sleep 0.1
    done
}

# start_node LOG OPTION...: starts a node of PROFFER_BIN, waits until it is ready, and exports PROFFER_URL.
start_node() {
    launch "$1" "$PROFFER_BIN" serve --dev --listen 127.0.0.1:0 "${@:2}"
    wait_until grep '^listening on ' "$node_log"
    PROFFER_URL=$(sed -n 's/^listening on //p' "$node_log")
    export PROFFER_URL
    wait_until curl --silent --fail --max-time 60 "$PROFFER_URL/readyz"
}
