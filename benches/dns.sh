#!/usr/bin/env bash
# Measures the CPU time of DNS responses in µs per query, and compares lictor with NSD, Knot, hickory-server and a lower limit.
#
#   benches/dns.sh              needs dnsperf and taskset (util-linux); nsd and knot are optional
#
# floor      sends prepared responses with the same system calls, which no server of this kind can undercut
# nsd, knot  serve the same records as a static zone; `-` means not installed, or no zone can give this response
# hickory    hickory-server with a handler that only looks up prepared records, for the same rows as nsd and knot
# lictor     without changes; then with 1,000 registrations per second of another service ("elsewhere"), or of the
#            queried service with 10,000 instances ("inside"). The CPU time of the registrations is not counted.
#
# The name of a row has the number of instances, the record type, and the EDNS size: 3-A queries 1,000 services in turn.
# "crowded" has 10,000 instances on 200 nodes, and "host" has 10,000 of which one has a host name.
# Each server has one thread or worker on CORE, and dnsperf uses the other core. Each value is the minimum of ROUNDS, so
# that other load on the machine is not counted. The value in brackets is the ratio to `floor`. Only loopback is used.
set -euo pipefail
cd "$(dirname "$0")/.."

ROUNDS=${ROUNDS:-3}        # repetitions of the whole table
SECONDS_EACH=${SECONDS_EACH:-2} # of each measurement, after a warm-up of half the time
PORT=${PORT:-15300}        # first of thirteen ports
CORE=${CORE:-1}            # for the server
DNSPERF_CORE=${DNSPERF_CORE:-0} # for dnsperf
BENCH=${BENCH:-}           # the program of benches/dns, if it is already built

for tool in dnsperf taskset awk; do
    command -v $tool >/dev/null || { echo "benches/dns.sh needs $tool" >&2; exit 1; }
done

work=$(mktemp -d)
server=
stop() {
    [ -z "$server" ] || { kill "$server" 2>/dev/null && wait "$server" 2>/dev/null; } || true
    server=
}
trap 'stop; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

bench=$BENCH
if [ -z "$bench" ]; then
    cargo build --release --quiet --bench dns
    bench=$(cargo build --release --quiet --bench dns --message-format=json | sed -n 's|.*"executable":"\([^"]*/dns-[^"]*\)".*|\1|p')
fi
"$bench" data "$work"

# Prints the IDs of a process and all its descendants.
processes() {
    local child
    echo "$1"
    for child in $(cat "/proc/$1/task"/*/children 2>/dev/null); do
        processes "$child"
    done
}

# Prints the threads of the running server as /proc/PID/task/TID. For lictor, floor and hickory, only the threads that answer queries.
threads() {
    local process thread name
    for process in $(processes "$server"); do
        for thread in /proc/"$process"/task/*; do
            read -r name <"$thread/comm" || continue
            case $1:$name in
                nsd:* | knot:* | *:dns-*) echo "$thread" ;;
            esac
        done
    done
}

# Prints the CPU time of these threads in ns.
cpu() {
    local thread ns _ sum=0
    for thread in $(threads "$1"); do
        read -r ns _ <"$thread/schedstat" && sum=$((sum + ns))
    done
    echo $sum
}

ask() { # PORT CASE SECONDS
    taskset -c "$DNSPERF_CORE" dnsperf -t 1 -s 127.0.0.1 -p "$1" -B -d "$work/$2.queries" -l "$3" 2>/dev/null
}

# Starts a server in the background and waits until it answers.
start() { # SERVER COMMAND...
    local name=$1 deadline=$((SECONDS + 30)) thread
    shift
    taskset -c "$DNSPERF_CORE" "$@" >"$work/log" 2>&1 &
    server=$!
    until ask "$PORT" 3-A 0.1 | grep -q 'completed: *[1-9]'; do
        if [ $SECONDS -ge $deadline ] || ! kill -0 $server 2>/dev/null; then
            echo "$name does not answer:" >&2
            cat "$work/log" >&2
            exit 1
        fi
    done
    for thread in $(threads "$name"); do
        taskset -cp "$CORE" "${thread##*/}" >/dev/null
    done
}

