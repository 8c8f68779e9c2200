#!/usr/bin/env bash
# Writes data and a backup with each driver, or checks that all of it still works. It uses the
# command line as a script of this release would, in the working directory.
#
#     stored_data.sh write|check QUORATE
set -euo pipefail
action=$1 quorate=$2
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1
# The first namespace is in a checkpoint. The second is only in the log.
namespaces=(acme/checkpoint acme/log)
pids=()

crash() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}
trap 'status=$?; crash; [ $status = 0 ] || tail ./*.log' EXIT

as() { "$quorate" --connect "cluster/$1/client.toml" --within 60s "${@:2}"; }
q() { as client "$@"; }

# Starts the nodes with the checkpoint interval $1, on ports that parallel runs hardly share.
start() {
    sed -i "s/127.0.0.1:[0-9]\{4\}/127.0.0.1:$((1000 + RANDOM % 2000))/" cluster/*/*.toml
    for node in cluster/n*; do
        QUORATE_CHECKPOINT_INTERVAL=$1 "$quorate" serve --threads 1 --config "$node/node.toml" \
            2>"${node#*/}.log" &
        pids+=($!)
    done
    for _ in $(seq 300); do q status >/dev/null 2>&1 && return || sleep 0.2; done
    q status
}

fill() {
    local ns=$1 name=${1#*/} home
    q kv put "$ns" changed first
    q txn "$ns" put changed second put expiring soon ttl 1h put deleted x
    q kv del "$ns" deleted
    # The cursor is within the transaction.
    q watch "$ns" --from 1 --limit 2 | tail -1 | cut -f1 >"$name.cursor"
    q lock acquire "$ns" held --holder ann --ttl 1h >"$name.token"
    q lease grant "$ns" --ttl 1h >"$name.lease"
    q lock acquire "$ns" leased --holder bob --lease "$(cat "$name.lease")"
    q events append "$ns" account 100 --if-last 0 --status open --label owner=ann
    q events append "$ns" account 30 --type withdrawn
    q events follow "$ns" --group mail --limit 1 | cut -f1 >"$name.position"
    home=$(q namespace list | sed -n "s|^g\(.\)\t$ns$|\1|p")
    q namespace move "$ns" --to "g$((1 - home))" --trust-node
    # Validators without signed frames refuse rules.
    if [ "$driver" != quorum ]; then
        q access grant client '*' admin
        q access grant shop "$ns" read
        q access limit --namespaces "$ns" --stored-bytes 1000000
    fi
}

# Prints what a restore keeps, too. $@ is the command that reaches the data.
describe() {
    for ns in "${namespaces[@]}"; do
        "$@" kv list "$ns"
        "$@" events read "$ns" account --long
        "$@" events list "$ns"
        "$@" lock show "$ns" | cut -f1,2
    done
    "$@" namespace list
}

# Prints what the clients get that continue from their stored cursors.
resume() {
    for ns in "${namespaces[@]}"; do
        q watch "$ns" --after "$(cat "${ns#*/}.cursor")" --no-follow
        q events follow "$ns" --after "$(cat "${ns#*/}.position")" --limit 1
    done
}

write() {
    local nodes
    nodes=$(seq "$1" | sed 's/.*/n&=127.0.0.1:1000&/' | paste -sd,)
    "$quorate" init-cluster --driver "$driver" --nodes "$nodes" --out cluster --clients client,shop \
        --validity-days 3650
    sed -i 's/^\(groups *= \)1/\12/' cluster/*/*.toml
    start 1s
    fill "${namespaces[0]}"
    q backup backups
    sleep 3
    crash
    start 1h
    fill "${namespaces[1]}"
    q backup backups
    describe q >described.txt
    resume >resumed.txt
    crash
    rm n*.log
}

check() {
    start 1h
    describe q | diff described.txt -
    resume | diff resumed.txt -
    for ns in "${namespaces[@]}"; do
        local name=${ns#*/} token
        token=$(cat "$name.token")
        q lock renew "$ns" held --token "$token" --ttl 1h
        q lock release "$ns" held --token "$token"
        [ "$(q lock acquire "$ns" held)" -gt "$token" ]
        q lease keep-alive "$ns" "$(cat "$name.lease")"
        [ "$(q events follow "$ns" --group mail --limit 1 | cut -f3)" = 30 ]
        [ "$(as shop kv get "$ns" changed)" = second ]
        if [ "$driver" != quorum ]; then
            as shop kv put "$ns" changed denied 2>/dev/null && false || [ $? = 5 ]
        fi
    done

    "$quorate" backup verify backups
    "$quorate" restore backups --data-dir restored
    describe env QUORATE_SHARD_GROUPS=2 "$quorate" --data-dir restored | diff described.txt -
    # The cluster continues its series of backups.
    q backup backups
    "$quorate" backup prune backups --keep 1
    "$quorate" backup verify backups
    crash
}

for setup in local:1 raft:3 quorum:4; do
    driver=${setup%:*}
    mkdir -p "$driver" && cd "$driver"
    case $action in
        write) write "${setup#*:}" >/dev/null ;;
        check) check >check.log ;;
    esac
    echo "$action $driver: ok"
    cd ..
done
