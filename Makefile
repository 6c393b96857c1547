# Axon's commands; `make` lists them. They need Rust, Node, a C compiler and make.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile)

# Cargo chooses its own number of jobs.
unexport MAKEFLAGS MFLAGS

BUILD  ?= debug
DATA   ?= ./axon-data
NODES  ?= 3
SEEDS  ?= 200
ROUNDS ?= 200

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))

export CHROMIUM ?= $(or $(shell command -v chromium),/usr/bin/chromium)
# Debug builds read the pages from here, instead of building them (axon-dashboard/build.rs).
export DASHBOARD_PAGES := $(CURDIR)/ui-svelte/build
export AXON_LAUNCHER_BIN ?= $(TARGET)/debug/axon-launcher

# The other randomized tests read AXON_TEST_SEED themselves.
ifdef AXON_TEST_SEED
export PROPTEST_RNG_SEED := $(AXON_TEST_SEED)
endif

# Many tests mostly wait.
CORES := $(shell getconf _NPROCESSORS_ONLN)
export RUST_TEST_THREADS ?= $(shell echo $$(( $(CORES) + 6 )))

NPM       := npm --prefix ui-svelte run
PROGRAMS  := -p axon-server -p axon-launcher -p axon-cli
CLIENT    := -p axon-core --no-default-features --features client
# Debug builds leave out jemalloc, which takes a minute to compile. The crates enable each other's remaining features.
DEBUG     := --no-default-features
# Cargo enables the features of all these packages, so `release` and `release-harness` share one build. Those of the harness only
# add code that the programs don't call.
OPTIMIZED := --release $(PROGRAMS) -p axon-benches -p axon-tests --features axon-tests/faults
STABLE    := archive,client,discovery,tcp,testing
SIM       := cargo test --profile sim -p axon-core --test sim -- --nocapture --test-threads 1
SUBMAKE    = $(MAKE) --no-print-directory $(MFLAGS)

# These tests check their latencies only when they run alone.
LATENCY_TESTS := restart_under_load decommissioned_under_load without_quorum_fails_until \
	a_stopping_leader_transfers waits_for_no_other_lock do_not_block_their_client leaves_a_silent_node

# `torture` runs these, so `large-tests` leaves them out.
TORTURE_TESTS := log::corruption:: log::power_cuts:: state::

# All simulations take too long for one part. `sim-workloads` runs these, and `sim-scenarios` the others.
SIM_WORKLOADS := despite_faults bank_transfers

# The targets that `test-deep` and the scheduled workflow run. Keep each under 40 minutes on two cores, excluding its build.
DEEP_PARTS := large-tests test-e2e slow-tests torture browser-tests browser-deep downstream installation embedded semver fuzz clients \
	sim-workloads sim-scenarios mutants faults-safety faults-operations faults-load steady upgrade-test s3 \
	etcd-diff etcd-suite etcd-common etcd-migrate kubernetes-storage kubernetes

# For what cannot run on this machine. That is an error where CI is set.
SKIP := { echo 'Tests that need root or a missing program are skipped.' >&2; [ -z "$${CI-}" ]; }

help:
	@awk -F ':.*## ' '/^## / { print "\n" substr($$0, 4) } /^[a-z]/ && NF == 2 { printf "  make %-18s %s\n", $$1, $$2 }' Makefile


## Everyday tasks

run: tools ## Start three nodes and the dashboard (BUILD=release NODES=5 DATA=./axon-data)
	$(if $(filter debug release,$(BUILD)),,$(error BUILD must be debug or release))
	@node scripts/check-ports.mjs --data-dir $(DATA) --nodes $(NODES) $(ARGS)
	+@$(SUBMAKE) -j2 $(BUILD) $(if $(filter debug,$(BUILD)),ui)
	$(TARGET)/$(BUILD)/axon-launcher --data-dir $(DATA) --nodes $(NODES) $(ARGS)

check: test-programs ## Check formatting and module layering, and run the tests whose names contain TEST (TEST=leases::)
	cargo fmt --all --check
	cargo test $(DEBUG) --quiet --test tidy
	$(if $(TEST),scripts/test.sh --tests -- $(TEST))

