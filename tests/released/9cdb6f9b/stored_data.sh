#!/usr/bin/env bash
# Writes data and backups, or checks that each data set opens whole and then takes a write. It uses
# the working directory, the stock program QUORATE, and the programs PREFIXmemo, PREFIXstateless and
# PREFIXusers. `record/write.sh` describes `write`. A PATTERN selects data sets, as in 'store/*'.
#
#     stored_data.sh write|check PREFIX QUORATE [PATTERN]
#
# A number in a name is the protocol version of the data. The other data sets have version 6.
#
# store/DRIVER-N     Refused operations before and after the last checkpoint, and a backup.
# memo/ladder-N      One log of two groups that climbs from version 1 to N, and takes the old side
#                    of the replay branches. It has no checkpoint.
# memo/raft-4        n1 alone has an uncommitted command at the end of its log.
# memo/quorum-4      Two of four validators are locked on an undecided command.
# stateless/DRIVER-* Frames before and after the last checkpoint, in a whole or a trimmed log.
# users/DRIVER       A dropped field, the copy `kept-log-*`, and two builds in the file `BUILD`.
# users/cluster      n1 has dropped a field for a version that is not active: see `g0.dropped`.
# users/replies-4    Commands to which the edition `renumbered` gives other replies.
set -euo pipefail
shopt -s inherit_errexit
action=$1 prefix=$2 quorate=$3 pattern=${4:-*}
# With an interval of an hour or more, a node makes no checkpoint when it closes.
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1 QUORATE_CHECKPOINT_INTERVAL=30m
pids=()

crash() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}
trap 'status=$?; crash; [ $status = 0 ] || { echo "failed in $PWD"; tail ./*.log; } >&2' EXIT

q() { "$program" "${target[@]}" --within 60s "$@"; }
first() { EDITION=first "$@"; }

eventually() {
    local end=$((SECONDS + 60))
    while [ $SECONDS -lt $end ]; do "$@" >/dev/null 2>&1 && return || sleep 0.2; done
    "$@"
}

# Checks that a command fails, and that its output contains $1.
fails_with() {
    local output
    ! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] && return
    echo "\`${*:2}\` should fail with \`$1\`: $output" >&2
    return 1
}

# Starts the nodes $@. Their ports are fixed, because the configuration and the log name them.
start() {
    for node in "$@"; do
        "$program" serve --threads 1 --config "cluster/$node/node.toml" 2>"$node.log" &
        pids+=($!)
    done
}

# Prints each value of the field $1 in the JSON output of the command $2.
field() { q "$2" --output json | grep -oE "\"$1\": ?[^,}]+" | cut -d : -f 2 | tr -d ' "'; }

# Checks that the newest protocol version of any group is $1.
has_version() { field protocol status | sort -n | tail -n 1 | diff <(echo "$1") - >&2; }

# Checks that the command $2... prints the lines of the file $1.
prints() { q "${@:2}" | diff "$1" - >&2; }

check_keys() {
    prints keys.ndjson export --keys-only
    [ "$(q kv get acme/log kept 2>get.log)" = first ]
    prints list.txt kv list acme/log
}

write_key() {
    q kv put acme/log new value
    [ "$(q kv get acme/log new 2>get.log)" = value ]
    has_version 6
}

check_store() {
    check_keys
    q kv limit
    has_version "$version"
    write_key

    local target=(--data-dir restored --driver "$driver")
    q restore backups
    check_keys
    write_key
}

describe_ladder() {
    q lines
    q type effects memo acme/memo
    q export --keys-only
}

history_id() { QUORATE_NODE_DATA_DIR=${target[1]} "$program" history-id; }

check_ladder() {
    if [ "$version" = 4 ]; then
        # Before version 5, a panic stops the node, and leaves no note from which to skip it.
        cp -Rp data panicking
        PANIC_AT='version 4' fails_with PANIC_AT "$program" lines --data-dir panicking
        [ -z "$(find panicking -maxdepth 1 -name '*.note')" ]
    fi
    describe_ladder | diff described.txt - >&2
    q namespace list
    has_version "$version"
    # The reads have left a checkpoint. It must equal the one that 0.1.5 makes of the same log.
    field checkpoint_digest verify | diff digests.txt - >&2
    # A checkpoint of version 4 may lack the marks of refused commands.
    [ "$version" != 4 ] || fails_with 'no longer' q oldest
    [ "$version" != 6 ] || history_id | diff history.txt - >&2
    q add new
    q lines | tail -n 1 | diff <(echo 'new: effect emitted') - >&2
    has_version 6
}

