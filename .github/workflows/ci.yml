name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: '17 3 * * *'

permissions:
  contents: read

jobs:
  # The suite on real servers, a job per part, and four for core. The script installs what it needs, as root on Debian 12 and 13.
  linux:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        run:
          - part: unit
          - { part: core, share: postgres }
          - { part: core, share: mysql }
          - { part: core, share: other }
          - { part: core, share: cluster }
          - part: cli
          - part: relay
          - part: consumer
          - part: web
          - part: docs
        debian: [bookworm, trixie]
    runs-on: ubuntu-latest
    container: rust:1.100-${{ matrix.debian }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-python@v5 # reads .python-version
      # All parts build the dependencies with the same features, but each only those that it needs.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.debian }}-${{ matrix.run.part }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: ./.ci/run ${{ matrix.run.part }}
        env:
          KEYLANE_CORE_SHARE: ${{ matrix.run.share }}

  # Together, these are `dev/test --full`. Steps that share a build are in one job.
  nightly:
    if: github.event_name == 'schedule'
    strategy:
      fail-fast: false
      matrix:
        include:
          - names: unit cli relay consumer web
          - names: core released-worker versions
          - names: engines speed
          - names: docs adapters days deploys river rocketmq-consumer
          - names: install planted rules-alone semver without-servers
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      options: --privileged # the database clusters run in network namespaces
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the API is compared with the last release
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-python@v5 # reads .python-version
      - run: rustup component add clippy rustfmt
      - run: git config --global --add safe.directory '*' # the checkout belongs to the runner's user, not to root
      - run: ./.ci/run --full ${{ matrix.names }}

  # Each run plays seeds that no earlier run has played. A rerun repeats them.
  new-seeds:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    container: rust:1.100-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: ./dev/simulate --seeds 20000 --first-seed $((1000000000 + GITHUB_RUN_NUMBER * 20000))
      - if: failure()
        run: echo "::error::To replay, check out $GITHUB_SHA and run the 'dev/simulate --replay' command that the previous step printed"

  # A minute of the fuzzer. Its seeds, and inputs made from them, are among the tests.
  fuzz:
    runs-on: ubuntu-latest
    container: rust:1.100-bookworm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: ./dev/fuzz

  # The library with each driver, and what needs no server: rules, the memory store, SQLite and the examples.
  other-systems:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup update stable && rustup component add clippy
      - run: cargo clippy --locked --lib --features postgres,mysql,sqlite -- -D warnings
      - run: cargo test --locked --no-run
      - run: cargo run --locked --example hello
      - run: cargo run --locked --example quickstart
      - run: cargo test --locked --lib
      - run: cargo test --locked --test conformance -- sqlite memory
      - run: "cargo test --locked --test behaviour -- sqlite:: memory::"
