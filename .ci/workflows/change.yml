# For GitHub Actions; copy it to .github/workflows. It has passed actionlint, but has never run.
name: change

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100 && rustup component add clippy rustfmt
      - run: sudo apt-get update && sudo apt-get install -y strace valgrind prometheus
      - run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    # No test has run on macOS yet, and some need strace.
    continue-on-error: true
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100
      - run: cargo run --locked --example replicate
      - run: cargo test --locked --workspace --no-fail-fast
