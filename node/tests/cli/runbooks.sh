# Local stand-ins for the programs that the manual uses. `runbooks.rs` puts them before each script.
# A machine is a directory, such as `host1`.

# The default timeouts are too short on an overloaded machine. A later `--within` takes priority.
quorate() { "$BINARY" --within 2m "$@"; }

cargo() {
    case "$*" in
        # `.ci/run` runs the example.
        "run --example replicate" | "test "* | "install "*) ;;
        *) return 2 ;;
    esac
}

# A port may open, and a reload may end, a little later. So each failure is retried for a while.
curl() {
    command curl --noproxy '*' --silent --show-error --fail --retry 120 --retry-delay 1 \
        --retry-all-errors "$@"
}

# Building the real one needs Go; `server/etcd/check` runs it. This uses the same port and files.
etcdctl() {
    url=$2 tls=
    shift 2
    while case $1 in --cacert | --cert | --key) ;; *) false ;; esac; do
        tls="$tls $1 $2"
        shift 2
    done
    case "$*" in
        "put colour green") curl -d '{"key":"Y29sb3Vy","value":"Z3JlZW4="}' "$url/v3/kv/put" ;;
        "endpoint status --cluster") curl $tls -d '{}' "$url/v3/maintenance/status" ;;
        *) return 2 ;;
    esac
}

# Prints the address that follows a text in the log of `quorate dev`.
dev_port() { sed -n "s|.*$1\([0-9.:]*\).*|\1|p" dev.log | tail -n 1; }

ssh() (
    cd "./$1"
    shift
    unset QUORATE_CONNECT
    eval "$*"
)

scp() { cp $(printf '%s\n' "$@" | tr : /); }

systemctl() {
    action="$*"
    unit=${action##*@}
    case "${action% quorate@*}" in
        start | "enable --now") start_unit ;;
        stop | "disable --now") stop_unit ;;
        restart) stop_unit; start_unit ;;
        reload) kill -HUP "$(cat "$unit.pid")" ;;
        *) return 2 ;;
    esac
}

# Like systemd, returns when the process exists, which is before the node is ready.
start_unit() {
    # The unit gives only the node's own directory to the user of the service.
    grep -E "^data_dir = \"(.*/state/$unit/)?data\"" "state/$unit/node.toml"
    mkfifo "$unit.started" "$unit.exited"
    (
        exec >>journal 2>&1
        set +ex
        # All machines share the loopback interface, so each needs its own port.
        [ -e "state/$unit/secret.key" ] && export QUORATE_CLUSTER_LISTEN="$(cat address)"
        grep -q '^.etcd' "state/$unit/node.toml" &&
            export QUORATE_HTTP_LISTEN="$(cat http || echo 127.0.0.1:0)" \
                QUORATE_ETCD_LISTEN="$(cat etcd || echo 127.0.0.1:0)"
        "$BINARY" serve --config "state/$unit/node.toml" &
        echo $! >"$unit.pid"
        echo >"$unit.started"
        wait $!
        code=$?
        rm "$unit.pid"
        echo $code >"$unit.exited"
    ) &
    read -r _ <"$unit.started"
}

# Fails unless the node is running and shuts down cleanly.
stop_unit() {
    kill "$(cat "$unit.pid")"
    read -r code <"$unit.exited"
    rm "$unit.started" "$unit.exited"
    return "$code"
}

# Replaces `|| echo`, which would hide a usage error. A busy machine can cause a real alert.
alert() { [ $? != 2 ]; }

# The scripts of a scenario behave as if they were typed into one terminal.
if [ -s connect ]; then export QUORATE_CONNECT="$(cat connect)"; fi
trap 'printf %s "${QUORATE_CONNECT-}" >connect' EXIT
set -eux
