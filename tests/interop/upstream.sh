#!/bin/sh
# SPDX-License-Identifier: GPL-3.0-or-later
# Upstream's own tests of its cluster daemon, run against ours or against the one they were built with.
set -eu

usage() {
    cat <<'TEXT'
usage: tests/interop/upstream.sh FOLDER tests ours|theirs [TEST ...]
       tests/interop/upstream.sh FOLDER clients ours|theirs
       tests/interop/upstream.sh FOLDER build [PROGRAM ...]

tests    run upstream's test scripts or suites, INTEGRATION unless TESTs are named
clients  run upstream's test clients on three daemons, all three nodes at a time
build    only build the programs that those two need with our daemon, and PROGRAMs

Each command first fetches Debian's source package of samba into FOLDER and builds the programs that it needs,
unless they are there. `./dev test --long` installs the packages for that.

Tests need root. They get processes and a /run of their own, and a network with nothing but a loopback interface.
A daemon of ours is that of this tree, run by .venv/bin/python. In UNIT/tool and UNIT/onnode, where upstream's
stand-in for a daemon is asked, ours are the programs `ctdb` and `onnode` instead.
TEXT
    exit 2
}

fail() {
    printf 'upstream.sh: cannot %s\n' "$*" >&2
    exit 1
}

# -- building -----------------------------------------------------------------------------------------

tools="ctdb ctdb-config ctdb-event ctdb-path ctdb_mutex_fcntl_helper"
test_clients="ctdb-db-test dummy_client fetch_loop fetch_loop_key fetch_readonly fetch_readonly_loop fetch_ring
    g_lock_loop message_ring transaction_loop tunnel_test update_record update_record_persistent"
their_daemon="ctdbd ctdb-eventd ctdb_lock_helper ctdb_recovery_helper ctdb_takeover_helper"

# build PROGRAM...: Debian's binary packages have neither the test clients nor the scripts.
build() (
    flock -w 1800 9 || fail "build in $folder: another run has done so for 30 minutes"
    missing=
    for program in $tools $test_clients "$@"; do
        [ -x "$ctdb/bin/$program" ] || missing=${missing:+$missing,}$program
    done
    [ -n "$missing" ] || return 0
    [ -d "$ctdb" ] || fetch
    cd "$ctdb"
    if [ ! -e configured ]; then
        logged "configure upstream's source" ./configure --prefix="$folder/installed" --disable-rpath-install
        touch configured
    fi
    logged "build upstream's programs" env PYTHONHASHSEED=1 ../buildtools/bin/waf build --targets="$missing"
) 9>"$folder/lock"

# apt gets a list of sources and indexes of its own, so the machine's stay as they are.
fetch() {
    download=$folder/download
    rm -rf "$download"
    mkdir -p "$download/lists/partial" "$download/cache" "$download/sources.list.d"
    cd "$download"
    source_entries >sources.list
    [ -s sources.list ] || fail "fetch upstream's source: apt has no entry for this release of Debian"
    set -- -q -o Dir::Etc::SourceList="$download/sources.list" -o Dir::Etc::SourceParts="$download/sources.list.d" \
        -o Dir::State::Lists="$download/lists" -o Dir::Cache="$download/cache"
    logged "fetch the index of source packages" apt-get "$@" --error-on=any update
    logged "fetch upstream's source" apt-get "$@" source samba
    mv samba-*/ "$folder/samba"
    cd "$folder"
    rm -rf "$download"
}

# A deb-src entry for each mirror from which this machine gets its release of Debian. Backports have another Samba.
source_entries() {
    release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    # shellcheck disable=SC2016 # apt's variables
    apt-get indextargets --no-release-info --format 'deb-src $(REPO_URI) $(RELEASE) main' \
        'Identifier: Packages' 'Component: main' |
        grep -E " ($release|(old)*stable)(-security)? main\$" | sort -u
}

# logged WHAT COMMAND...: the output is shown only if the command fails.
logged() {
    what=$1
    shift
    printf 'upstream.sh: %s\n' "$what"
    "$@" >"$folder/build.log" 2>&1 </dev/null && return
    tail -n 30 "$folder/build.log" >&2
    fail "$what; the whole log is $folder/build.log"
}

