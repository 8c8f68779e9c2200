#!/usr/bin/env bash
# Writes data with the editions of the program PREFIXusers, or checks that all of it still works.
# It uses the working directory. `write` also needs jq.
#
#     stored_data.sh write|check PREFIX
#
# `local`, `raft` and `quorum` are single nodes. Each has the files `BUILD` and `FIELDS_CHECKED`, a
# copy `kept-log-*` from before another build replayed a command, and a copy `kept-g0-*` with the
# field that the second edition drops. `cluster` is a Raft cluster, whose members have the latter
# copy, too. `accepted` has accepted other outcomes.
# In all but `accepted`, the last write is only in the log.
set -euo pipefail
shopt -s inherit_errexit
action=$1 program=$2users
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1 QUORATE_CHECKPOINT_INTERVAL=1h
pids=()

crash() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}
trap 'status=$?; crash; [ $status = 0 ] || tail ./*.log >&2' EXIT

q() { "$program" "${target[@]}" --within 60s "$@"; }
first() { EDITION=first "$@"; }

eventually() {
    local end=$((SECONDS + 60))
    while [ $SECONDS -lt $end ]; do "$@" >/dev/null 2>&1 && return || sleep 0.2; done
    "$@"
}

start() {
    for node in n1 n2 n3; do
        "$program" serve --threads 1 --config "cluster/$node/node.toml" 2>"$node.log" &
        pids+=($!)
    done
    eventually q status
}

# Checks that the value has exactly the users $2..., with addresses if $1 is `with-mail`.
has() {
    local name users=()
    for name in "${@:2}"; do
        case $1 in
            with-mail) users+=("{\"name\":\"$name\",\"mail\":\"$name@acme.example\"}") ;;
            without-mail) users+=("{\"name\":\"$name\"}") ;;
        esac
    done
    q list | diff <(IFS=, && echo "{\"all\":[${users[*]}]}") - >&2
}

# Runs a command with a copy of the program that a node takes for another build.
rebuilt() {
    local copy=$PWD/${program##*/}
    cp -L "$program" "$copy" && echo >>"$copy"
    program=$copy "$@"
    rm "$copy"
}

write_single() {
    first q add ann
    first q add bob --crash
    first rebuilt q add cy
    q remove-oldest
    q add dee --crash
    ls -d data/{BUILD,FIELDS_CHECKED,kept-log-*,kept-g0-*}
}

write_cluster() {
    # The ports are fixed, because the configuration and the log name them.
    "$program" init-cluster --driver raft --out cluster --validity-days 3650 \
        --nodes n1=127.0.0.1:9601,n2=127.0.0.1:9602,n3=127.0.0.1:9603
    QUORATE_CHECKPOINT_INTERVAL=1s first start
    for name in ann bob cy; do first q add $name; done
    eventually has_checkpoints
    crash
    QUORATE_CHECKPOINT_INTERVAL=1s start
    q remove-oldest
    eventually has_checkpoints
    crash
    start
    q add dee
    crash
    rm n?.log
    ls -d cluster/n{1,2,3}/data/{BUILD,FIELDS_CHECKED,kept-g0-*}
}

has_checkpoints() {
    q status --output json |
        jq -es '[.. | objects | select(has("checkpoint"))] | length == 3 and
            all(.checkpoint == .applied)'
}

write_accepted() {
    # Only the hash in a later batch covers a reply.
    for name in ann bob; do first q add $name --crash; done
    local -x EDITION=renumbered
    local refusal
    refusal=$(q list 2>&1 || true)
    ACCEPT=$(grep -oE 'g0/[0-9]+/[0-9a-f]+' <<<"$refusal" | tail -n 1) "$program"
    ls -d data.before-switch-1
}

# Reads the dropped field from the copy in the directory $1, as the manual describes it.
check_dropped_field() {
    cp -Rp "$1"/kept-g0-* dropped
    local target=(--data-dir dropped)
    first q recover --survivor n1 --accept-data-loss --driver "$driver"
    [ "$driver" != raft ] || target+=(--driver raft)
    first has with-mail ann bob cy
}

check_own_data() {
    has without-mail bob cy dee
    q remove-oldest
    q add eve
    has without-mail cy dee eve
}

check_single() {
    cp -Rp data/kept-log-* replayed
    check_dropped_field data
    check_own_data
    local target=(--data-dir replayed --driver "$driver")
    first has with-mail ann bob
}

check_cluster() {
    check_dropped_field cluster/n1/data
    start
    check_own_data
    crash
}

check_accepted() {
    EDITION=renumbered has with-mail ann bob
    local target=(--data-dir data.before-switch-1)
    first has with-mail ann bob
}

for setup in local raft quorum cluster accepted; do
    case $setup in
        cluster) kind=cluster driver=raft target=(--connect cluster/client/client.toml) ;;
        accepted) kind=accepted target=(--data-dir data) ;;
        *) kind=single driver=$setup target=(--data-dir data --driver "$setup") ;;
    esac
    mkdir -p "users/$setup" && cd "users/$setup"
    "${action}_$kind" >"$action.log"
    rm "$action.log"
    echo "$action users $setup: ok"
    cd ../..
done
