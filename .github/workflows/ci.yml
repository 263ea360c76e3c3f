name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  scripts:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Install actionlint
        run: |
          go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
          echo "$(go env GOPATH)/bin" >> "$GITHUB_PATH"
      - run: make lint-scripts

  docs:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: cargo install --locked --debug mdbook --version 0.5.2
      - run: make docs

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests need root on Debian. They create namespaces and cgroups, and mount overlayfs below /tmp.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: rustup component add rustfmt clippy && apt-get update
      - run: make test
      - run: make audit
      # This use also makes actionlint check action.yml.
      - uses: ./
        with:
          binary: target/x86_64-unknown-linux-gnu/release/isopod
          args: --agents 1
      - run: target/tools/kubectl/usr/bin/kubectl wait --for=condition=Ready node/server-1 node/agent-1
