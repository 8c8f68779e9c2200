#!/usr/bin/env bash
# Writes the formats that are new in 0.2.0, or checks that they open whole and then take a write. It
# uses the working directory, the stock program QUORATE, and PREFIXstateless and PREFIXusers.
#
#     stored_data.sh write|check PREFIX QUORATE
#
# stateless/DRIVER  Protocol version 7. The frame `released` is released, `kept` is in the
#                   checkpoint, and `last` is only in the log. There is also a backup.
# users/DRIVER      The result of the last command is only in the file `RESULTS`.
set -euo pipefail
shopt -s inherit_errexit
action=$1 prefix=$2 quorate=$3
export QUORATE_LOG_SEGMENT_BYTES=8388608 QUORATE_LOG_SPARES=1 QUORATE_CHECKPOINT_INTERVAL=30m

embedded() { "${prefix}stateless" node.toml "$@"; }
users() { "${prefix}users" --data-dir data --driver "$driver" --within 60s "$@"; }

write_stateless() {
    printf '%s\n' "node.data_dir = 'data'" "driver.kind = '$driver'" \
        'log.segment_bytes = 8388608' 'log.spares = 1' >node.toml
    embedded append released kept
    position=$(embedded follow kept | sed -n 's/ released$//p')
    IFS=/. read -r _ epoch index slot <<<"$position"
    echo "{\"from_now\":false,\"seen\":{\"0\":
        {\"group\":0,\"epoch\":$epoch,\"index\":$index,\"slot\":$slot}}}" >cursor.json
    "$quorate" --config node.toml release "$position"
    "$quorate" --config node.toml backup ./backup
    embedded append last --crash
}

# Checks that the frames after the release are exactly $@.
has_frames() {
    embedded follow "${!#}" --after cursor.json | cut -d ' ' -f 2 | diff <(printf '%s\n' "$@") - >&2
}

check_stateless() {
    has_frames kept last
    embedded append new
    has_frames kept last new
    # The backup has no log, so the frames must come from the checkpoint.
    rm -r data
    "$quorate" restore ./backup --data-dir data --driver "$driver"
    embedded append new
    has_frames kept new
}

write_users() {
    EDITION=first users add ann
    EDITION=first users add bob --crash
    [ -s data/RESULTS ]
}

check_users() {
    users add cy
    users list | diff <(echo '{"all":[{"name":"ann"},{"name":"bob"},{"name":"cy"}]}') - >&2
}

for kind in stateless users; do
    for driver in local raft quorum; do
        mkdir -p "$kind/$driver" && cd "$kind/$driver"
        "${action}_$kind" >/dev/null
        echo "$action $kind $driver: ok"
        cd ../..
    done
done