test: tools ## Run the quick tests, which need no external tools
	+@$(SUBMAKE) -j2 ui test-programs
	+@$(SUBMAKE) -j3 --keep-going integration-tests other-tests ui-tests 2>&1 | scripts/test-summary.sh

lint: tools ui ## Check formatting, run the linters and check the API documentation; installs linters with micromamba
	@{ cargo fmt --version && cargo clippy --version; } &>/dev/null || rustup component add rustfmt clippy
	+@$(SUBMAKE) -j2 rust-lints ui-lints script-lints

test-e2e: test-programs examples ui browser etcd-clients ## Run the examples, the expensive tests, and those that need a browser, etcd or root
	scripts/run-examples.sh $(TARGET)
	scripts/test.sh --doc
	scripts/test-ignored.sh expensive
	AXON_TEST_ALONE=1 scripts/test.sh --test integration -- --include-ignored --test-threads 1 $(LATENCY_TESTS)
	scripts/test.sh --workspace --features axon-tests/faults --test feature_flags --test rolling_upgrade --test shop --bin faults --bin load
	if [ -e $(TARGET)/etcd-clients/ready ]; then scripts/test-ignored.sh 'needs etcd'; fi
	if unshare --mount true 2>/dev/null || unshare --mount -r true; then scripts/test-ignored.sh 'needs mounts'; else $(SKIP); fi
	if [ $$EUID = 0 ]; then scripts/test-ignored.sh 'needs root'; else $(SKIP); fi
	if [ -x $(CHROMIUM) ]; then $(NPM) test:e2e -- --grep @smoke; fi

# `axon-core` is documented by itself, because `axon-server` enables its feature `serve`. The cfg `manual` hides the rest.
docs: export RUSTDOCFLAGS := --cfg manual
docs: ui ## Build the searchable manual and the Rust reference in target/manual; installs mdBook with micromamba
	@scripts/need-conda.sh $(TARGET)/mdbook mdbook 'mdbook>=0.5'
	node scripts/manual.mjs $(TARGET)/manual-source
	PATH="$$PATH:$(TARGET)/mdbook/bin" mdbook build $(TARGET)/manual-source --dest-dir $(TARGET)/manual
	rm -rf $(TARGET)/doc
	cargo doc --no-deps -p axon-core --features $(STABLE)
	cargo doc --no-deps --lib -p axon-server -p axon-cli --no-default-features --features axon-server/dashboard
	cp -r $(TARGET)/doc $(TARGET)/manual/rust
	@echo 'Open $(TARGET)/manual/index.html'

clean: ## Remove all build output, but keep ./axon-data
	cargo clean
	rm -rf $(addprefix ui-svelte/,build node_modules .svelte-kit test-results)


## Reliability

test-deep: ## Run all tests, which takes hours (PARTS="sim fuzz"; AXON_TEST_SEED=17 reuses an earlier run's seed)
	+@scripts/test-deep.sh "$(or $(PARTS),$(DEEP_PARTS))" $(SUBMAKE)

deep-parts: ## List the parts of test-deep
	@printf '%s\n' $(DEEP_PARTS)

test-repeat: test-programs ui ## Look for flaky tests: repeat `make test` in random order on a busy machine (ROUNDS=200 TEST=leases::)
	@scripts/test-repeat.sh $(TARGET)/repeat $(ROUNDS) $(TEST) | scripts/test-summary.sh

sim: tools ## Simulate clusters with faults, one cluster per seed (SEEDS=2000; SEED=17 replays a single seed)
ifdef SEED
	SIM_SEED=$(SEED) SIM_VERBOSE=1 $(SIM) --include-ignored --skip mutants:: --skip a_seed_replays
else
	SIM_SEEDS=$(SEEDS) SIM_TWICE=20 $(SIM) --include-ignored --skip mutants:: $(ARGS)
endif

mutants: tools ## Inject known bugs into a copy of the source, and check that the simulation finds them all
	SIM_MUTANTS=$(SEEDS) scripts/mutants.sh $(TARGET)

torture: ## Simulate power loss at every disk operation, and corrupt every file (full run: AXON_FLIP_STEP=1 AXON_POWER_CUT_SEEDS=60)
	AXON_DEEP=1 scripts/test.sh --test integration -- $(TORTURE_TESTS)

