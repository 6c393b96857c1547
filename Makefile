# Axon's commands. A machine with Rust, Node, Python and make is enough; `make` lists them.

SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CARGO  ?= cargo
TARGET := $(or $(CARGO_TARGET_DIR),target)
BUILD  ?= quick
DATA   ?= ./axon-data
NODES  ?= 3
ARGS   ?=
CASES  ?= 20000
SEEDS  ?= 200
FLIP_STEP ?= 97
CUT_SEEDS ?= 6
PROFILE ?=
STORIES ?= .

# What an incremental build keeps for the next one takes more room than the build itself, and these
# commands are not the ones repeated after each edit.
export CARGO_INCREMENTAL ?= 0

UI       := ui-svelte
UI_TOOLS := $(UI)/node_modules/.package-lock.json
# What the dashboard is tried in, and on.
export CHROMIUM ?= $(or $(shell command -v chromium),/usr/bin/chromium)
ON_DEBUG := AXON_LAUNCHER_BIN=$(abspath $(TARGET))/debug/axon-launcher

# Everything is built once, in one profile and with one set of features: with `--workspace` the binaries,
# tests and examples share every dependency. Benchmarks are only checked.
EVERYTHING := --workspace --lib --bins --tests --examples
EXAMPLES    = $(filter-out feature_flags, \
	$(shell sed -n '/^\[\[example\]\]/,/^name/s/^name *= *"\(.*\)"/\1/p' examples/Cargo.toml))

.PHONY: help run test test-deep check bench bench-etcd etcd-diff etcd-clients faults sim fuzz screenshots deny clean \
	quick load proof downstream deep-sizes torture properties mutants fault-tools \
	tools fmt clippy advisories build tidy doc examples doctest tests etcd-tools ui ui-test ui-e2e ui-tools

help: ## List the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## \(.*\)/\1|\2/p' $(MAKEFILE_LIST) | while IFS='|' read -r name text; do \
		printf '  make %-12s %s\n' "$$name" "$$text"; done

run: ## Start a cluster of three nodes with its dashboard (data in ./axon-data; NODES=5; BUILD=release)
ifeq ($(BUILD),quick)
	@$(call both,quick,ui)
else
	@$(MAKE) ui
	$(CARGO) build --profile $(BUILD) -p axon-server -p axon-launcher
endif
	AXON_LAUNCHER_UI_DIR=$(UI)/build $(TARGET)/$(BUILD)/axon-launcher --data-dir $(DATA) --nodes $(NODES) $(ARGS)

# Without jemalloc, which would take an eighth of the time. This launcher does not embed the dashboard.
quick:
	$(CARGO) build --profile quick -p axon-server -p axon-launcher --no-default-features

# Makes two lists of targets at the same time, and prints the output of the second after that of the first. The third
# argument is a command that runs the second list.
both = log=$$(mktemp); trap 'rm -f "$$log"' EXIT; failed=0; \
	$(3) $(MAKE) $(2) >"$$log" 2>&1 & $(MAKE) $(1) || failed=1; wait $$! || failed=1; cat "$$log"; exit $$failed
WHEN_IDLE = nice -n 19

# Tests with clusters have deadlines, and often wait: the lints get only the time that they leave. Cargo locks its
# directory, so only one side of each line may call it.
test: tools fmt ## Run the tests and checks
	@$(call both,build,ui-tools etcd-tools ui)
	@$(call both,--old-file=build STORIES=@smoke examples ui-e2e,clippy advisories,$(WHEN_IDLE))
	@$(call both,doctest tests,ui-test,$(WHEN_IDLE))

# The deep stories use release binaries, because they check times.
test-deep: doc deep-sizes ui-e2e fuzz proof downstream ## Run what takes long: all stories of the dashboard, the fuzzer, simulations, real faults
	$(CARGO) build --release -p axon-server -p axon-launcher
	cd $(UI) && AXON_LAUNCHER_BIN=$(abspath $(TARGET))/release/axon-launcher npm run test:e2e:deep

