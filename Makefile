# Axon's commands; `make` lists them. They need Rust, Node and make.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile)
# Cargo chooses its own number of jobs, and these builds are not repeated after each edit.
unexport MAKEFLAGS MFLAGS
export CARGO_INCREMENTAL ?= 0
# Many tests mostly wait.
export NEXTEST_TEST_THREADS ?= $(shell echo $$(( $$(getconf _NPROCESSORS_ONLN) + 1 )))
export CHROMIUM ?= $(or $(shell command -v chromium),/usr/bin/chromium)

BUILD ?= quick
DATA  ?= ./axon-data
NODES ?= 3
SEEDS ?= 200
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
PROGRAMS := -p axon-server -p axon-launcher -p axon-cli
# With `--workspace`, all commands enable the same features and share what they have built.
TEST := cargo test --workspace
CLIPPY := cargo clippy --workspace --all-targets -- -D warnings
NPM := AXON_LAUNCHER_BIN=$(TARGET)/debug/axon-launcher npm --prefix ui-svelte run
CLIENT := -p axon-core --no-default-features --features client
TOOLS := PATH="$$PATH:$(TARGET)/tools/bin:$(TARGET)/deploy/bin"
PARALLEL = $(MAKE) $(MFLAGS) -j2
# These take long and find little, so only `test-deep` runs them.
SLOW := a_seed_replays remove_too_many_keys an_interrupted_deletion bank_transfers copies_the_keys_of_axon large_heads listed_as_dead \
	ten_thousand_leases the_rust_client distant_cluster killed_at_random_moments
IGNORED = --skip planted_bugs $(if $(wildcard $(TARGET)/etcd-clients/ready),--include-ignored)
SKIP := { echo 'Tests that need a missing program are skipped.' >&2; [ -z "$${CI-}" ]; }
SIM := --test sim --config profile.dev.package.axon-core.opt-level=1 --config profile.dev.package.validit.debug-assertions=true

help: ## List the targets
	@awk -F ':.*## ' 'NF == 2 && /^[a-z]/ { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

run: ui ## Start a cluster of three nodes with its dashboard (DATA=./axon-data NODES=5 BUILD=release)
	cargo build --profile $(BUILD) $(PROGRAMS) $(if $(filter quick,$(BUILD)),--no-default-features)
	$(TARGET)/$(BUILD)/axon-launcher --data-dir $(DATA) --nodes $(NODES) $(ARGS)

test: tools ## Run the tests and checks
	cargo fmt --all --check
	@$(PARALLEL) build ui etcd-clients
	@$(PARALLEL) tests lints
	$(NPM) test:unit

test-deep: tools ## Run what takes long: all browser tests, simulations, fault tests
	@$(PARALLEL) build ui etcd-rust
	@$(PARALLEL) deep-tests deep-builds
	@$(MAKE) $(MFLAGS) faults ARGS="hostile paused removed processes network"
	@$(MAKE) $(MFLAGS) faults ARGS="--seconds 30 leaders restarts failed-sync blocked-sync overload distance slow-join names proxies client doctor alerts cli"
	@$(MAKE) $(MFLAGS) etcd-suite kubernetes s3
	AXON_LAUNCHER_BIN=$(TARGET)/release/axon-launcher npm --prefix ui-svelte run test:e2e:deep
	AXON_SERVER_BIN=$(TARGET)/release/axon-server AXON_DEEP=1 $(TEST) --test integration -- all_attacks_at_once

check: doc ## Run the quick checks: format, lints, documentation, layers
	cargo fmt --all --check
	$(CLIPPY)
	$(TEST) --test tidy

bench: ## Run the criterion benchmarks (ARGS="put/3 --save-baseline main")
	cargo bench -p axon-benches -- $(ARGS)
bench-etcd: ## Compare puts and gets with etcd (ARGS=lists, ARGS=size: large lists and stores; ARGS=scale, ARGS=tail: Axon alone)
	cargo build --release -p axon-server -p axon-cli -p axon-benches --bins
	$(TARGET)/release/load $(ARGS) --json $(TARGET)/load.json --plot $(TARGET)/load.svg
bench-client: ## Compare the Rust client with a replica, with plain HTTP, and with etcd's Rust client
	tests/need.sh protoc=protobuf-compiler
	cargo build --release --manifest-path tests/etcd/clients/rust/Cargo.toml --target-dir $(TARGET)/etcd-clients/rust --bin throughput
	@$(MAKE) $(MFLAGS) bench-etcd ARGS="--targets axon-client,embedded,axon,etcd-client --clients 1,256 --seconds 4 --warmup 1"