# -- substituting -------------------------------------------------------------------------------------

# Upstream's runner prefers the programs in ./bin, so a folder of links with one of them replaced is enough.
substitute() {
    stage=$scratch/ours
    mkdir -p "$stage/bin" "$stage/python"
    for program in "$ctdb"/bin/*; do
        ln -s "$program" "$stage/bin/${program##*/}"
    done
    [ -x "$tree/.venv/bin/python" ] || fail "find .venv/bin/python: run ./dev setup"
    # One test expects that the daemon's process runs a file called ctdbd.
    cp -L "$tree/.venv/bin/python" "$stage/python/ctdbd"
    CTDBPY_PATH=$tree:$("$tree/.venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
    CTDBPY_PYTHON=$stage/python/ctdbd
    CTDBPY_OUTPUT=$scratch/ctdbd.out
    # This test stops a daemon for 10 s, and waits for a recovery. By default, such a pause causes none.
    case $* in *cluster.030*) CTDBPY_TUNABLE=PauseTolerance=0 ;; *) CTDBPY_TUNABLE= ;; esac
    export CTDBPY_PATH CTDBPY_PYTHON CTDBPY_OUTPUT CTDBPY_TUNABLE
    rm -f "$stage/bin/ctdbd"
    # The tests expect a command that returns when the daemon runs in the background.
    cat >"$stage/bin/ctdbd" <<'TEXT'
#!/bin/sh
mkdir -p "$CTDB_BASE/run"
[ -z "$CTDBPY_TUNABLE" ] || echo "$CTDBPY_TUNABLE" >>"$CTDB_BASE/ctdb.tunables"
PYTHONPATH=$CTDBPY_PATH setsid "$CTDBPY_PYTHON" -m ctdbpy.daemon </dev/null >>"$CTDBPY_OUTPUT" 2>&1 &
pid=$!
tries=0
while [ $tries -lt 300 ]; do
    kill -0 $pid 2>/dev/null || { wait $pid; exit; }
    [ -S "$CTDB_BASE/run/ctdbd.socket" ] && [ "$(cat "$CTDB_BASE/run/ctdbd.pid")" = $pid ] && exit 0
    tries=$((tries + 1))
    sleep 0.1
done
echo "the daemon has no socket after 30 seconds, see its output at the end" >&2
exit 1
TEXT
    chmod +x "$stage/bin/ctdbd"
    case " $* " in *" UNIT/tool"*)
        rm -f "$stage/bin/ctdb"
        cat >"$stage/bin/ctdb" <<'TEXT'
#!/bin/sh
PYTHONPATH=$CTDBPY_PATH exec "$CTDBPY_PYTHON" -m ctdbpy.cli.compat.ctdb "$@"
TEXT
        chmod +x "$stage/bin/ctdb"
        ;;
    esac
    case " $* " in *" UNIT/onnode"*)
        ONNODE=$stage/bin/onnode
        export ONNODE
        rm -f "$ONNODE"
        cat >"$ONNODE" <<'TEXT'
#!/bin/sh
PYTHONPATH=$CTDBPY_PATH exec "$CTDBPY_PYTHON" -m ctdbpy.cli.compat.onnode "$@"
TEXT
        chmod +x "$ONNODE"
        ;;
    esac
    cd "$stage"
}

# -- running ------------------------------------------------------------------------------------------

