# What people run: up, down, check, test, test-all, bench, docs, release. crates/TESTING.md has the others.
CARGO ?= cargo
TARGET := $(shell rustc -vV | sed -n 's/^host: //p')
BIN := $(or $(CARGO_TARGET_DIR),target)/$(TARGET)/release/isopod
DIST := $(subst /release/isopod,/dist/isopod,$(BIN))
# The architectures of a release, where its files go, and the binary for an architecture.
ARCHITECTURES ?= amd64 arm64
RELEASE_DIR ?= $(or $(CARGO_TARGET_DIR),target)/release-files
dist_of = $(or $(CARGO_TARGET_DIR),target)/$(subst amd64,x86_64,$(subst arm64,aarch64,$1))-unknown-linux-gnu/dist/isopod
export CARGO
export PATH := $(CURDIR)/target/tools/kubectl/usr/bin:$(PATH):$(CURDIR)/target/tools/deny/bin
# .cargo/config.toml names Debian's directory for libseccomp's archive.
LIBSECCOMP = $(if $(shell ls /usr/lib64/libseccomp.a 2> /dev/null),env LIBSECCOMP_LIB_PATH=/usr/lib64 )
SUDO := $(if $(filter 0,$(shell id -u)),,sudo )
RELEASE_BUILD = $(LIBSECCOMP)$(CARGO) build --release --package isopod
WITH_CLIPPY = env RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/scripts/clippy"

.PHONY: all build build-arm64 deb pgo-profile release sign up down purge check test test-all bench audit lint docs deps clean

all: build

deps:
	@scripts/install-deps build

build: deps
	$(RELEASE_BUILD)

build-arm64: deps
	scripts/cross-arm64 $(CARGO) build --release --package isopod --target aarch64-unknown-linux-gnu

up: build
	@ISOPOD_BINARY="$(abspath $(BIN))" scripts/install-deps kubectl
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

# The edit loop: no root, no installs, incremental. ALL=1 checks the unchanged crates too.
check: export PATH := $(CURDIR)/target/tools/nft/bin:$(PATH)
check:
	@$(WITH_CLIPPY) scripts/check $(if $(ALL),--all)

# This also builds all tests. `--all-targets` leaves out those that are run by name.
lint:
	@$(CARGO) fmt --all --check
	@$(WITH_CLIPPY) scripts/lint-build build --workspace --all-targets
	@$(WITH_CLIPPY) scripts/lint-build build --workspace --test '*'

# The manual as a site in target/docs/site, with its links checked.
docs: export PATH := $(PATH):$(CURDIR)/target/tools/mdbook/bin
docs:
	@scripts/install-deps docs
	@scripts/docs

# Needs root, Debian and the Rust toolchain; installs the rest. TEST selects the tests whose names contain it.
test:
	@scripts/test $(if $(TEST),matching,licences lint crates e2e)

# Everything, or the suites in SUITES; `scripts/test --list` prints their names.
test-all:
	@scripts/test $(or $(SUITES),--all)

deb:
	@scripts/install-deps deb
	@scripts/build-dist $$(dpkg --print-architecture)
	@scripts/deb $(DIST) $(or $(CARGO_TARGET_DIR),target)/debian

pgo-profile:
	@scripts/install-deps pgo
	@scripts/pgo-profile $(or $(CARGO_TARGET_DIR),target)/isopod-pgo-amd64.tar.gz

# RELEASE_URL is the address at which the files will be published, and PGO_PROFILE the result of `make pgo-profile`; see
# packaging/README.md.
release:
	@scripts/install-deps release
	@for arch in $(ARCHITECTURES); do scripts/stage "build for $$arch" scripts/build-dist $$arch || exit; done
	@scripts/stage packaging scripts/package $(RELEASE_DIR) $(foreach arch,$(ARCHITECTURES),$(arch)=$(call dist_of,$(arch)))

# The checksums cover every other file. Without COSIGN_FLAGS, cosign signs with the caller's OIDC identity.
sign:
	cd $(RELEASE_DIR) && sha256sum --check --quiet SHA256SUMS
	cosign sign-blob --yes $(COSIGN_FLAGS) --bundle $(RELEASE_DIR)/SHA256SUMS.sigstore.json $(RELEASE_DIR)/SHA256SUMS

# Needs to reach the RustSec database.
audit:
	@scripts/install-deps deny
	$(CARGO) deny check advisories

# BENCH selects benchmarks; see crates/isopod/benches/README.md.
bench: $(if $(ISOPOD),deps,build)
	@[ -z "$(ISOPOD)" ] || [ -n "$$BUILD" ] || { echo "set BUILD to make or published, to say how ISOPOD was built" >&2; exit 1; }
	@scripts/install-deps test
	$(if $(if $(BENCH),$(filter peer% scale% envtest%,$(BENCH)),all),@scripts/install-peer)
	$(if $(if $(BENCH),$(filter system:dns,$(BENCH)),all),@scripts/install-deps dns)
	$(if $(filter backup backup:restic,$(BENCH)),@scripts/install-deps restic)
	scripts/bench $(or $(ISOPOD),$(BIN)) $(BENCH)

clean:
	$(CARGO) clean
