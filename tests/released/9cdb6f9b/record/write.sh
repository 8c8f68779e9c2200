# The action `write` of `stored_data.sh`. It works only at commit 9cdb6f9b.
#
# Copy the parent of this directory into `tests/released` of that commit. Add to its `Cargo.toml`:
#
#     [[bin]]
#     name = "record"
#     path = "9cdb6f9b/record/main.rs"
#
# Build and link the programs as `run` does. Then, in an empty directory:
#
#     stored_data.sh write PREFIX QUORATE
#     find . -name 'spare-*' -delete
#     tar -c --sort=name --owner=0 --group=0 * | xz >../data.tar.xz

record() {
    QUORATE_NODE_DATA_DIR=data QUORATE_DRIVER_KIND=$driver "${quorate%/*}/record" "$@"
}

# Runs a command on a copy of the data, because a node makes a checkpoint when it closes.
on_copy() {
    cp -Rp data copy
    local target=(--data-dir copy --driver "$driver")
    "$@"
    rm -r copy
}

init_cluster() {
    local nodes=$(for n in $(seq "$1"); do echo "n$n=127.0.0.1:960$n"; done | paste -sd ,)
    "$program" init-cluster --nodes "$nodes" --out cluster --validity-days 3650 "${@:2}"
}

write_store() {
    local -x QUORATE_NODE_PROTOCOL_MAX=$version
    record refusals checkpoint
    record refusals log
    on_copy q export >keys.ndjson
    on_copy q kv list acme/log >list.txt
    on_copy q backup backups
}

describe_and_verify() {
    describe_ladder >described.txt
    field checkpoint_digest verify >digests.txt
    [ "$version" != 6 ] || history_id >history.txt
}

write_ladder() {
    local -x QUORATE_NODE_PROTOCOL_MAX
    local steps=$version
    if [ "$version" = 4 ]; then steps='1 2 3 4'; else cp -Rp "../ladder-$((version - 1))/data" .; fi
    for QUORATE_NODE_PROTOCOL_MAX in $steps; do
        record calls "$QUORATE_NODE_PROTOCOL_MAX" >&2
        record frames "$QUORATE_NODE_PROTOCOL_MAX" >&2
    done
    on_copy describe_and_verify
}

write_undecided() {
    case $driver in
        raft) init_cluster 3 --driver raft ;;
        quorum) init_cluster 4 --driver quorum --signed-frames ;;
    esac
    QUORATE_NODE_PROTOCOL_MAX=$version "${quorate%/*}/record" "$driver"
    grep -rq undecided cluster
}

write_stateless() {
    local from=()
    embedded append first second
    if [ "$version" = trimmed ]; then
        embedded append "$(printf %060000d 0)" third
        embedded follow third --store cursor.json
        # The large frame keeps the log of the second run. A trim is durable after the next write.
        local settings=(retain.bytes=50000 checkpoint.log_bytes=1024 driver.raft.catch_up_bytes=0)
        SETTINGS=$(printf '%s\n' "${settings[@]}") embedded append $(seq 40)
        on_copy fails_with 'no longer' embedded follow third
        from=(--after cursor.json)
    fi
    embedded append '' $'\x01\xc3\xa4' checkpoint
    embedded append log last --crash
    on_copy embedded follow last "${from[@]}" >frames.txt
    rm node.toml
}

# Runs a command with a copy of the program that a node takes for another build.
rebuilt() {
    local copy=$PWD/${program##*/}
    cp -L "$program" "$copy" && echo >>"$copy"
    program=$copy "$@"
    rm "$copy"
}

write_users() {
    first q add ann
    first q add bob --crash
    rebuilt q remove-oldest
    rebuilt q add cy --crash
    ls -d data/{BUILD,FIELDS_CHECKED,kept-log-*}
}

# Checks that the checkpoint of each node is at its last applied batch.
has_checkpoints() {
    q status
    [ "$(field checkpoint status)" = "$(field applied status)" ]
}

write_dropped() {
    local -x QUORATE_CHECKPOINT_INTERVAL=1s
    init_cluster 3 --driver raft
    first start n1 n2 n3
    eventually q status
    for name in ann bob; do first q add $name; done
    eventually has_checkpoints
    crash
    rebuilt start_upgraded
    ls -d cluster/n1/data/{g0.dropped,kept-log-*}
}

start_upgraded() {
    start n1
    first start n2 n3
    eventually q status
    first q add cy
    eventually has_checkpoints
    crash
}

write_replies() {
    local -x QUORATE_NODE_PROTOCOL_MAX=$version
    # Only the hash in a later batch covers a reply.
    for name in ann bob; do first q add $name --crash; done
    on_copy consent_id >consent.txt
}
