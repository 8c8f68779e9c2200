#!/usr/bin/env bash
# Writes data and a backup with the programs `job_queue` and `shop`, or checks that all of it still
# works. It uses the working directory. The programs are PREFIXjob_queue and PREFIXshop.
#
#     stored_data.sh write|check PREFIX
set -euo pipefail
shopt -s inherit_errexit
action=$1 prefix=$2
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1
token=a-throwaway-token-of-the-stored-data
pids=()

crash() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}
trap 'status=$?; crash; [ $status = 0 ] || tail ./*.log >&2' EXIT

q() { "$prefix$program" --connect cluster/client/client.toml --within 60s "$@"; }
eventually() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return || sleep 0.2; done && "$@"; }

# The ports are fixed, because the secret and the log name them. No other test uses them.
request() { curl --silent --show-error --fail-with-body --noproxy '*' "$@" && echo; }
etcd() { request "http://127.0.0.1:9621/v3/$1" --data "$2" | sed 's/"header":{[^}]*},\?//'; }
queue() {
    request --header "Authorization: Bearer $token" --data "$1" \
        "http://127.0.0.1:9611/v1/ns/acme/jobs/state/queue${2:-}?within_ms=60000"
}
claim() { queue '{"Claim": {"lease_ms": 360000000}}'; }

# Starts node $1 with the further arguments.
serve() {
    local servers=()
    [ "$program" = shop ] || servers=(
        QUORATE_HTTP_LISTEN="127.0.0.1:961$1" QUORATE_HTTP_TLS=off QUORATE_HTTP_TOKENS_FILE=tokens
        QUORATE_ETCD_LISTEN="127.0.0.1:962$1" QUORATE_ETCD_TLS=off
        QUORATE_ETCD_ANONYMOUS_PRINCIPAL=client
    )
    env "${servers[@]}" "$prefix$program" serve --threads 1 "${@:2}" 2>"n$1.log" &
    pids+=($!)
}

# Starts the nodes with the checkpoint interval $1.
start() {
    export QUORATE_CHECKPOINT_INTERVAL=$1
    for n in $(seq "$size"); do
        if [ "$driver" = raft ]; then
            serve "$n" --config cluster/node/node.toml --data-dir "n$n" --listen "127.0.0.1:960$n"
        else
            serve "$n" --config "cluster/n$n/node.toml"
        fi
    done
    eventually q status
}

# Makes the changes of round $1.
fill_job_queue() {
    for job in a b c; do q push "$job$1"; done
    claim >>claimed.txt
    etcd lease/grant "{\"ID\": $1, \"TTL\": 360000}"
    # Keys and values are in base64.
    etcd kv/put "{\"key\": \"own$1\", \"value\": \"held\", \"lease\": $1}"
    etcd kv/put "{\"key\": \"same\", \"value\": \"val$1\"}"
    etcd kv/put '{"key": "gone", "value": "soon"}'
    etcd kv/deleterange '{"key": "gone"}'
    etcd kv/compaction "{\"revision\": $(($1 + 1))}"
}

fill_shop() {
    q stock "socks$1" 10 "wool, größe $1"
    q order ann "socks$1" 2
}

# Prints what a restore keeps, too.
describe_job_queue() {
    eventually etcd lease/leases '{}' >/dev/null
    queue null /queries/waiting
    etcd kv/range '{"key": "AA==", "range_end": "AA=="}'
    etcd lease/leases '{}'
}

describe_shop() {
    "$@" sql 'SELECT * FROM items'
    "$@" sql 'SELECT * FROM orders'
}

history() {
    etcd kv/range '{"key": "AA==", "range_end": "AA==", "revision": 4}'
    etcd kv/range '{"key": "same", "revision": 2}' 2>/dev/null || echo "is compacted"
}

# Takes the entries of the first two rounds out of both maps of the queue.
drain() {
    head -n 2 claimed.txt | while read -r claimed; do
        local ticket=${claimed%,*}
        [ "$(queue "{\"Finish\": ${ticket#*[}}")" = "$claimed" ]
    done
    for job in c1 a2 b2 c2; do claim | grep "\"$job\""; done
}

is_revoked() {
    local output
    ! output=$("$prefix$program" --connect "cluster/$1/client.toml" --within 1s push x 2>&1) &&
        [ "$(grep -o 'is revoked' <<<"$output" | wc -l)" = "$size" ]
}

write() {
    local members=(--driver "$driver" --nodes "$(seq "$size" | sed 's/.*/n&=127.0.0.1:960&/' | paste -sd,)")
    [ "$driver" != raft ] || members=(--founders "$(seq -s, -f 127.0.0.1:960%g "$size")")
    "$prefix$program" init-cluster "${members[@]}" --out cluster --clients client,lost1,lost2 \
        --validity-days 3650
    (umask 077 && echo "client $token" >tokens)
    # The first round is in a checkpoint. The second is only in the log.
    for round in 1:1s 2:1h; do
        start "${round#*:}"
        "fill_$program" "${round%:*}"
        [ "$program/$driver" != job_queue/raft ] || q certs revoke "cluster/lost${round%:*}/client.pem"
        q backup backups
        "describe_$program" q >described.txt
        [ "$program" = shop ] || history >history.txt
        sleep 3
        crash
    done
    rm ./*.log
}

check() {
    start 1h
    "describe_$program" q | diff described.txt -
    [ "$program" = shop ] || history | diff history.txt -
    if [ "$program/$driver" = job_queue/raft ]; then
        eventually is_revoked lost1
        eventually is_revoked lost2
    fi
    "$prefix$program" backup verify backups
    "$prefix$program" init-cluster --driver local --nodes n1=127.0.0.1:9601 --out restored
    "$prefix$program" restore backups --config restored/n1/node.toml

    # The cluster accepts writes, and continues its series of backups.
    [ "$program" = shop ] || drain
    "fill_$program" 3
    q backup backups
    "$prefix$program" backup verify backups
    crash

    serve 1 --config restored/n1/node.toml
    local client=("$prefix$program" --connect restored/client/client.toml --within 60s)
    eventually "${client[@]}" status
    "describe_$program" "${client[@]}" | diff described.txt -
    [ "$program" = shop ] || drain
    crash
}

for program in job_queue shop; do
    # The Raft clusters have a secret.
    for setup in local:1 raft:3 quorum:4; do
        driver=${setup%:*} size=${setup#*:}
        mkdir -p "$program/$driver" && cd "$program/$driver"
        case $action in
            write) write >write.log ;;
            check) check >check.log ;;
        esac
        echo "$action $program $driver: ok"
        cd ../..
    done
done