faults: release-harness ## Run the fault tests on real processes (ARGS="processes --seconds 600"; ARGS=--help)
	@scripts/need.sh ip=iproute2 iptables strace faketime nginx=nginx-light haproxy prometheus curl etcdctl=etcd-client || $(SKIP)
	$(TARGET)/release/faults $(ARGS)

upgrade-test: tools ## Upgrade a cluster, a service and a launcher from an older revision; needs root and Python (FROM=0.1.0)
	cargo build $(DEBUG) --workspace --bin axon-server --bin axon-launcher --bin faults --bin scaled-service --features axon-tests/faults
	old=$$(scripts/build-revision.sh $(TARGET) $(FROM)); $(TARGET)/debug/faults --from "$$old" $(ARGS) --part $@

fuzz: debug ## Test a running server against its /openapi.json; needs Python (AXON_TEST_SEED=2 FUZZ_EXAMPLES=100)
	axon-server/tests/fuzz/run.sh $(TARGET)/debug/axon-server $(TARGET)

clients: debug ## Generate clients for Python and TypeScript, and run their examples while nodes fail; needs Python (ARGS=TypeScript)
	tests/clients/run.sh $(TARGET)/debug/axon-server $(TARGET)/clients $(ARGS)

s3: release-harness ## Test the archive on a real S3 server; installs SeaweedFS with micromamba
	@scripts/need-conda.sh $(TARGET)/s3 weed seaweedfs || $(SKIP)
	PATH="$$PATH:$(TARGET)/s3/bin" $(TARGET)/release/faults $(or $(ARGS),--part $@)


## Compatibility with etcd

etcd-diff: export AXON_ETCD_SEQUENCES ?= 10000
etcd-diff: release-harness $(TARGET)/etcd/etcd ## Compare responses from Axon and etcd 3.7; needs Go (AXON_ETCD_SEQUENCES=10000 AXON_TEST_SEED=1)
	PATH="$(TARGET)/etcd:$$PATH" AXON_SERVER_BIN=$(TARGET)/release/axon-server scripts/test.sh --test etcd -- --ignored --nocapture differential::

etcd-suite: release-harness etcd-clients ## Run etcd's own client tests against Axon (ARGS=TestWatch)
	tests/etcd/suite/run.sh $(TARGET)/release/axon-server $(TARGET)/etcd-suite $(ARGS)

etcd-common: release-harness $(TARGET)/etcd/etcd ## Run etcd's own end-to-end tests against Axon; needs Go (ARGS=TestLease)
	tests/etcd/common/run.sh $(TARGET)/release/axon-server $(TARGET)/etcd/etcdctl $(TARGET)/etcd-common $(ARGS)

kubernetes-storage: release-harness go ## Run the Kubernetes storage layer tests against Axon; needs Go (ARGS=TestWatch)
	tests/etcd/kubernetes-storage/run.sh $(TARGET)/release/axon-server $(TARGET)/kubernetes-storage $(ARGS)

kubernetes: release-harness kubernetes-programs ## Run a real Kubernetes control plane on Axon; installs Kubernetes with micromamba
	PATH="$$PATH:$(TARGET)/kubernetes/bin" $(TARGET)/release/faults $(ARGS) --part $@

etcd-migrate: release-harness kubernetes-programs $(TARGET)/etcd/etcd ## Migrate from etcd 3.7 to Axon and back, with and without Kubernetes running on top; needs Go
	PATH="$(TARGET)/etcd:$$PATH" scripts/test.sh --test integration -- --ignored migrate
	PATH="$(TARGET)/etcd:$$PATH:$(TARGET)/kubernetes/bin" $(TARGET)/release/faults $(or $(ARGS),--part $@)


## Performance

bench: ## Run the criterion benchmarks (ARGS="put/3 --save-baseline main")
	cargo bench -p axon-benches -- $(ARGS)

bench-etcd: release-harness $(if $(filter large scale tail,$(firstword $(ARGS))),,$(TARGET)/etcd/etcd) ## Compare Axon with etcd 3.7 on four workloads; needs Go (ARGS="--workloads 4k --op put,get"; ARGS=--help lists other benchmarks)
	$(TARGET)/release/load $(ARGS) --json $(TARGET)/load.json --plot $(TARGET)/load.svg

