# What people run: up, down, check, test, bench, docs, release. Everything else is cargo.
CARGO ?= cargo
TARGET := $(shell rustc -vV | sed -n 's/^host: //p')
BIN := $(or $(CARGO_TARGET_DIR),target)/$(TARGET)/release/isopod
DIST := $(subst /release/isopod,/dist/isopod,$(BIN))
# The architectures of a release, where its files go, and the binary for an architecture.
ARCHITECTURES ?= amd64 arm64
RELEASE_DIR ?= $(or $(CARGO_TARGET_DIR),target)/release-files
dist_of = $(or $(CARGO_TARGET_DIR),target)/$(subst amd64,x86_64,$(subst arm64,aarch64,$1))-unknown-linux-gnu/dist/isopod
export PATH := $(CURDIR)/target/tools/kubectl/usr/bin:$(PATH)
# Crates whose unit tests mount, change owners, or use nftables and other system packages.
NEED_ROOT := kubelet runtime dir-tree trusted-file proxy network netfilter netpolicy l4-forwarder dns local-network local-snapshot
# End-to-end tests mostly wait, so more of them run at once than there are cores.
E2E_THREADS ?= $(shell echo $$(($$(nproc) + 2)))
RELEASE_BUILD = $(CARGO) build --release --package isopod
E2E = env ISOPOD=$(or $(ISOPOD),$(abspath $(BIN))) $(CARGO) test --workspace --test e2e -- --test-threads=$(E2E_THREADS)

.PHONY: all build deb pgo-profile release sign up down purge check test test-compat test-vm bench audit lint lint-scripts docs deps clean

all: build

deps:
	@scripts/install-deps build

build: deps
	$(RELEASE_BUILD)

up: build
	$(BIN) check
	$(BIN) up
	$(BIN) demo
	@echo
	@echo "Try next:"
	@echo "  export KUBECONFIG=/var/lib/isopod/admin.kubeconfig"
	@echo "  kubectl get nodes,pods,services -A"
	@echo "  $(BIN) status"
	@echo "  make down"

down:
	$(BIN) down

purge:
	$(BIN) down --purge

# The edit loop: no root, no installs, incremental.
check:
	@scripts/stage "format and clippy" $(MAKE) --no-print-directory lint
	@scripts/stage "unit tests" $(CARGO) test --quiet --workspace $(NEED_ROOT:%=--exclude isopod-%) --lib --test tidy \
		-- --skip=compat::

# `--all-targets` leaves out the tests that are run by name.
lint:
	@$(CARGO) fmt --all --check
	@$(CARGO) clippy --workspace --all-targets -- -D warnings
	@$(CARGO) clippy --workspace --test '*' -- -D warnings

# actionlint also runs shellcheck on the steps of the workflows.
lint-scripts: export PATH := $(PATH):$(CURDIR)/target/tools/actionlint/bin
lint-scripts:
	@scripts/install-deps lint
	@shellcheck --severity=warning --external-sources install.sh $$(grep -l '^#!/bin/sh' scripts/* packaging/*) packaging/*.sh
	@actionlint .github/workflows/*.yml

# The manual as a site in target/docs/site, with its links checked.
docs: export PATH := $(PATH):$(CURDIR)/target/tools/mdbook/bin
docs:
	@scripts/install-deps docs
	@scripts/docs

# A clean build is faster without incremental compilation.
test test-compat: export CARGO_INCREMENTAL ?= 0

# Needs root, Debian and the Rust toolchain; installs the rest.
test:
	@scripts/stage install scripts/install-deps test
	@scripts/stage "format and clippy" $(MAKE) --no-print-directory lint
	@scripts/stage licences $(CARGO) deny --log-level error check licenses bans sources
	@scripts/stage "test build" $(CARGO) test --workspace --no-run
	@scripts/stage "tests and release build" scripts/meanwhile '$(RELEASE_BUILD)' \
		scripts/stage "unit and integration tests" $(CARGO) test --workspace --no-fail-fast -- --skip=compat::
	@$(RELEASE_BUILD)
	@scripts/stage "end-to-end tests" $(E2E) --skip=compat::

# Tests with other projects' files and programs; scripts/install-deps says what is missing.
test-compat: build
	@scripts/stage "compat install" scripts/install-deps compat
	@scripts/stage "scripts and workflows" $(MAKE) --no-print-directory lint-scripts
	@scripts/stage "docs site" $(MAKE) --no-print-directory docs
	@scripts/stage "compat tests" $(CARGO) test --workspace --lib --test api -- compat::
	@scripts/stage "compat end-to-end tests" $(E2E) compat::
	@scripts/stage "etcd takeover" $(CARGO) test --workspace --test takeover
	@scripts/stage "differential test" env ISOPOD=$(or $(ISOPOD),$(abspath $(BIN))) $(CARGO) test --workspace --test differential
	@scripts/stage "fault test" env ISOPOD=$(or $(ISOPOD),$(abspath $(BIN))) $(CARGO) test --workspace --test faults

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
test-vm:
	@scripts/install-deps test
	@scripts/install-deps vm
	scripts/cross-arm64 $(RELEASE_BUILD) --target aarch64-unknown-linux-gnu
	$(CARGO) test --release --package isopod --package isopod-network --package isopod-proxy --package isopod-dir-tree --test vm --test selinux --test wireguard --test sctp --test quota --test extension

# Needs to reach the RustSec database.
audit:
	$(CARGO) deny check advisories

# BENCH selects benchmarks, and BUILD describes another binary in ISOPOD; see docs/performance.md.
bench: $(if $(ISOPOD),deps,build)
	@[ -z "$(ISOPOD)" ] || [ -n "$$BUILD" ] || { echo "set BUILD to say how ISOPOD was built, e.g. BUILD='with PGO'" >&2; exit 1; }
	@scripts/install-deps test
	$(if $(if $(BENCH),$(filter peer% scale% envtest%,$(BENCH)),all),@scripts/install-peer)
	CARGO='$(CARGO)' scripts/bench $(or $(ISOPOD),$(BIN)) $(BENCH)

clean:
	$(CARGO) clean
