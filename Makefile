# What people run: up, down, check, test, bench, docs, release. CONTRIBUTING.md describes the others.
CARGO ?= cargo
TARGET := $(shell rustc -vV | sed -n 's/^host: //p')
BIN := $(or $(CARGO_TARGET_DIR),target)/$(TARGET)/release/isopod
ARM64_BIN := $(subst $(TARGET),aarch64-unknown-linux-gnu,$(BIN))
DIST := $(subst /release/isopod,/dist/isopod,$(BIN))
# The architectures of a release, where its files go, and the binary for an architecture.
ARCHITECTURES ?= amd64 arm64
RELEASE_DIR ?= $(or $(CARGO_TARGET_DIR),target)/release-files
dist_of = $(or $(CARGO_TARGET_DIR),target)/$(subst amd64,x86_64,$(subst arm64,aarch64,$1))-unknown-linux-gnu/dist/isopod
export CARGO
export PATH := $(CURDIR)/target/tools/kubectl/usr/bin:$(PATH):$(CURDIR)/target/tools/nextest/bin:$(CURDIR)/target/tools/deny/bin
# Many tests wait for processes, so more of them run at once than there are cores.
TEST_THREADS ?= $(or $(E2E_THREADS),$(shell echo $$(($$(nproc) + 2))))
# .cargo/config.toml names Debian's directory for libseccomp's archive.
LIBSECCOMP = $(if $(shell ls /usr/lib64/libseccomp.a 2> /dev/null),env LIBSECCOMP_LIB_PATH=/usr/lib64 )
SUDO := $(if $(filter 0,$(shell id -u)),,sudo )
RELEASE_BUILD = $(LIBSECCOMP)$(CARGO) build --release --package isopod
# Clippy compiles the workspace's crates for the tests, so that linting needs no compilation of its own.
WITH_CLIPPY = env RUSTC_WORKSPACE_WRAPPER=clippy-driver
NEXTEST = $(WITH_CLIPPY) $(CARGO) nextest run --workspace --test-threads=$(TEST_THREADS)
TEST_BINARY = $(WITH_CLIPPY) $(CARGO) test --workspace --test
COMPAT = test(/(^|::)compat::/)
# TEST selects the tests whose names contain it.
SELECTED = not $(COMPAT)$(if $(TEST), and test($(TEST)))
ON_RELEASE = env ISOPOD=$(or $(ISOPOD),$(abspath $(BIN)))

.PHONY: all build build-arm64 deb pgo-profile release sign up down purge check check-all test test-crates test-e2e test-compat test-nightly \
	test-slow test-release test-simulation test-cluster-simulation test-faults test-soak test-vm test-vm-container-view test-vm-scale-to-zero test-vm-hosts test-deps bench audit licences lint lint-scripts docs deps clean

all: build

deps:
	@scripts/install-deps build

build: deps
	$(RELEASE_BUILD)

build-arm64: deps
	scripts/cross-arm64 $(CARGO) build --release --package isopod --target aarch64-unknown-linux-gnu

up: build
	@ISOPOD_BINARY=$(abspath $(BIN)) scripts/install-deps kubectl
	$(SUDO)$(BIN) check
	$(SUDO)$(BIN) up
	$(SUDO)$(BIN) demo
	@echo
	@echo "Try next:"
	@echo "  kubectl --context isopod get nodes,pods,services -A"
	@echo "  $(SUDO)$(BIN) status"
	@echo "  make down"

down:
	$(SUDO)$(BIN) down

purge:
	$(SUDO)$(BIN) down --purge

# The edit loop: no root, no installs, incremental.
check:
	@$(WITH_CLIPPY) scripts/check

check-all:
	@$(WITH_CLIPPY) scripts/check --all

# This also builds all tests. `--all-targets` leaves out those that are run by name.
lint:
	@$(CARGO) fmt --all --check
	@$(WITH_CLIPPY) scripts/lint-build build --workspace --all-targets
	@$(WITH_CLIPPY) scripts/lint-build build --workspace --test '*'

licences:
	@scripts/install-deps deny
	@$(CARGO) deny --log-level error check licenses bans sources