bench-client: ## Compare the Rust client with an embedded replica, plain HTTP and etcd's Rust client
	tests/etcd/clients/build-rust.sh $(TARGET)/etcd-clients --release --bin throughput
	+@$(SUBMAKE) bench-etcd ARGS="clients --targets axon-client,embedded,axon,etcd-client --clients 1,256 --seconds 4 --warmup 1"


## Releases

release: tools ## Build optimized binaries in target/release
	cargo build $(OPTIMIZED) --bin axon --bin axon-launcher --bin axon-server

# A package has all three programs, so its `axon` does not contain the other two.
dist: tools ## Build a tarball and a Debian package in target/dist; builds cargo-deb if it is missing
	cargo build --profile lto $(PROGRAMS) --no-default-features --features axon-server/dashboard,axon-server/jemalloc
	deploy/dist.sh $(TARGET)

# Git ignores the pages, so Cargo takes them for uncommitted changes.
package: tools ui ## Package the crates in target/package; they carry the dashboard's pages
	cargo package --no-verify --allow-dirty -p axon-core -p axon-dashboard $(PROGRAMS)

deploy-test: dist ## Test the package, the image, the chart and the alerts; needs root, Debian and micromamba
	tests/deploy/run.sh $(TARGET)

screenshots: release browser ## Update the screenshots and the animation in docs/
	@scripts/need.sh img2webp=webp
	AXON_LAUNCHER_BIN=$(TARGET)/release/axon-launcher $(NPM) screenshots -- $(ARGS)

# Nothing is linked, so `true` replaces the C compiler.
cross: SYSTEMS := x86_64-apple-darwin x86_64-pc-windows-gnu
cross: ## Check that the library compiles for macOS and Windows
	rustup target add $(SYSTEMS)
	TARGET_CC=true TARGET_AR=true cargo check -p axon-core --features tcp $(addprefix --target ,$(SYSTEMS))

semver: ## Check that the library's API is compatible with an older revision; builds cargo-semver-checks (FROM=0.2.0)
	scripts/semver.sh $(TARGET)/semver $(STABLE) $(FROM)

deny: ## Check dependencies for license problems and security advisories; installs cargo-deny with micromamba
	@scripts/need-conda.sh $(TARGET)/deny cargo-deny 'cargo-deny>=0.19'
	PATH="$$PATH:$(TARGET)/deny/bin" cargo deny check


# What the targets above need

tools:
	@scripts/check-tools.sh

browser:
	@scripts/need.sh $(CHROMIUM)=chromium iptables faketime openssl || $(SKIP)

kubernetes-programs:
	@scripts/need-conda.sh $(TARGET)/kubernetes kube-apiserver kubernetes-server kubernetes-client || $(SKIP)

go:
	@command -v go >/dev/null || { echo 'This target needs Go 1.26 or later: get it from https://go.dev' >&2; false; }

etcd-clients:
	tests/etcd/clients/build.sh $(TARGET)/etcd-clients || $(SKIP)

