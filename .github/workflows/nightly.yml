# The tests that take too long for every change; see "Continuous integration" in CONTRIBUTING.md.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: test-compat, cache: test}
          - {target: test-release, cache: release}
          - {target: test-simulation, cache: release}
          - {target: test-faults, cache: release}
          - {target: test-vm, cache: vm}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # As for the tests in ci.yml.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.cache }}
      - if: matrix.target == 'test-compat'
        run: scripts/fetch-shared
      - if: matrix.target == 'test-vm'
        run: rustup target add aarch64-unknown-linux-gnu
      - run: make ${{ matrix.target }}

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Each night continues with the corpus of the last one that passed.
      - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        with:
          path: fuzz/corpus
          key: fuzz-corpus-${{ github.run_id }}
          restore-keys: fuzz-corpus-
      - run: scripts/fuzz-all 120
      - if: failure()
        uses: actions/upload-artifact@330a01c490aca151604b8cf639adc76d48f6c5d4 # v5.0.0
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts

  conformance:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    env:
      KUBERNETES_VERSION: v1.36.2
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: release
      - name: Download upstream's end-to-end suite and kubectl
        run: |
          mkdir /var/tmp/suite
          cd /var/tmp/suite
          for part in test client; do
            archive=kubernetes-$part-linux-amd64.tar.gz
            url=https://dl.k8s.io/$KUBERNETES_VERSION/$archive
            curl --fail --silent --show-error --location --retry 3 --remote-name-all "$url" "$url.sha512"
            echo "$(cat "$archive.sha512")  $archive" | sha512sum --check --quiet
            tar --extract --file "$archive" --strip-components=3
            rm "$archive"
          done
      - run: make build
      - run: scripts/conformance target/x86_64-unknown-linux-gnu/release/isopod /var/tmp/suite
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@330a01c490aca151604b8cf639adc76d48f6c5d4 # v5.0.0
        with:
          name: conformance-report
          path: /var/tmp/suite/report
