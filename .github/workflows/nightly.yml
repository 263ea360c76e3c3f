# The tests that take too long for every change; see "Continuous integration" in crates/TESTING.md.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.suites }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {suites: slice-1 slice-2 slice-3 slice-4 slice-5 slice-6, cache: test}
          - {suites: e2e-release faults soak, cache: release}
          - {suites: simulation cluster-simulation, cache: simulation}
          - {suites: vm, cache: vm}
          - {suites: vm-kernel-features vm-selinux vm-container-view vm-scale-to-zero extension, cache: release}
          - {suites: host-alpine host-debian-11 host-debian-12 host-fedora, cache: release}
          - {suites: host-rhel host-ubuntu-desktop host-ubuntu-server, cache: release}
          - {suites: host-raspberry-pi, cache: vm}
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
      - if: matrix.cache == 'test'
        run: scripts/fetch-shared
      - if: matrix.cache == 'vm'
        run: rustup target add aarch64-unknown-linux-gnu
      - run: make test-all SUITES="${{ matrix.suites }}"

  binary:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: release
      - run: make build
      - uses: actions/upload-artifact@330a01c490aca151604b8cf639adc76d48f6c5d4 # v5.0.0
        with:
          name: isopod
          path: target/x86_64-unknown-linux-gnu/release/isopod

  # The scenario of the suites `host-*`, on the distributions that its profiles imitate.
  distribution:
    name: ${{ matrix.name }}
    needs: binary
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: Ubuntu 24.04
            profile: ubuntu-server
            url: https://cloud-images.ubuntu.com/noble/current/noble-server-cloudimg-amd64.img
            packages: podman,ufw
            setup: ufw allow OpenSSH && sed -i s/^ENABLED=no/ENABLED=yes/ /etc/ufw/ufw.conf
          - name: Fedora 43
            profile: fedora
            url: https://download.fedoraproject.org/pub/fedora/linux/releases/43/Cloud/x86_64/images/Fedora-Cloud-Base-Generic-43-1.6.x86_64.qcow2
            packages: podman,firewalld,openssl
            setup: systemctl enable firewalld
          - name: AlmaLinux 9
            profile: rhel
            url: https://repo.almalinux.org/almalinux/9/cloud/x86_64/images/AlmaLinux-9-GenericCloud-latest.x86_64.qcow2
            packages: podman,firewalld,tar
            setup: systemctl enable firewalld
          - name: Debian 12
            profile: debian-12
            url: https://cloud.debian.org/images/cloud/bookworm/latest/debian-12-genericcloud-amd64.qcow2
            packages: podman,nftables
            setup: "true"
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: debian:bookworm
      options: --privileged --init
    env:
      URL: ${{ matrix.url }}
      PACKAGES: ${{ matrix.packages }}
      SETUP: ${{ matrix.setup }}
      VM_ACCELERATOR: kvm
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl libguestfs-tools linux-image-amd64
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@018cc2cf5baa6db3ef3c5f8a56943fffe632ef53 # v6.0.0
        with:
          name: isopod
      - name: Prepare the image as scripts/hosts/image does
        run: |
          scripts/install-deps hosts
          mkdir -p target/vm/hosts
          ssh-keygen -q -t ed25519 -N '' -f target/vm/hosts/key
          curl --fail --silent --show-error --location --retry 3 --output disk.qcow2 "$URL"
          qemu-img resize disk.qcow2 16G
          virt-customize --add disk.qcow2 --install "$PACKAGES" --run-command "$SETUP" \
            --run-command 'useradd --create-home ann && rm -f /etc/hostname' --ssh-inject ann:file:target/vm/hosts/key.pub \
            --write '/etc/sudoers.d/ann:ann ALL=(ALL) NOPASSWD: ALL' \
            --write '/etc/cloud/cloud.cfg.d/99-test.cfg:{datasource_list: [None], preserve_hostname: true}' --selinux-relabel
      - run: chmod +x isopod && scripts/hosts/test isopod ${{ matrix.profile }} disk.qcow2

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
    name: conformance ${{ matrix.version }}
    strategy:
      fail-fast: false
      matrix:
        # The default release, and the newest one.
        version: [v1.36.2, v1.37.0]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    env:
      KUBERNETES_VERSION: ${{ matrix.version }}
      # For PRODUCT.yaml; see scripts/conformance-submission.
      VENDOR: ${{ vars.CONFORMANCE_VENDOR || github.repository_owner }}
      REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
      CONTACT_EMAIL: ${{ vars.CONFORMANCE_CONTACT_EMAIL }}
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
          name: conformance-${{ matrix.version }}
          path: /var/tmp/suite/submission