# Starts a cluster with the nodes $1, and then $2. It must have the lines $3... of version 4.
check_decision() {
    start $1
    eventually q lines
    start $2
    eventually q status
    prints <(printf '%s: effect refused\n' "${@:3}") lines
    # The command can emit its effect only after the rise.
    eventually has_version 6
    q add new
    prints <(printf '%s: effect refused\n' "${@:3}" && echo 'new: effect emitted') lines
    crash
}

check_undecided() {
    if [ "$driver" = quorum ]; then
        check_decision 'n1 n2 n3 n4' '' decided undecided
        return
    fi
    cp -Rp cluster stopped
    # Of these two, only n1 can win the election, so it commits its tail.
    check_decision 'n1 n2' n3 decided undecided
    rm -r cluster && mv stopped cluster
    # A leader that lacks the tail overwrites it.
    check_decision 'n2 n3' n1 decided
}

# Runs the program `stateless`. The variable SETTINGS may hold further lines of its configuration.
embedded() {
    printf '%s\n' "node.data_dir = '${target[1]}'" "driver.kind = '$driver'" "${SETTINGS:-}" \
        'log.segment_bytes = 8388608' 'log.spares = 1' "checkpoint.interval = '30m'" >node.toml
    "$program" node.toml "$@"
}

check_stateless() {
    local from=()
    if [ "$version" = trimmed ]; then
        fails_with 'no longer' embedded follow last
        from=(--after cursor.json)
    fi
    embedded follow last "${from[@]}" | diff frames.txt - >&2
    embedded append new
    embedded follow new "${from[@]}" | sed '$d' | diff frames.txt - >&2
}

# Checks that the value has exactly the users $2..., with addresses if $1 is `with-mail`.
has_users() {
    local name users=()
    for name in "${@:2}"; do
        case $1 in
            with-mail) users+=("{\"name\":\"$name\",\"mail\":\"$name@acme.example\"}") ;;
            without-mail) users+=("{\"name\":\"$name\"}") ;;
        esac
    done
    prints <(IFS=, && echo "{\"all\":[${users[*]}]}") list
}

check_users() {
    cp -Rp data/kept-log-* kept
    has_users without-mail bob cy
    q add dee
    has_users without-mail bob cy dee
    local target=(--data-dir kept --driver "$driver")
    first has_users with-mail ann bob
}

check_dropped() {
    first fails_with 'has dropped' timeout 60 "$program" serve --config cluster/n1/node.toml
    start n1 n2 n3
    eventually q status
    has_users without-mail ann bob cy
    eventually q remove-oldest
    has_users without-mail bob cy
    crash
}

# Prints the id with which an operator accepts the other replies. Before version 5, it does not
# depend on the last hash that has matched.
consent_id() {
    { EDITION=renumbered q list 2>&1 || true; } | grep -oE 'g0/[0-9]+/[0-9a-f]+' | tail -n 1
}

check_replies() {
    consent_id | diff consent.txt - >&2
    first has_users with-mail ann bob
    first q add cy
    first has_users with-mail ann bob cy
}

[ "$action" = check ] || source "$(dirname "$0")/record/write.sh"

for dir in store/{local-1,raft-3,quorum-5} store/{local,raft,quorum}-6 \
    memo/ladder-{4,5,6} memo/{raft,quorum}-4 stateless/{local,raft,quorum}-{whole,trimmed} \
    users/{local,raft,quorum,cluster,replies-4}; do
    [[ $dir == $pattern ]] || continue
    kind=${dir%/*} name=${dir#*/}
    program=$prefix$kind driver=${name%-*} version=${name#*-}
    export QUORATE_SHARD_GROUPS=1
    case $dir in
        store/*) program=$quorate ;;
        memo/ladder-*) kind=ladder driver=local QUORATE_SHARD_GROUPS=2 ;;
        memo/*) kind=undecided ;;
        users/cluster) kind=dropped ;;
        users/replies-*) kind=replies driver=local ;;
    esac
    case $kind in
        undecided | dropped) target=(--connect cluster/client/client.toml) ;;
        *) target=(--data-dir data --driver "$driver") ;;
    esac
    [ "$action" = check ] || mkdir -p "$dir"
    cd "$dir"
    "${action}_$kind" >"$action.log"
    rm ./*.log
    echo "$action $dir: ok"
    cd ../..
done
