# For GitHub Actions; copy it to .github/workflows. It has passed actionlint, but has never run.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The rolling upgrades build the previous release.
          fetch-depth: 0
      - run: rustup default 1.100 && rustup component add clippy rustfmt
      - run: rustup target add aarch64-apple-darwin
      - run: sudo apt-get update && sudo apt-get install -y strace valgrind prometheus
      - run: .ci/long
        env:
          # Each night simulates other seeds.
          QUORATE_SIM_FROM: ${{ github.run_number }}00000