# The programs of etcd 3.7, and a load that uses its client. The server comes last, so an interrupted build is resumed.
$(TARGET)/etcd/etcd: benches/etcd/go.mod benches/etcd/go.sum $(wildcard benches/etcd/recipes/*.go)
	+@$(SUBMAKE) go
	go build -C benches/etcd -o $(@D)/ go.etcd.io/etcd/etcdctl/v3 go.etcd.io/etcd/etcdutl/v3 ./recipes
	go build -C benches/etcd -o $@ go.etcd.io/etcd/server/v3
	@touch $@

# With a test among the targets, cargo enables the features that tests need, so `make test` reuses this build.
debug:
	cargo build $(DEBUG) --bin axon-server --bin axon-launcher --bin axon --test tidy

test-programs: tools
	cargo build $(DEBUG) --tests

examples:
	cargo build $(DEBUG) --workspace --examples

# The optimized programs, with `faults` and `load`. The deep tests that need optimized programs use this target.
release-harness: tools
	cargo build $(OPTIMIZED) --bins

ui: ui-svelte/build/index.html

ui-svelte/build/index.html: ui-svelte/node_modules/.package-lock.json $(shell find ui-svelte/{src,static,*.config.*} | sed 's/[][]/?/g')
	$(NPM) build

ui-svelte/node_modules/.package-lock.json: ui-svelte/package-lock.json
	npm --prefix ui-svelte ci


# The parts of `test`, `lint` and `test-deep`

integration-tests:
	scripts/test.sh --test integration

# These use the time in which the integration tests wait. '[!i]*' is every other test program.
other-tests: RUST_TEST_THREADS := $(shell echo $$(( ($(CORES) + 1) / 2 )))
other-tests:
	scripts/test.sh --lib --bin 'axon-*' --test '[!i]*'

ui-tests:
	$(NPM) test:unit -- --reporter dot

# `--all-features` hides warnings about code that only tests use, so the server is also checked as users build it.
# The lints for the stable API apply only without the feature `serve`.
rust-lints:
	cargo fmt --all --check
	cargo clippy --workspace --all-targets --all-features -- -D warnings -D deprecated
	cargo clippy -p axon-server -- -D warnings -A clippy::pedantic
	cargo clippy -p axon-core --features $(STABLE) -- -D warnings -A clippy::pedantic
	RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --all-features
	cargo check -p axon-core
	! cargo tree $(CLIENT) --edges normal | grep -E 'openraft|redb'

ui-lints:
	$(NPM) check
	$(NPM) lint
	$(NPM) size

script-lints:
	scripts/lint-scripts.sh $(TARGET)/linters

# The same tests as `test`, at the larger size of `axon_testkit::size`.
large-tests: export AXON_DEEP := 1
large-tests: test-programs ui
	scripts/test.sh --test integration -- $(addprefix --skip ,$(TORTURE_TESTS))
	+@$(SUBMAKE) other-tests ui-tests

slow-tests: test-programs release-harness
	@scripts/need.sh etcd=etcd-server prometheus-alertmanager curl
	tests/etcd/clients/build-rust.sh $(TARGET)/etcd-clients
	scripts/test-ignored.sh slow
	PROPTEST_CASES=20000 scripts/test.sh --lib -- any_
	AXON_TEST_ALONE=1 AXON_SERVER_BIN=$(TARGET)/release/axon-server scripts/test.sh --test integration -- --ignored all_attacks_at_once

browser-tests: test-programs examples ui browser
	$(NPM) test:e2e

browser-deep: release-harness browser
	AXON_LAUNCHER_BIN=$(TARGET)/release/axon-launcher $(NPM) test:e2e:deep

sim-workloads:
	+@$(SUBMAKE) sim ARGS="$(SIM_WORKLOADS)"

sim-scenarios:
	+@$(SUBMAKE) sim ARGS="$(addprefix --skip ,$(SIM_WORKLOADS))"

# `Test::part` in tests/faults/main.rs assigns each fault test to a target.
faults-safety:
	+@$(SUBMAKE) faults ARGS="--part $@ --seconds 60"

faults-operations:
	+@$(SUBMAKE) faults ARGS="--part $@ --seconds 30"

faults-load:
	+@$(SUBMAKE) faults ARGS="--part $@ --seconds 30"

steady:
	+@$(SUBMAKE) faults ARGS="--part $@ --seconds 1800"

downstream:
	cargo check $(CLIENT)
	cargo check -p axon-server --no-default-features
	cargo check -p axon-server --no-default-features --features settings
	rm -rf $(TARGET)/downstream/data
	cargo run --manifest-path tests/downstream/Cargo.toml --target-dir $(TARGET)/downstream -- $(TARGET)/downstream/data

installation: package
	tests/installation/run.sh $(TARGET)

embedded: debug examples ui etcd-clients
	@scripts/need.sh ip=iproute2 || $(SKIP)
	go build -C tests/etcd/clients/go -o $(TARGET)/etcd-clients/go/sync ./sync
	for test in run shop; do unshare --net --mount $$([ $$EUID = 0 ] || echo --map-root-user) tests/embedded/$$test.sh $(TARGET); done