# The randomised tests of core with more cases, and the latency of a node under attack.
deep-sizes: build
	AXON_DEEP=1 $(CARGO) test --workspace --test integration -- golden:: exactly_once:: log::corruption::
	AXON_DEEP=1 $(CARGO) test --workspace --lib -- history::tests::
	AXON_DEEP=1 $(CARGO) test --release -p axon-server --test integration -- all_attacks_at_once

check: fmt clippy doc advisories tidy ## Run the quick checks: format, lints, documentation, advisories, layers

bench: ## Run the criterion benchmarks (ARGS=put/3 selects; ARGS="--save-baseline main" keeps the figures)
	$(CARGO) bench -p axon-benches -- $(ARGS)

bench-etcd: ## Compare puts and gets with etcd (ARGS="--pairs 1")
	@command -v etcd >/dev/null || { echo 'make bench-etcd needs etcd: apt-get install -y etcd-server' >&2; exit 1; }
	@$(MAKE) load

# Compares with etcd; ARGS="scale" and ARGS="tail" measure Axon alone.
load:
	$(CARGO) build --release -p axon-server -p axon-benches --bin axon-server --bin load
	$(TARGET)/release/load $(ARGS) --json $(TARGET)/load.json --plot $(TARGET)/load.svg

ETCD_TOOLS = CARGO=$(CARGO) tests/etcd/clients/build.sh $(TARGET)/etcd-clients

etcd-diff: ## Compare Axon's answers with those of a real etcd (AXON_ETCD_SEQUENCES=10000 AXON_ETCD_SEED=1)
	$(ETCD_TOOLS) etcd
	AXON_ETCD_SEQUENCES=$(or $(AXON_ETCD_SEQUENCES),10000) $(CARGO) test --workspace --test etcd -- --ignored --nocapture answers_are_those_of_etcd

etcd-clients: build ## Use Axon with etcd's clients (etcdctl, Go, Rust, Node) while the leader is killed
	$(ETCD_TOOLS) etcdctl node go rust
	$(CARGO) test --workspace --test etcd -- --ignored --nocapture without_the_first_leader

fuzz: build ## Test a running server against its /openapi.json (FUZZ_SEED=2 FUZZ_EXAMPLES=100)
	axon-server/tests/fuzz/run.sh $(TARGET)/debug/axon-server $(TARGET)

FAULTS = $(TARGET)/release/faults
FAULTS_BUILD = $(CARGO) build --release -p axon-server -p axon-launcher -p axon-tests \
	--bin axon-server --bin axon-launcher --bin faults

faults: fault-tools ui ## Run the fault tests on real processes (ARGS="processes --seconds 600"; ARGS=--help)
	$(FAULTS_BUILD)
	$(FAULTS) $(ARGS)

# The promises of docs/reliability.md that the tests do not cover. Fault tests that mostly wait run in parallel.
PROOF = trap 'kill $$(jobs -p) 2>/dev/null || true' EXIT;

proof: build sim properties fault-tools ui
	$(FAULTS_BUILD)
	@$(PROOF) $(FAULTS) hostile & hostile=$$!; $(FAULTS) paused removed; wait $$hostile
	@$(PROOF) $(FAULTS) processes & processes=$$!; $(FAULTS) network; wait $$processes
	$(FAULTS) --seconds 20 leaders restarts failed-sync blocked-sync overload

# A service with versions of its own, and the systems for which Axon only has to compile. Nothing is linked for
# them, so they need no C compiler: `true` replaces that of ring.
downstream:
	@directory=$$(mktemp -d); trap 'rm -rf "$$directory"' EXIT; \
	$(CARGO) run --manifest-path tests/downstream/Cargo.toml --target-dir $(TARGET)/downstream -- "$$directory/data"
	@for system in x86_64-apple-darwin x86_64-pc-windows-gnu; do \
		rustup target add $$system && TARGET_CC=true TARGET_AR=true $(CARGO) check -p axon-core --lib --features tcp --target $$system; \
	done