run_tests() {
    [ $# -gt 0 ] || set -- INTEGRATION
    "$ctdb/tests/run_tests.sh" -L -V "$scratch/var" "$@"
}

daemons() { "$ctdb/tests/local_daemons.sh" "$state" "$@"; }

run_clients() {
    state=$scratch/clients
    export CTDB_TEST_MODE=yes PATH="$PWD/bin:$PATH"
    daemons setup -n 3 >/dev/null
    daemons start all >"$state/started" 2>&1 || fail "start the daemons: $(cat "$state/started")"
    tries=0
    until CTDB_BASE=$state/node.0 ctdb nodestatus all >/dev/null 2>&1; do
        tries=$((tries + 1))
        [ $tries -lt 120 ] || fail "wait longer: the daemons are not healthy after 120 seconds"
        sleep 1
    done
    for name in volatile.tdb hot.tdb copies.tdb; do
        on 0 ctdb attach $name
    done
    on 0 ctdb attach persistent.tdb persistent
    on 0 ctdb attach replicated.tdb replicated
    for node in 0 1 2; do
        on $node ctdb setdbreadonly copies.tdb
    done
    is_good=true
    may_stay=0
    client message_ring -n 3 -t 10
    client tunnel_test -n 3 -t 10
    client fetch_ring -n 3 -t 10 -D volatile.tdb -k ring
    endless_when_alone fetch_loop -n 3 -t 10
    endless_when_alone fetch_loop_key -n 3 -t 10 -D hot.tdb -k hot
    client update_record -D copies.tdb -k record -v value
    client fetch_readonly -D copies.tdb -k record
    endless_when_alone fetch_readonly_loop -n 3 -t 10
    client transaction_loop -n 3 -t 10 -D persistent.tdb -T persistent -k counters
    client transaction_loop -n 3 -t 10 -D replicated.tdb -T replicated -k counters
    client g_lock_loop -n 3 -t 10
    client update_record_persistent -D persistent.tdb -k record -v value
    daemons stop all
    $is_good
}

on() {
    node=$1
    shift
    CTDB_BASE=$state/node.$node "$@"
}

# These check the time only while their record moves. If the record reaches the last of them after the others
# have ended, that one never ends, with either daemon.
endless_when_alone() {
    may_stay=1
    client "$@"
}

# The same client on all nodes at the same time. The one that reports its number of turns prints that last.
client() {
    printf '%s\n' "== $*"
    started=
    for node in 0 1 2; do
        on $node timeout 30 "$@" >"$state/said.$node" 2>&1 &
        started="$started $!"
    done
    node=0
    for pid in $started; do
        code=0
        wait "$pid" || code=$?
        if [ $code -eq 124 ] && [ "$may_stay" -gt 0 ]; then
            may_stay=$((may_stay - 1))
        elif [ $code -ne 0 ]; then
            is_good=false
        fi
        printf 'node %d: exit code %d: %s\n' $node $code "$(tr '\r' '\n' <"$state/said.$node" | grep . | tail -n 1)"
        node=$((node + 1))
    done
    may_stay=0
}

# What our daemons wrote outside of their logs, such as a traceback.
show_output() {
    [ -s "$scratch/ctdbd.out" ] || return 0
    echo "== output of the daemons"
    cat "$scratch/ctdbd.out"
}

# -- command line -------------------------------------------------------------------------------------

[ $# -ge 2 ] || usage
folder=$(mkdir -p "$1" && cd "$1" && pwd)
command=$2
shift 2
tree=$(cd "$(dirname "$0")/../.." && pwd)
ctdb=$folder/samba/ctdb
case $command in
build)
    build "$@"
    exit
    ;;
clients | tests) ;;
*) usage ;;
esac
whose=${1:-}
[ "$whose" = ours ] || [ "$whose" = theirs ] || usage
shift
[ "$(id -u)" -eq 0 ] || fail "run the tests: they need root for namespaces of their own"

if [ -z "${CTDBPY_UPSTREAM_NAMESPACE:-}" ]; then
    programs=
    if [ "$whose" = theirs ]; then programs=$their_daemon; fi
    case " $* " in *" UNIT/tool"*) programs="$programs fake_ctdbd" ;; esac
    # shellcheck disable=SC2086 # a list of words
    build $programs
    # This script goes on as process 1. When that ends, or this shell is killed, the kernel kills all the others.
    CTDBPY_UPSTREAM_NAMESPACE=yes setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child -- \
        "$0" "$folder" "$command" "$whose" "$@"
    exit
fi

ip link set lo up
# Runs share no files, and the paths of sockets are short wherever FOLDER is.
scratch=/run
mount -t tmpfs tmpfs "$scratch"
trap show_output EXIT
if [ "$whose" = ours ]; then
    substitute "$@"
else
    cd "$ctdb"
fi
"run_$command" "$@"