# actionlint also runs shellcheck on the steps of the workflows.
lint-scripts: export PATH := $(PATH):$(CURDIR)/target/tools/actionlint/bin
lint-scripts:
	@scripts/install-deps lint
	@shellcheck --severity=warning --external-sources install.sh $$(grep -l '^#!/bin/sh' $$(find scripts packaging crates/isopod/link -type f)) packaging/*.sh
	@actionlint .github/workflows/*.yml

# The manual as a site in target/docs/site, with its links checked.
docs: export PATH := $(PATH):$(CURDIR)/target/tools/mdbook/bin
docs:
	@scripts/install-deps docs
	@scripts/docs

# A clean build is faster without incremental compilation.
test test-compat test-nightly: export CARGO_INCREMENTAL ?= 0
# .config/nextest.toml lists the slow tests that this profile leaves out.
test test-compat test-slow: export NEXTEST_PROFILE = quick

# Needs root, Debian and the Rust toolchain; installs the rest.
test:
	@scripts/stage install scripts/install-deps test
	@scripts/stage licences $(MAKE) --no-print-directory licences
	@scripts/stage "build and lint" $(MAKE) --no-print-directory lint
	@scripts/stage "unit and integration tests" $(MAKE) --no-print-directory test-crates
	@scripts/stage "end-to-end tests" $(MAKE) --no-print-directory test-e2e

test-deps:
	@scripts/install-deps test

# The end-to-end tests use the machine's own nft.
check check-all test-crates: export PATH := $(CURDIR)/target/tools/nft/bin:$(PATH)
test-crates: test-deps
	@$(NEXTEST) -E '$(SELECTED)'
	$(if $(TEST),,@$(WITH_CLIPPY) $(CARGO) test --quiet --workspace --doc)

# On the debug binary, or on ISOPOD. Cargo builds only the programs of the package that has the tests.
test-e2e: test-deps
	@$(WITH_CLIPPY) $(CARGO) build --workspace --bin isopod-test-operator --test e2e
	@$(NEXTEST) --test e2e -E '$(SELECTED)'

# Tests with other projects' files and programs; scripts/install-deps says what is missing.
test-compat:
	@scripts/stage "compat install" scripts/install-deps compat
	@scripts/stage "scripts and workflows" $(MAKE) --no-print-directory lint-scripts
	@scripts/stage "docs site" $(MAKE) --no-print-directory docs
	@scripts/stage "compat tests" $(NEXTEST) -E '$(COMPAT)'
	@scripts/stage "compat end-to-end tests" $(NEXTEST) --test e2e -E '$(COMPAT)'
	@scripts/stage "etcd takeover" $(TEST_BINARY) takeover
	@scripts/stage "differential test" $(TEST_BINARY) differential -- --scenarios 12

# What takes too long for every change, or needs an optimized build.
test-nightly:
	@$(MAKE) --no-print-directory --keep-going test-slow test-release test-simulation test-cluster-simulation test-faults test-soak

test-slow:
	@scripts/stage "compat install" scripts/install-deps compat
	@$(WITH_CLIPPY) $(CARGO) build --workspace --bin isopod-test-operator --test e2e
	@scripts/stage "slow end-to-end tests" $(NEXTEST) --test e2e --ignore-default-filter -E 'not default()'
	@scripts/stage "differential test" $(TEST_BINARY) differential -- --seed 12 --scenarios 12

test-release: build
	@scripts/stage "end-to-end tests on the release binary" $(ON_RELEASE) $(MAKE) --no-print-directory test-e2e

SEEDS ?= 10000
test-simulation: deps
	@scripts/stage simulation $(CARGO) run --release --package isopod-sim -- --seeds $(SEEDS)

# Each day has its own million seeds.
SIMULATE ?= 1h
FROM ?= $(shell date -u +%Y%m%d)000000
test-cluster-simulation: deps
	@scripts/stage "cluster simulation" $(CARGO) run --release --package isopod-cluster-sim -- \
		search --from $(FROM) --for $(SIMULATE) --keep-going --out $(or $(CARGO_TARGET_DIR),target)/cluster-simulation

test-faults: build test-deps
	@scripts/stage "fault test" $(ON_RELEASE) $(TEST_BINARY) faults

SOAK ?= 40m
test-soak: build test-deps
	@scripts/stage "soak test" $(ON_RELEASE) $(TEST_BINARY) soak -- --duration $(SOAK)

deb:
	@scripts/install-deps deb
	@scripts/build-dist $$(dpkg --print-architecture)
	@scripts/deb $(DIST) $(or $(CARGO_TARGET_DIR),target)/debian

pgo-profile:
	@scripts/install-deps pgo
	@scripts/pgo-profile $(or $(CARGO_TARGET_DIR),target)/isopod-pgo-amd64.tar.gz

# RELEASE_URL is the address at which the files will be published, and PGO_PROFILE the result of `make pgo-profile`; see
# CONTRIBUTING.md.
release:
	@scripts/install-deps release
	@for arch in $(ARCHITECTURES); do scripts/stage "build for $$arch" scripts/build-dist $$arch || exit; done
	@scripts/stage packaging scripts/package $(RELEASE_DIR) $(foreach arch,$(ARCHITECTURES),$(arch)=$(call dist_of,$(arch)))

# The checksums cover every other file. Without COSIGN_FLAGS, cosign signs with the caller's OIDC identity.
sign:
	cd $(RELEASE_DIR) && sha256sum --check --quiet SHA256SUMS
	cosign sign-blob --yes $(COSIGN_FLAGS) --bundle $(RELEASE_DIR)/SHA256SUMS.sigstore.json $(RELEASE_DIR)/SHA256SUMS

# Nodes on cgroup v2, on arm64, with SELinux and with NFS, and the Debian package under systemd, in virtual machines; and an
# extension API server that is compiled first.
test-vm: test-vm-container-view test-vm-scale-to-zero test-vm-hosts build-arm64
	$(CARGO) test --release --package isopod --package isopod-network --package isopod-proxy --package isopod-dir-tree --test vm --test selinux --test wireguard --test sctp --test quota --test extension

# The comparison with containerd of `make test-compat`, and the freezing of pods for a backup, on cgroup v2.
test-vm-container-view: build test-deps
	@scripts/install-deps vm
	@scripts/install-peer
	$(ON_RELEASE) $(TEST_BINARY) e2e --config 'target.$(TARGET).runner="$(CURDIR)/scripts/vm-e2e"' -- compat::container_view:: local_volumes::freezing::

# Holding connections with the kernel's `nft_queue`, which a machine may lack.
test-vm-scale-to-zero: build test-deps
	@scripts/install-deps vm
	@scripts/install-peer
	VM_PACKAGES=curl $(ON_RELEASE) $(TEST_BINARY) e2e --config 'target.$(TARGET).runner="$(CURDIR)/scripts/vm-e2e"' -- scale_to_zero::first_request scale_to_zero::ipv6

# The life of an installation on imitations of other systems, one at a time; see docs/requirements.md.
# ISOPOD is for one architecture, so with it the arm64 profile runs only if HOSTS names it.
HOSTS ?= $(filter-out $(if $(ISOPOD),raspberry-pi),$(notdir $(wildcard scripts/hosts/profiles/*)))
ARM64_HOSTS = $(filter raspberry-pi,$(HOSTS))
test-vm-hosts: $(if $(ISOPOD),,$(if $(filter-out $(ARM64_HOSTS),$(HOSTS)),build) $(if $(ARM64_HOSTS),build-arm64))
	@scripts/install-deps hosts
	@failed=; for host in $(HOSTS); do \
		[ $$host = "$(ARM64_HOSTS)" ] && binary=$(or $(ISOPOD),$(ARM64_BIN)) || binary=$(or $(ISOPOD),$(BIN)); \
		scripts/stage "host $$host" scripts/hosts/test $$binary $$host || failed="$$failed $$host"; \
	done; [ -z "$$failed" ] || { echo "failed:$$failed" >&2; exit 1; }

# Needs to reach the RustSec database.
audit:
	@scripts/install-deps deny
	$(CARGO) deny check advisories

# BENCH selects benchmarks, and `ISOPOD=PATH BUILD=published` measures the binary of a release; see docs/performance.md.
bench: $(if $(ISOPOD),deps,build)
	@[ -z "$(ISOPOD)" ] || [ -n "$$BUILD" ] || { echo "set BUILD to make or published, to say how ISOPOD was built" >&2; exit 1; }
	@scripts/install-deps test
	$(if $(if $(BENCH),$(filter peer% scale% envtest%,$(BENCH)),all),@scripts/install-peer)
	$(if $(if $(BENCH),$(filter system:dns,$(BENCH)),all),@scripts/install-deps dns)
	$(if $(filter backup backup:restic,$(BENCH)),@scripts/install-deps restic)
	scripts/bench $(or $(ISOPOD),$(BIN)) $(BENCH)

clean:
	$(CARGO) clean
