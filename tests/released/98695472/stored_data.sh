#!/usr/bin/env bash
# Writes data and a backup with the programs `journal` and `shop`, or checks that all of it still
# works. It uses the working directory. The programs are PREFIXjournal, PREFIXshop and
# PREFIXkeyed_order. `write` also needs etcd and jq.
#
#     stored_data.sh write|check PREFIX
#
# `journal` has three groups, waiting effects, a skipped command, stored cursors, and key spaces
# from etcd. `shop` is a database with access rules, revoked clients and idempotency keys.
set -euo pipefail
shopt -s inherit_errexit
action=$1 prefix=$2
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1 no_proxy='*'
token=a-throwaway-token-of-the-stored-data
# The ports are fixed, because the configuration and the log name them. No other test uses them.
source_url=http://127.0.0.1:9611
all_keys='"key": "AA==", "range_end": "AA=="'
pids=()

crash() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}
trap 'status=$?; crash; [ $status = 0 ] || tail ./*.log >&2' EXIT

as() { "$prefix$program" --connect "$cluster/$1/client.toml" --within "${within:-60s}" "${@:2}"; }
q() { as client "$@"; }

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

is_denied() {
    local status=0
    "$@" 2>&1 || status=$?
    [ $status = 5 ]
}

request() { curl --silent --show-error --fail-with-body "$@" && echo; }
source_etcd() { request "$source_url/v3/$1" --data "$2"; }

# Calls the key space of round $1. Of the header, only the revision is printed.
imported() {
    request --header "Authorization: Bearer $token$1" "http://127.0.0.1:9621/v3/$2" --data "$3" |
        sed 's/"header":{[^}]*\("revision":"[0-9]*"\)[^}]*}/\1/'
}

# Starts node $1 of the cluster.
serve() {
    local servers=()
    [ "$program" = shop ] || servers=(
        QUORATE_ETCD_LISTEN="127.0.0.1:962$1" QUORATE_ETCD_TLS=off QUORATE_HTTP_TOKENS_FILE=tokens
        QUORATE_ETCD_NAMESPACE='etcd/{principal}'
    )
    env "${servers[@]}" "$prefix$program" serve --threads 1 --config "$cluster/n$1/node.toml" \
        2>"n$1.log" &
    pids+=($!)
}

# Starts the nodes with the checkpoint interval $1.
start() {
    export QUORATE_CHECKPOINT_INTERVAL=$1
    for n in $(seq "$size"); do serve "$n"; done
    eventually q status
}

halted_at() { sed -n 's/.*group_halted.*panics at \([^:]*\):.*/\1/p' "n$1.log" | grep -m 1 .; }

prepare_journal() {
    (umask 077 && for round in 1 2; do echo "round$round $token$round"; done >tokens)
    start 1s
    q follow before-skip
    q add trimmed
    fails_with halted q add trap
    for n in $(seq "$size"); do eventually halted_at "$n"; done
    for n in $(seq "$size"); do
        "$prefix$program" skip "$(halted_at 1)" --config "cluster/n$n/node.toml" --within 60s
        [ "$driver" = quorum ] || break
    done
    eventually q status
}

prepare_shop() {
    start 1s
    if [ "$driver" = quorum ]; then
        "$prefix$program" access keygen cluster/client/signing.key >client.public
        sed -i 's|^key_file.*|&\nsigning_key_file = "signing.key"|' cluster/client/client.toml
        q access key quorate-root "$("$prefix$program" access keygen root.signing)"
        q access key client "$(cat client.public)"
    fi
    q access grant client '*' admin
}

# Makes the changes of round $1.
fill_journal() {
    q follow "round$1"
    q add "after$1"

    etcd --data-dir source --listen-client-urls $source_url --advertise-client-urls $source_url \
        --listen-peer-urls http://127.0.0.1:9612 2>source.log &
    pids+=($!)
    eventually source_etcd kv/range "{$all_keys}"
    source_etcd lease/grant "{\"ID\": $1, \"TTL\": 360000}"
    # Keys and values are in base64.
    source_etcd kv/put "{\"key\": \"own$1\", \"value\": \"held\", \"lease\": $1}"
    source_etcd kv/put "{\"key\": \"same\", \"value\": \"val$1\"}"
    source_etcd kv/put '{"key": "gone", "value": "soon"}'
    source_etcd kv/deleterange '{"key": "gone"}'
    q etcd-import $source_url --namespace "etcd/round$1" --finish
    imported "$1" kv/range "{$all_keys}" | jq -S '.revision, .kvs' |
        diff <(source_etcd kv/range "{$all_keys}" | jq -S '.header.revision, .kvs') - >&2
}

