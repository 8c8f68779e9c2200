# What `run` and `long` share. Each of them defines a function `part_NAME` for each of its parts.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 CARGO_INCREMENTAL=0
root=$PWD
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

step() { printf '\n== %s (at %d s)\n' "$*" "$SECONDS"; }

parts() { compgen -A function part_ | sed 's/^part_//'; }

# Checks that the arguments are parts, and that the tools are installed.
prepare() {
    local part tool
    for part in "$@"; do
        declare -F "part_$part" >/dev/null && continue
        echo "unknown part \`$part\`; available parts: $(parts | xargs)" >&2
        exit 2
    done
    # Tests would skip without script, curl and strace. valgrind counts instructions.
    command -v script >/dev/null || { echo "install script, a part of util-linux" >&2; exit 1; }
    for tool in curl strace valgrind; do
        if ! command -v "$tool" >/dev/null && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
            step "$tool"
            { apt-get update && apt-get install -y --no-install-recommends "$tool"; } || true
        fi
        command -v "$tool" >/dev/null || { echo "install $tool" >&2; exit 1; }
    done
}

test_sqlite() { cargo test --workspace --features quorate-example-sqlite/sqlite --test shop "$@"; }

# Passes the Unicode data through the program $1.
import_and_export() (
    cd "$(mktemp -d "$scratch/import.XXXXXX")"
    "$1" import "$root/examples/data/unicode.ndjson"
    "$1" export --out export.ndjson
    LC_ALL=C sort "$root/examples/data/unicode.ndjson" | cmp - export.ndjson
    "$1" verify
)