# Appends "CASE COLUMN MICROSECONDS" to the results.
measure() { # SERVER PORT CASE COLUMN
    local before after report
    ask "$2" "$3" "$(half)" >"$work/log"
    before=$(cpu "$1")
    report=$(ask "$2" "$3" "$SECONDS_EACH")
    after=$(cpu "$1")
    awk -v ns=$((after - before)) -v at="$3 $4" '
        /Queries completed/ { n = $3 }
        END { if (n < 1000) { print at ": only " n + 0 " replies" >"/dev/stderr"; exit 1 } print at, ns / n / 1000 }
    ' <<<"$report" >>"$work/results"
}
half() { awk -v seconds="$SECONDS_EACH" 'BEGIN { print seconds / 2 }'; }

cases() { awk -v wanted="$1" '$0 ~ wanted { print $1 }' "$work/cases"; }

floor() {
    local port=$PORT case
    start floor "$bench" floor "$PORT"
    for case in $(cases .); do
        measure floor "$port" "$case" floor
        port=$((port + 1))
    done
    stop
}

static() { # nsd|knot|hickory COMMAND...
    local name=$1 case
    start "$@"
    for case in $(cases 'zones$'); do
        measure "$name" "$PORT" "$case" "$name"
    done
    stop
}

lictor() { # none|elsewhere|inside WHICH_CASES
    local case
    start lictor "$bench" serve "$PORT" "$1"
    for case in $(cases "$2"); do
        measure lictor "$PORT" "$case" "$1"
    done
    stop
}

cat >"$work/nsd.conf" <<END
server:
    ip-address: 127.0.0.1@$PORT
    server-count: 1
    username: ""
    chroot: ""
    zonesdir: "$work"
    pidfile: "$work/nsd.pid"
    xfrdfile: "$work/xfrd.state"
    xfrdir: "$work"
    zonelistfile: "$work/zone.list"
    database: ""
    rrl-ratelimit: 0
remote-control:
    control-enable: no
zone:
    name: consul
    zonefile: consul.zone
END
cat >"$work/knot.conf" <<END
server:
    rundir: "$work"
    listen: 127.0.0.1@$PORT
    udp-workers: 1
    tcp-workers: 1
    background-workers: 1
database:
    storage: "$work"
zone:
  - domain: consul
    storage: "$work"
    file: consul.zone
    zonefile-sync: -1
    journal-content: none
END

PATH=$PATH:/usr/sbin
for _ in $(seq "$ROUNDS"); do
    floor
    if command -v nsd >/dev/null; then static nsd nsd -d -c "$work/nsd.conf"; fi
    if command -v knotd >/dev/null; then static knot knotd -c "$work/knot.conf"; fi
    static hickory "$bench" hickory "$PORT"
    lictor none .
    lictor elsewhere .
    lictor inside '^10000'
done

awk '
    { at = $1 SUBSEP $2; if (!(at in least) || $3 < least[at]) least[at] = $3 }
    !($1 in seen) { seen[$1]; rows[++count] = $1 }
    function cell(row, column) {
        if (!((row, column) in least)) return "-"
        return sprintf("%.2f (%.2f)", least[row, column], least[row, column] / least[row, "floor"])
    }
    END {
        printf "%-16s%8s%14s%14s%15s%14s%14s%14s\n", "us per query", "floor", "nsd", "knot", "hickory", "lictor", "+ elsewhere", "+ inside"
        for (i = 1; i <= count; i++) {
            row = rows[i]
            printf "%-16s%8.2f%14s%14s%15s%14s%14s%14s\n", row, least[row, "floor"], cell(row, "nsd"), cell(row, "knot"),
                cell(row, "hickory"), cell(row, "none"), cell(row, "elsewhere"), cell(row, "inside")
        }
    }
' "$work/results"
