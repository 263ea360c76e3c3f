# Runs for every change and for a release; see "Continuous integration" in crates/TESTING.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make audit

  test:
    name: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, command: scripts/fetch-shared && .ci/run}
          - {runner: ubuntu-24.04-arm, command: make test}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The tests need root on Debian. They create namespaces and cgroups, and mount overlayfs below /tmp and /var/tmp.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: test
      - run: ${{ matrix.command }}

  # Builds the release binary, and starts a cluster with the repository's own action.
  action:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: release
      - run: scripts/install-deps test
      - run: make build
      # This use also makes actionlint check action.yml.
      - uses: ./
        with:
          binary: target/x86_64-unknown-linux-gnu/release/isopod
          args: --agents 1
      - run: target/tools/kubectl/usr/bin/kubectl wait --for=condition=Ready node/server-1 node/agent-1
