#!/usr/bin/env bash
# Writes data and backups with the programs PREFIXmailer and PREFIXshop, or checks that all of it
# still works. It uses the working directory. `write` also needs jq.
#
#     stored_data.sh write|check PREFIX
#
# `mailer` has commands of an effect handler, and dropped and waiting effects. It runs as a
# consortium founded from cards, as a Raft cluster, and as a lone validator with a generated key.
# `shop` is a database with driver `local`. Each data directory has an inventory.
set -euo pipefail
shopt -s inherit_errexit
action=$1 prefix=$2
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1 QUORATE_CHECKPOINT_INTERVAL=1h
validity=(--validity-days 3650)
pids=()

crash() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" && wait "$pid" || true; done 2>/dev/null
    pids=()
}
trap 'status=$?; crash; [ $status = 0 ] || tail ./*.log >&2' EXIT

run() { "$prefix$program" "$@"; }
q() { run "${target[@]}" --within 60s "$@"; }
as() { run --connect "$1/client.toml" --within 60s "${@:2}"; }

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

# Starts the nodes of a cluster. A single node runs within each command instead.
start() {
    for node in "${nodes[@]}"; do
        "$prefix$program" serve --threads 1 --config "$node/node.toml" 2>"${node##*/}.log" &
        pids+=($!)
    done
    [ ${#nodes[@]} = 0 ] || eventually q status
}

# The ports are fixed, because the configuration and the log name them. No other test uses them.
address() { echo "n$1=127.0.0.1:960$1"; }

found_from_cards() {
    run init-cluster --cards n1/n1.card,n2/n2.card,n3/n3.card,n4/n4.card --signed-frames \
        --out "$1" "${validity[@]}"
}

found() {
    case $setup in
        consortium)
            for n in 1 2 3 4 5; do run validator init "$(address $n)" --out n$n; done
            found_from_cards cluster
            for n in 1 2 3 4; do run validator install cluster/n$n.bundle --into n$n; done
            # The check installs this bundle. n5 shares its host with the founders.
            run init-node --card n5/n5.card --again --authority cluster "${validity[@]}"
            ;;
        raft)
            run init-cluster --driver raft --nodes "$(address 1),$(address 2),$(address 3)" \
                --out cluster "${validity[@]}"
            ;;
    esac
}

waiting() { q type effects mailer acme/mail; }

# Makes the changes of round $1.
fill_mailer() {
    # The id of the history needs protocol version 6, as the handler's commands do.
    q send "delivered$1"
    eventually q follow
    q deliver "delivered$1"
    q send "first$1" "dropped$1" "last$1"
    q type drop-effect "$(waiting | grep "dropped$1" | cut -f 1)"
}

fill_shop() {
    q stock "socks$1" 10 "wool, größe $1"
    q order ann "socks$1" 1
}

describe_mailer() {
    q lines
    waiting
}

describe_shop() {
    q sql 'SELECT * FROM items'
    q sql 'SELECT * FROM orders'
}

# Prints the field $1 of each group of each node.
of_groups() { q status --output json | jq -s "[.. | objects | select(has(\"checkpoint\")).$1]"; }

# Checks that the checkpoints have reached the indexes $1. A checkpoint follows a write.
has_checkpoints() {
    if [ "$program" = shop ]; then q stock socks1 0; else q kv put acme/filler key value; fi
    of_groups checkpoint | jq -e "[., $1] | transpose | length > 0 and all(.[0] >= .[1])"
}

write() {
    found
    # The first round is in a checkpoint. The second is only in the log.
    local -x QUORATE_CHECKPOINT_INTERVAL=1s
    # A node within a command runs for less than a second.
    [ ${#nodes[@]} != 0 ] || QUORATE_CHECKPOINT_INTERVAL=1ms
    start
    "fill_$program" 1
    eventually has_checkpoints "$(of_groups applied)"
    crash
    QUORATE_CHECKPOINT_INTERVAL=1h
    start
    "fill_$program" 2
    q backup backups
    "describe_$program" >described.txt
    [ "$program" = shop ] || q follow >history.txt
    crash
    rm ./*.log
}

verify() { run verify ${nodes[0]:+--config "${nodes[0]}/node.toml"} --data-dir "$1"; }

# Checks that `verify` reports $1 for a copy of the data that lacks the files $2...
misses() {
    cp -Rp "$data" copy
    (cd copy && rm -r "${@:2}")
    fails_with "$1" verify copy
    rm -r copy
}

# This comes before the first start, which would replace an inventory that it does not recognise.
check_inventory() {
    verify "$data"
    misses g0.redb checkpoint/g0.redb
    misses watermark inventory/watermark.{1,2}
    [ ${#nodes[@]} = 0 ] || misses STAGE STAGE
}

check_mailer() {
    q follow | diff history.txt - >&2
    # Exactly the waiting effects report back: once, in order, and with their stored ids.
    q deliver last2
    q lines | grep -vxFf described.txt | cut -d ' ' -f 4 |
        diff <(grep ^acme/ described.txt | cut -f 1) - >&2
    waiting | diff /dev/null - >&2
}

check_shop() { [ "$(q order ann socks1 9)" = 3 ]; }

check_cards() {
    found_from_cards another
    run validator install cluster/n5.bundle --into n5
    cmp n1/genesis.toml n5/genesis.toml
    run validator new-client added --card n1/n1.card
    run init-node --card n1/n1.card --again --authority cluster
    run validator install cluster/n1.bundle --into n1
    as n1/added send renewed

    fails_with operator as n1/client member remove n4
    local approvals=()
    for n in 1 2 3; do
        as n$n/operator member remove n4 2>&1 &
        approvals+=($!)
    done
    for approval in "${approvals[@]}"; do wait "$approval"; done
}

check() {
    check_inventory
    start
    "describe_$program" | diff described.txt - >&2
    "check_$program"
    [ "$setup" != consortium ] || check_cards
    crash

    local target=(--data-dir restored)
    q restore backups
    "describe_$program" | diff described.txt - >&2
}

for dir in mailer/validator mailer/raft mailer/consortium shop/local; do
    program=${dir%/*} setup=${dir#*/}
    case $setup in
        validator) nodes=() target=(--data-dir data --driver quorum) ;;
        raft) nodes=(cluster/n{1,2,3}) target=(--connect cluster/client/client.toml) ;;
        consortium) nodes=(n{1,2,3,4}) target=(--connect n1/client/client.toml) ;;
        local) nodes=() target=(--data-dir data --driver local) ;;
    esac
    data=${nodes[0]:-.}/data
    mkdir -p "$dir" && cd "$dir"
    case $action in
        write) write >write.log ;;
        check) check >check.log ;;
    esac
    echo "$action $program $setup: ok"
    cd ../..
done
