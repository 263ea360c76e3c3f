# What the jobs of ci.yml and nightly.yml share. It runs as root in the Rust toolchain's Debian image.
name: Set up
description: Install what the Makefile needs to install the rest, and restore the cache

inputs:
  cache:
    description: Name of the cache of compiled dependencies; without one, nothing is cached
    default: ""

runs:
  using: composite
  steps:
    - name: Install build dependencies
      shell: bash
      run: |
        # The checkout belongs to the runner's user.
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add rustfmt clippy
        apt-get update -qq
        scripts/install-deps build
    - name: Install micromamba
      shell: bash
      run: |
        case $(uname -m) in
          x86_64) platform=linux-64 sha256=9496f94a8b78c536573c93d946ec9bba74bd9ff79ee55aaa4b546e30db8f511b ;;
          aarch64) platform=linux-aarch64 sha256=0289350c2c89f7410554041e25b444cce30df326b227e70ead3e4a1e0b316286 ;;
        esac
        curl --fail --silent --show-error --location --retry 3 --output /tmp/micromamba \
          "https://github.com/mamba-org/micromamba-releases/releases/download/2.3.3-0/micromamba-$platform"
        echo "$sha256  /tmp/micromamba" | sha256sum --check --quiet
        install /tmp/micromamba /usr/local/bin
    - if: inputs.cache != ''
      uses: Swatinem/rust-cache@779680da715d629ac1d338a641029a2f4372abb5 # v2.8.2
      with:
        shared-key: ${{ inputs.cache }}
        # Pull requests and tags only read it, so that they do not evict the entries of the main branch.
        save-if: ${{ github.ref == 'refs/heads/main' }}