faults: release ## Run the fault tests on real processes (ARGS="processes --seconds 600"; ARGS=--help)
	@tests/need.sh ip=iproute2 iptables strace faketime nginx=nginx-light haproxy prometheus curl etcdctl=etcd-client || $(SKIP)
	$(TARGET)/release/faults $(ARGS)
sim: ## Simulate clusters with faults, one for each seed (SEEDS=2000; SEED=17 replays one)
	$(if $(SEED),SIM_SEED=$(SEED) SIM_VERBOSE=1,SIM_SEEDS=$(SEEDS)) $(TEST) $(SIM) -- --nocapture nothing_is_lost leases_and_locks second_cluster distant_cluster bank_transfers the_archive
	$(if $(SEED),,SIM_TWICE=20 $(TEST) $(SIM) -- --nocapture replays)
mutants: ## Plant known bugs in a copy of the source, and check that the simulation finds each
	$(TEST) --test sim every_bug_can_be_planted
	rm -rf $(TARGET)/mutants/source && mkdir -p $(TARGET)/mutants/source
	git ls-files -co --exclude-standard | tar -cf - -T - | tar -xf - -C $(TARGET)/mutants/source
	cp -R $(TARGET)/tmp/planted/. $(TARGET)/mutants/source/axon-core/src
	cd $(TARGET)/mutants/source && SIM_MUTANTS=$(SEEDS) cargo test -p axon-core $(SIM) --target-dir .. -- --ignored --nocapture planted_bugs
torture: ## Cut the power at every disk operation, and damage every file (AXON_FLIP_STEP=1 AXON_POWER_CUT_SEEDS=60: all)
	AXON_DEEP=1 AXON_FLIP_STEP=$${AXON_FLIP_STEP-97} AXON_POWER_CUT_SEEDS=$${AXON_POWER_CUT_SEEDS-6} \
		$(TEST) --test integration -- log::corruption:: log::power_cuts:: state::
fuzz: build ## Test a running server against its /openapi.json; needs Python (FUZZ_SEED=2 FUZZ_EXAMPLES=100)
	axon-server/tests/fuzz/run.sh $(TARGET)/debug/axon-server $(TARGET)
etcd-diff: release etcd-clients ## Compare Axon's responses with those of a real etcd (AXON_ETCD_SEQUENCES=10000 AXON_ETCD_SEED=1)
	AXON_SERVER_BIN=$(TARGET)/release/axon-server AXON_ETCD_SEQUENCES=$${AXON_ETCD_SEQUENCES-10000} \
		$(TEST) --test etcd -- --ignored --nocapture answers_are_those_of_etcd
etcd-suite: release etcd-clients ## Run etcd's own client tests against Axon (ARGS=TestWatch)
	tests/etcd/suite/run.sh $(TARGET)/release/axon-server $(TARGET)/etcd-suite $(ARGS)
kubernetes: release ## Run a real Kubernetes on Axon; installs it from conda-forge if micromamba is there
	command -v kube-apiserver >/dev/null || [ -d $(TARGET)/kubernetes ] || \
		micromamba create -qy -p $(TARGET)/kubernetes -c conda-forge kubernetes-server kubernetes-client || $(SKIP)
	PATH="$$PATH:$(TARGET)/kubernetes/bin" $(TARGET)/release/faults $(ARGS) kubernetes
s3: release ## Test the archive on a real S3 server; installs SeaweedFS from conda-forge if micromamba is there
	command -v weed >/dev/null || [ -d $(TARGET)/s3 ] || micromamba create -qy -p $(TARGET)/s3 -c conda-forge seaweedfs || $(SKIP)
	PATH="$$PATH:$(TARGET)/s3/bin" $(TARGET)/release/faults $(or $(ARGS),archive hanging-bucket)

dist: ui ## Build an archive and a Debian package in target/dist; builds cargo-deb if it is missing
	cargo build --release $(PROGRAMS)
	$(TOOLS) command -v cargo-deb >/dev/null || cargo install --locked cargo-deb@3.8.0 --root $(TARGET)/tools
	$(TOOLS) deploy/dist.sh $(TARGET)
deploy-test: dist newer-server ## Test the package, the image, the chart and the alerts; needs root, Debian and micromamba
	tests/need.sh debootstrap systemd-nspawn=systemd-container buildah promtool=prometheus ip=iproute2 curl jq openssl
	[ -d $(TARGET)/deploy ] || micromamba create -qy -p $(TARGET)/deploy -c conda-forge actionlint docker-compose kubernetes-{server,client,helm}
	[ -d $(TARGET)/debian-root ] || \
		debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,adduser,ca-certificates bookworm $(TARGET)/debian-root
	$(TOOLS) actionlint
	promtool test rules tests/deploy/alerts.yaml
	tests/deploy/package.sh $(TARGET) $(TARGET)/newer/quick/axon-server
	tests/deploy/image.sh $(TARGET)
	$(TOOLS) tests/deploy/pods.sh $(TARGET) $(TARGET)/image.tar