# Power cuts at every disk operation, and damage in every file (FLIP_STEP=1 CUT_SEEDS=60: all).
torture: build
	AXON_DEEP=1 AXON_FLIP_STEP=$(FLIP_STEP) AXON_POWER_CUT_SEEDS=$(CUT_SEEDS) $(CARGO) test $(PROFILE) --workspace \
		--test integration -- --nocapture log::corruption:: log::power_cuts:: state::

# Every parser on random input; the tests are called `any_...`.
properties:
	PROPTEST_CASES=$(CASES) $(CARGO) test $(PROFILE) --workspace --lib -- any_

# Without them, `faults` skips some tests, or fails where CI is set.
fault-tools:
	@if [ "$$(id -u)" = 0 ] && { ! command -v ip || ! command -v iptables || ! command -v strace || ! ls /usr/lib/*/faketime/libfaketimeMT.so.1; } >/dev/null 2>&1; then \
		echo 'Installing iproute2, iptables, strace and libfaketime, to cut networks, fail disks and move clocks.'; \
		apt-get update -qq && apt-get install -y -qq --no-install-recommends iproute2 iptables strace libfaketime || true; \
	fi

# Optimised, and with openraft's checks of its own state.
SIMULATE = $(CARGO) test --test sim --config profile.dev.package.axon-core.opt-level=1 \
	--config profile.dev.package.validit.debug-assertions=true
SIM      = $(SIMULATE) --workspace
# A copy of the sources with the planted bugs. Its own target directory keeps them out of every other build.
MUTANTS  = $(TARGET)/mutants

sim: ## Run simulated clusters with faults, one for each seed (SEEDS=2000; SEED=17 replays one)
	$(if $(SEED),SIM_SEED=$(SEED) SIM_VERBOSE=1,SIM_SEEDS=$(SEEDS)) $(SIM) -- --nocapture nothing_is_lost leases_and_locks second_cluster
	$(if $(SEED),,SIM_TWICE=20 $(SIM) -- --nocapture replays)

# How many seeds the simulation needs to find each known bug.
mutants:
	$(CARGO) test --workspace --test sim every_bug_can_be_planted
	rm -rf $(MUTANTS)/source && mkdir -p $(MUTANTS)/source
	git ls-files -co --exclude-standard | tar -cf - -T - | tar -xf - -C $(MUTANTS)/source
	cp -R $(TARGET)/tmp/planted/. $(MUTANTS)/source/axon-core/src
	SIM_MUTANTS=$(SEEDS) $(SIMULATE) -p axon-core --manifest-path $(MUTANTS)/source/Cargo.toml --target-dir $(MUTANTS) \
		-- --ignored --nocapture planted_bugs_are_found

screenshots: build ui ui-tools ## Update the screenshots of the dashboard in docs/
	cd $(UI) && $(ON_DEBUG) npm run screenshots

# The list is a git repository on GitHub; a machine without it, or without cargo-deny, can still test.
advisories:
	@if ! $(CARGO) deny --version >/dev/null 2>&1; then \
		echo 'advisories: not checked, cargo-deny is missing (cargo install --locked cargo-deny)' >&2; \
	elif ! $(CARGO) deny fetch db; then \
		echo 'advisories: not checked, their list cannot be fetched' >&2; \
	else \
		$(CARGO) deny check --disable-fetch advisories; \
	fi

deny: ## Check licences and advisories of the dependencies (needs cargo-deny)
	@if $(CARGO) deny --version >/dev/null 2>&1; then \
		$(CARGO) deny check; \
	else \
		echo 'make deny needs cargo-deny: cargo install --locked cargo-deny' >&2; exit 1; \
	fi

clean: ## Remove everything that was built; ./axon-data stays
	$(CARGO) clean
	rm -rf $(UI)/build $(UI)/node_modules $(UI)/.svelte-kit $(UI)/test-results

# The parts.

# Embedded by a release build, and therefore made before it. Skipped if nothing has changed, because each build makes cargo
# recompile the launcher. `find` detects a removed file by the time of its directory.
ui: $(UI_TOOLS)
	@cd $(UI); built=node_modules/.built-$${AXON_UI_VERSION-dev}; \
	if [ -e build/index.html ] && [ -e "$$built" ] && [ -z "$$(find src static *.config.* *.json -newer "$$built")" ]; then exit; fi; \
	rm -f node_modules/.built-*; touch "$$built.new"; npm run build; mv "$$built.new" "$$built"

# npm writes this file last.
$(UI_TOOLS): $(UI)/package-lock.json $(UI)/package.json
	cd $(UI) && npm ci
	@touch $@

# Like clippy, types and lints are checked again only after a change.
ui-test: ui
	@cd $(UI); checked=node_modules/.checked; \
	if [ -e $$checked ] && [ -z "$$(find src tests scripts *.* .prettier* -newer $$checked)" ]; then exit; fi; \
	touch $$checked.new; npm run check; npm run lint; mv $$checked.new $$checked
	cd $(UI) && npm run test:unit && npm run size

# The dashboard in Chromium, with a real launcher and real nodes.
ui-e2e: build ui ui-tools
	cd $(UI) && $(ON_DEBUG) npm run test:e2e -- --grep '$(STORIES)'

# Chromium, and what one test cuts a node off with; that one is left out where it is not allowed.
ui-tools:
	@missing=(); \
	[ -x "$$CHROMIUM" ] || missing+=(chromium); \
	command -v iptables >/dev/null || [ "$$(id -u)" != 0 ] || missing+=(iptables); \
	if [ "$${#missing[@]}" != 0 ]; then \
		echo "Installing $${missing[*]}: the dashboard is tried with it."; \
		{ apt-get update -qq && apt-get install -y -qq --no-install-recommends "$${missing[@]}"; } || { \
			echo 'The dashboard is tried in Chromium, and it cannot be installed here: install it, or say where it is with CHROMIUM=...' >&2; \
			exit 1; \
		}; \
	fi

tools:
	@$(CARGO) fmt --version >/dev/null 2>&1 || rustup component add rustfmt
	@$(CARGO) clippy --version >/dev/null 2>&1 || rustup component add clippy

# The tests that need these programs are `#[ignore]`d; `tests` runs them if this target has left its mark.
ETCD_READY = $(TARGET)/etcd-clients/ready
etcd-tools:
	@rm -f $(ETCD_READY); \
	if $(ETCD_TOOLS) etcd etcdctl node go rust; then touch $(ETCD_READY); \
	else [ -z "$${CI-}" ]; echo "skipped: the tests that need etcd or its clients" >&2; fi

fmt:
	$(CARGO) fmt --all --check

clippy:
	$(CARGO) clippy --workspace --all-targets -- -D warnings

# The launcher's tests need both binaries.
build:
	$(CARGO) build $(EVERYTHING)

tidy:
	$(CARGO) test --workspace --test tidy

doc:
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps

# Started from the build directory: `cargo run -p` would choose features anew, and compile anew.
examples: build
	@for example in $(EXAMPLES); do \
		echo "example $$example"; \
		directory=$$(mktemp -d); \
		timeout 120 $(TARGET)/debug/examples/$$example "$$directory/data"; \
		rm -rf "$$directory"; \
	done

doctest:
	$(CARGO) test --workspace --doc

# `make sim` checks that seeds replay exactly: that takes long, and tests only the simulation.
tests: build
	@if $(CARGO) nextest --version >/dev/null 2>&1; then \
		$(CARGO) nextest run --workspace -- --skip a_seed_replays_exactly $(if $(wildcard $(ETCD_READY)),--include-ignored); \
	else \
		$(CARGO) test --workspace --tests -- --skip a_seed_replays_exactly $(if $(wildcard $(ETCD_READY)),--include-ignored); \
	fi
