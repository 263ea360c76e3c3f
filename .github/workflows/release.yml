# Tests, builds, signs and publishes a tag; see "Making a release" in packaging/README.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  # Once, since no two runs of the benchmarks give the same counts.
  profile:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The benchmarks run containers, as the tests do.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: rustup component add llvm-tools && apt-get update
      - run: make pgo-profile
      - uses: actions/upload-artifact@330a01c490aca151604b8cf639adc76d48f6c5d4 # v5.0.0
        with:
          name: profile
          path: target/isopod-pgo-amd64.tar.gz
          if-no-files-found: error
          compression-level: 0

  # Twice, on two machines and in different directories. The files must be identical.
  build:
    needs: profile
    strategy:
      matrix:
        directory: [first, second]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.95.0-bookworm
    defaults:
      run:
        working-directory: ${{ matrix.directory }}
    env:
      CARGO_HOME: /tmp/cargo-${{ matrix.directory }}
      RELEASE_SIGNER: ${{ github.server_url }}/${{ github.repository }}
      RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          path: ${{ matrix.directory }}
          persist-credentials: false
      - name: Check that the tag is the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the toolchain
        run: |
          CARGO_HOME=/usr/local/cargo rustup target add aarch64-unknown-linux-gnu
          # A mirror offers the source of the current C libraries only.
          apt-get update
          apt-get upgrade --yes
      - uses: actions/download-artifact@018cc2cf5baa6db3ef3c5f8a56943fffe632ef53 # v6.0.0
        with:
          name: profile
          path: profile
      - run: make release PGO_PROFILE=../profile/isopod-pgo-amd64.tar.gz
      - run: scripts/library-sources target/release-files
      - uses: actions/upload-artifact@330a01c490aca151604b8cf639adc76d48f6c5d4 # v5.0.0
        with:
          name: ${{ matrix.directory }}
          path: ${{ matrix.directory }}/target/release-files
          if-no-files-found: error
          compression-level: 0

  # The only job that can sign and write. It compiles nothing, so no dependency's code runs in it.
  publish:
    needs: [ci, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      id-token: write
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@018cc2cf5baa6db3ef3c5f8a56943fffe632ef53 # v6.0.0
        with:
          path: target
      - name: Check that both builds are identical
        run: diff --recursive --brief target/first target/second
      - uses: sigstore/cosign-installer@faadad0cce49287aee09b3a48701e75088a2c6ad # v4.0.0
      - run: make sign RELEASE_DIR=target/first
      - name: Push and sign the image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          # skopeo and cosign both read Docker's credentials.
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          push() {
            skopeo copy --all --preserve-digests --digestfile target/digest \
              oci-archive:target/first/isopod-image.tar "docker://$image:$1"
          }
          push "$GITHUB_REF_NAME"
          cosign sign --yes "$image@$(cat target/digest)"
          [[ $GITHUB_REF_NAME == *-* ]] || push latest
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes \
            --prerelease=${{ contains(github.ref_name, '-') }} target/first/*