screenshots: tools build ui ## Update the screenshots in docs/
	$(NPM) screenshots
cross: ## Check that the library compiles for macOS and Windows; nothing is linked, so `true` replaces the C compiler
	for system in x86_64-apple-darwin x86_64-pc-windows-gnu; do rustup target add $$system; \
		TARGET_CC=true TARGET_AR=true cargo check -p axon-core --features tcp --target $$system; done
deny: ## Check the licences and advisories of dependencies; needs cargo-deny
	cargo deny check
clean: ## Remove everything that was built; ./axon-data stays
	cargo clean
	rm -rf $(addprefix ui-svelte/,build node_modules .svelte-kit test-results)

# The parts. Those that run beside tests with deadlines get only the time that the tests leave.

tools:
	@cargo fmt --version >/dev/null 2>&1 && cargo clippy --version >/dev/null 2>&1 || rustup component add rustfmt clippy
	@tests/need.sh $(CHROMIUM)=chromium iptables || $(SKIP)
build:
	cargo build --workspace --lib --bins --tests --examples
release: ui
	cargo build --release $(PROGRAMS) -p axon-tests
newer-server: # this source with the next cluster version
	rm -rf $(TARGET)/newer/source && mkdir -p $(TARGET)/newer/source
	git ls-files -co --exclude-standard | tar -cf - -T - | tar -xf - -C $(TARGET)/newer/source
	cd $(TARGET)/newer/source && sed -i 's/const CLUSTER_VERSION: u16 =/& 1 +/' axon-core/src/machine/commands/mod.rs && \
		cargo build --profile quick -p axon-server --no-default-features --target-dir ..
doc:
	RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps
etcd-clients:
	@rm -f $(TARGET)/etcd-clients/ready
	tests/need.sh curl jq openssl etcd=etcd-server etcdctl=etcd-client go=golang-go \
		/usr/share/gocode/src/go.etcd.io/etcd/clientv3=golang-etcd-server-dev && tests/etcd/clients/build.sh $(TARGET)/etcd-clients || $(SKIP)
etcd-rust: etcd-clients
	tests/need.sh protoc=protobuf-compiler
	cargo build --manifest-path tests/etcd/clients/rust/Cargo.toml --target-dir $(TARGET)/etcd-clients/rust
tests:
	$(TEST) --doc
	$(if $(shell command -v cargo-nextest),cargo nextest run --workspace,$(TEST) --tests) -- $(IGNORED) $(addprefix --skip ,$(SLOW))
	for example in $(filter-out lib client dashboard feature_flags,$(basename $(notdir $(wildcard examples/*.rs)))); do \
		data=$$(mktemp -d); timeout 120 $(TARGET)/debug/examples/$$example $$data/data; rm -r $$data; done
	$(if $(wildcard $(CHROMIUM)),$(NPM) test:e2e -- --grep @smoke,@$(SKIP))
lints:
	for script in check lint size; do nice -n 19 npm --prefix ui-svelte run $$script; done
	nice -n 19 $(CLIPPY)
	nice -n 19 cargo check -p axon-core # without the features that the workspace enables
	! cargo tree $(CLIENT) --edges normal | grep -E 'openraft|redb'
deep-tests:
	$(TEST) --tests -- $(IGNORED) $(SLOW)
	AXON_DEEP=1 $(TEST) --lib --test integration -- golden:: exactly_once:: history::tests::
	PROPTEST_CASES=20000 $(TEST) --lib -- any_
	@$(MAKE) $(MFLAGS) -j1 torture fuzz
	$(NPM) test:e2e
deep-builds:
	@nice -n 19 $(MAKE) $(MFLAGS) -j1 release doc downstream sim mutants
downstream:
	cargo check $(CLIENT)
	cargo check -p axon-server --no-default-features
	data=$$(mktemp -d); cargo run --manifest-path tests/downstream/Cargo.toml --target-dir $(TARGET)/downstream -- $$data/data; rm -r $$data

ui: ui-svelte/build/index.html
ui-svelte/build/index.html: ui-svelte/node_modules/.package-lock.json $(shell find ui-svelte/{src,static,*.config.*} | sed 's/[][]/?/g')
	$(NPM) build
ui-svelte/node_modules/.package-lock.json: ui-svelte/package-lock.json
	npm --prefix ui-svelte ci