fill_shop() {
    q stock "socks$1" 10 "wool, größe $1"
    [ "$(program=keyed_order q order "key$1" "socks$1")" = "$1" ]
    fails_with "fewer than 99" q order ann "socks$1" 99
    q access grant "reader$1" '*' read
    q access grant "lost$1" '*' read
    q certs revoke "cluster/lost$1/client.pem"
}

describe_journal() {
    q lines
    for round in 1 2; do
        eventually imported $round lease/leases '{}'
        imported $round kv/range "{$all_keys}"
        imported $round lease/leases '{}'
    done | sed 's/"revision":"[0-9]*",//' # A restore raises the current revision.
}

describe_shop() {
    q sql 'SELECT * FROM items'
    q sql 'SELECT * FROM orders'
}

# Checks what a restore keeps, too.
check_state_journal() {
    q effects | diff effects.txt - >&2
    for round in 1 2; do
        # Each round has taken four revisions of the source.
        local last=$((1 + 4 * round))
        fails_with compacted imported $round kv/range "{$all_keys, \"revision\": $((last - 1))}"
        imported $round lease/revoke "{\"ID\": $round}"
        imported $round kv/range "{$all_keys}" | grep same | grep -v "own$round"
    done
}

check_state_shop() {
    for round in 1 2; do
        as reader$round sql 'SELECT * FROM items'
        is_denied as reader$round stock hats 1
    done
    is_denied as stranger sql 'SELECT * FROM items'
}

# Checks what only the original cluster has, and that it accepts writes.
check_cluster_journal() {
    q add new
    for round in 1 2; do
        q resume round$round
        # The end of the lease has taken the revision after the source's last one.
        imported $round kv/range "{$all_keys}" | grep "\"revision\":\"$((2 + 4 * round))\""
    done
    # The skip has trimmed the log, so no subscriber gets the skipped command.
    q compacted before-skip
}

check_cluster_shop() {
    for round in 1 2; do
        within=1s eventually fails_with "is revoked" as lost$round sql 'SELECT * FROM items'
        [ "$(program=keyed_order q order key$round socks$round)" = $round ]
        program=keyed_order fails_with "another request" q order key$round hats
    done
    [ "$(q order ann socks1 9)" = 3 ]
}

init_cluster() {
    "$prefix$program" init-cluster --out "$cluster" --validity-days 3650 \
        --clients client,reader1,reader2,lost1,lost2,stranger "$@"
    [ "$program" = shop ] || sed -i 's/^groups .*/groups = 3/' "$cluster"/*/{node,client}.toml
}

# Prints the field $1 of each group of each node.
of_groups() { q status --output json | jq -s "[.. | objects | select(has(\"checkpoint\")).$1]"; }

# Checks that the checkpoints have reached the indexes $1. A checkpoint follows a write.
has_checkpoints() {
    if [ "$program" = shop ]; then q stock socks1 0; else q add filler; fi
    of_groups checkpoint | jq -e "[., $1] | transpose | length > 0 and all(.[0] >= .[1])"
}

write() {
    local options=(--nodes "$(seq "$size" | sed 's/.*/n&=127.0.0.1:960&/' | paste -sd,)")
    [ "$program/$driver" != shop/quorum ] || options+=(--signed-frames)
    init_cluster --driver "$driver" "${options[@]}"
    # The first round is in a checkpoint. The second is only in the log.
    "prepare_$program"
    "fill_$program" 1
    q backup backups
    eventually has_checkpoints "$(of_groups applied)"
    crash
    start 1h
    "fill_$program" 2
    q backup backups
    "describe_$program" >described.txt
    crash
    if [ "$program" = journal ]; then
        # A copy shows the effects with their ids, so that they still wait in the original.
        cp -a cluster copy
        cluster=copy start 1h
        cluster=copy q effects >effects.txt
        crash
        [ "$(cat described.txt effects.txt | grep -c trap)" = 0 ]
    fi
    rm -rf copy source ./*.log
}

check() {
    start 1h
    "describe_$program" | diff described.txt - >&2
    "$prefix$program" backup verify backups
    # `--admin` is a step of the upgrade to 0.2.0.
    cluster=restored init_cluster --driver local --nodes n1=127.0.0.1:9601 --admin '*'
    "$prefix$program" restore backups --config restored/n1/node.toml
    "check_state_$program"
    "check_cluster_$program"
    q backup backups
    "$prefix$program" backup verify backups
    crash
    if [ "$program/$driver" = journal/local ]; then
        # A node in the subscriber's process accepts the same cursors.
        "$prefix$program" resume round1 --config cluster/n1/node.toml
    fi

    local cluster=restored size=1
    start 1h
    "describe_$program" | diff described.txt - >&2
    [ "$program" = shop ] || q type release-effects
    "check_state_$program"
    crash
}

cluster=cluster
for program in journal shop; do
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
