# Common tasks; `just` lists them.

# Rebuilds after an edit several times faster. `.ci/run` turns it off again.
export CARGO_INCREMENTAL := "1"

default:
    @just --list

# Check the crates that changed since `commit`, in a few minutes.
check commit="":
    .ci/check {{commit}}

# Run all checks of CI. Changes no file.
verify:
    .ci/run

# Run parts of the long checks, or all of them.
long *parts:
    .ci/long {{parts}}

# Format the code and apply the fixes of clippy.
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# Simulate `count` seeds: local, raft or quorum.
seeds count="1000" from="0" driver="local":
    cargo run --profile sim -p quorate-sim -- --driver {{driver}} --seeds {{count}} --from {{from}}

# Search all simulations with fresh seeds.
search time="10m":
    cargo run --profile sim -p quorate-sim -- --search {{time}} --jobs {{num_cpus()}}

# Replay one seed and print what happens.
seed number driver="local":
    cargo run --profile sim -p quorate-sim -- --driver {{driver}} --seed {{number}} --trace

# Fuzz one target, or list the targets.
fuzz target="" seconds="60":
    tests/fuzz/run {{target}} {{ if target == "" { "" } else { seconds } }}

# Search for each planted bug, and update tests/planted/README.md.
planted:
    tests/planted/run --planted --jobs 2 --table tests/planted/README.md

# Run all benchmarks, or those whose id contains `only`.
bench only="":
    cargo bench --workspace --benches -- {{only}}
