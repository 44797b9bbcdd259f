# Everything a developer runs. Cargo is called through dev/scripts/env.sh, which decides where its output goes and which
# RocksDB it links; call it the same way for anything that is not here: dev/scripts/env.sh cargo …

SHELL := /bin/bash
.DEFAULT_GOAL := help

# What `run` builds: `quick`, or `release` for the program of `make build`, which takes three times as long to compile.
PROFILE ?= quick
# Further arguments: make run ARGS="--http-addr 127.0.0.1:9000", make test ARGS="-p millrace-wal"
ARGS ?=
# The binary that `make dist` packages, and `make browser`, `chart`, `monitoring`, `scale`, `moves` and `bench` run; empty to build it.
PROGRAM ?=
# Kills per store of `make crash`, and of `make bucket`.
ROUNDS ?= 200
# Rounds of `make jepsen`; empty for five minutes.
jepsen: ROUNDS :=
stores: ROUNDS := 3
# `make upgrade`: the releases that nodes begin with, one after the other; rounds, and how often all change and go back while pauses are measured.
RELEASE ?= $(notdir $(wildcard dev/releases/*))
upgrade: ROUNDS := 2
ROLLS ?= 10
# Where `make scale` draws its run.
PLOT ?= scale.svg
# Seeds of `make sim`: the first, and the one behind the last; empty for the runs in jepsen/sim/bank.
SEEDS ?=
# Of `make night`.
HOURS ?= 8
# Seconds per target of `make fuzz`.
SECONDS_EACH ?= 60

CARGO := dev/scripts/env.sh cargo
# What a program for others says it is: `millrace cluster upgrade` shows it.
NAMED = MILLRACE_COMMIT="$$(git describe --always --dirty --abbrev=7 --exclude='*')"
# The two programs of the live fault tests.
BUILD_FAULTS = $(NAMED) $(CARGO) build --locked --profile faults -p millrace-server --bin millrace -p millrace-jepsen --bin millrace-jepsen
# The same, or only the harness if there is a PROGRAM.
BUILD_HARNESS = $(if $(PROGRAM),$(CARGO) build --locked --profile faults -p millrace-jepsen --bin millrace-jepsen,$(BUILD_FAULTS))
HARNESS = source dev/scripts/env.sh; MILLRACE_BIN="$(or $(PROGRAM),$$CARGO_TARGET_DIR/faults/millrace)" "$$CARGO_TARGET_DIR/faults/millrace-jepsen"
# Put before a command: prints a heading, and the command's wall time when it ends.
timed = printf '\n== %s\n' '$(1)'; TIMEFORMAT='-- $(1): %0R s'; time

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: deps
deps: ## Install missing build dependencies (Rust must be installed already)
	@dev/scripts/deps.sh build

.PHONY: run
run: deps ## Build and start a node, with data in ./millrace-data and HTTP on 127.0.0.1:8080
	$(NAMED) $(CARGO) run --locked --profile $(PROFILE) $(if $(filter quick,$(PROFILE)),--no-default-features) \
	  -p millrace-server --bin millrace -- dev $(ARGS)

.PHONY: build
build: deps ## Build the release binary and its debug symbols, and print the path
	$(NAMED) $(CARGO) build --locked --release -p millrace-server
	@dev/scripts/env.sh dev/scripts/strip.sh release

.PHONY: dist
dist: $(if $(PROGRAM),,build) ## Package the release binary, or PROGRAM, in ./dist; ARGS selects from tarball, deb, image, wheel
	@source dev/scripts/env.sh; dev/scripts/dist/build.sh "$(or $(PROGRAM),$$CARGO_TARGET_DIR/release/stripped/millrace)" dist $(ARGS)

.PHONY: dist-check
dist-check: ## Install and use everything in ./dist, as root; ARGS selects from tarball, wheel, deb, image, compose, cargo
	@dev/scripts/dist/check.sh dist $(ARGS)

.PHONY: chart
chart: $(if $(PROGRAM),,build) ## Test the Helm chart on a Kubernetes control plane, as root; ARGS selects from Values, Standalone, Cluster
	@source dev/scripts/env.sh; dev/scripts/chart.sh "$(or $(PROGRAM),$$CARGO_TARGET_DIR/release/stripped/millrace)" $(ARGS)

.PHONY: monitoring
monitoring: $(if $(PROGRAM),,build) ## Test the alerts with promtool, and the alerts and the dashboard on a Prometheus that scrapes a cluster
	@source dev/scripts/env.sh; dev/scripts/monitoring.sh "$(or $(PROGRAM),$$CARGO_TARGET_DIR/release/stripped/millrace)"

.PHONY: test
test: ## Run all tests, including saved simulator runs and short crash tests on a local directory and an S3 server
	@dev/scripts/test.sh $(ARGS)

.PHONY: clients
clients: deps ## Test S2's CLI and its Python and TypeScript SDKs against `millrace server` and `millrace lite`
	$(CARGO) build --locked -p millrace-server --bin millrace --example quickstart -p millrace-client --example first_records
	@S2=$$(dev/scripts/s2.sh) dev/scripts/env.sh bash -c 'dev/scripts/clients.sh "$$CARGO_TARGET_DIR/debug/millrace"'
	@S2=$$(dev/scripts/s2.sh) dev/scripts/env.sh bash -c 'dev/scripts/clients.sh "$$CARGO_TARGET_DIR/debug/millrace" lite'

.PHONY: browser
browser: deps ## Test the console, read links and the chat example in Chromium, slow tests included; ARGS go to Playwright
	$(if $(PROGRAM),,$(CARGO) build --locked -p millrace-server --bin millrace)
	@source dev/scripts/env.sh; dev/scripts/browser.sh "$(or $(PROGRAM),$$CARGO_TARGET_DIR/debug/millrace)" $(ARGS)

.PHONY: runbooks
runbooks: deps ## Follow docs/operate/runbooks.md on real nodes, and print commands and seconds: ARGS="-k restore"
	$(CARGO) build --locked -p millrace-server --bin millrace
	@dev/scripts/env.sh bash -c 'MILLRACE_BIN="$$CARGO_TARGET_DIR/debug/millrace" python3 -B server/tests/runbooks/test_runbooks.py $(ARGS)'

.PHONY: check
check: deps ## Check formatting, lint Rust, Python, shell and JavaScript, and type-check what `make run` builds
	@$(call timed,rustfmt) $(CARGO) fmt --all -- --check
	@$(call timed,other languages) dev/scripts/lint.sh
	@$(call timed,clippy) $(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	@$(call timed,clippy with planted bugs) $(CARGO) clippy --locked -p millrace-api -p millrace-sim --all-targets --features millrace-sim/bugs -- -D warnings
# Not --workspace: the simulator depends on the server's default features and would turn them back on.
	@$(call timed,the build of make run) $(CARGO) check --locked -p millrace-server --bin millrace --no-default-features

.PHONY: docs
docs: deps ## Regenerate the reference pages for settings, commands and metrics
	MILLRACE_UPDATE_DOCS=1 $(CARGO) test --locked --workspace reference_pages

.PHONY: fix
fix: deps ## Format the Rust code and apply clippy's automatic fixes
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

.PHONY: package
package: deps ## Build each crate from its package, and install the program with `cargo install --git`
	@dev/scripts/env.sh dev/scripts/package.sh $(ARGS)

.PHONY: crash
crash: ## Kill a node under load (kill -9), ROUNDS times each on a local directory and an S3 server
	@dev/scripts/crash.sh $(ROUNDS)

.PHONY: bucket
bucket: ## Kill a node with --metadata store ROUNDS times on an S3 server, supersede it, and check client histories (jepsen/README.md)
	@dev/scripts/bucket.sh $(or $(ARGS),bucket --kills $(ROUNDS))

.PHONY: stores
stores: ## Run storage conformance and crash tests on Azurite, Moto and s3rver; ARGS=azurite selects one
	@ROUNDS=$(ROUNDS) dev/scripts/stores.sh $(ARGS)

.PHONY: jepsen
jepsen: deps ## Inject faults into a live cluster and check client histories: ROUNDS=100 or ARGS="--minutes 10" (docs/internals/contributing.md)
	$(BUILD_FAULTS)
	@dev/scripts/env.sh bash -c '"$$CARGO_TARGET_DIR/faults/millrace-jepsen" live \
	  --millrace "$$CARGO_TARGET_DIR/faults/millrace" $(if $(ROUNDS),--rounds $(ROUNDS)) $(ARGS)'

.PHONY: copy
copy: deps ## Copy from `s2 lite` under writes and kills, then compare every record; ARGS="rate --mib 1024 --streams 8" measures
	$(NAMED) $(CARGO) build --locked --profile faults -p millrace-server --bin millrace -p millrace-jepsen --bin millrace-jepsen
	@S2=$$(dev/scripts/s2.sh) dev/scripts/env.sh bash -c 'python3 -B server/copy/live/run.py "$$CARGO_TARGET_DIR/faults/millrace" "$$S2" $(ARGS)'

.PHONY: hostile
hostile: deps ## Run misbehaving clients beside a well-behaved tenant, under a memory cap: ARGS="--only stall" (jepsen/README.md)
	$(BUILD_FAULTS)
	@dev/scripts/env.sh bash -c 'MILLRACE_BIN="$$CARGO_TARGET_DIR/faults/millrace" "$$CARGO_TARGET_DIR/faults/millrace-jepsen" hostile $(ARGS)'

.PHONY: memory
memory: deps ## Write 10 GiB to a node with 256 MiB and read them back with 100 readers; ARGS="--total-mib 1024" (jepsen/README.md)
	$(BUILD_HARNESS)
	@$(HARNESS) memory $(ARGS)

.PHONY: scale
scale: deps ## Autoscale a live cell from 3 to 8 to 3 nodes under load and kills, and draw PLOT; ARGS=--no-kills (jepsen/README.md)
	$(BUILD_HARNESS)
	@$(HARNESS) scale --plot "$(PLOT)" $(ARGS)

.PHONY: moves
moves: deps ## Measure a writer's pauses over 100 moves of its stream: ARGS="--rate 20" in MiB/s (docs/internals/benchmarks.md)
	$(BUILD_HARNESS)
	@$(HARNESS) measure hot-moves $(ARGS)

# Streams move throughout, except beside 030deb2, which cannot move them.
.PHONY: upgrade
upgrade: deps ## Test rolling upgrades and rollbacks under load, from each earlier release or from RELEASE (docs/internals/contributing.md)
	$(BUILD_FAULTS)
	@set -e; built=$$(source dev/scripts/env.sh; echo "$$CARGO_TARGET_DIR/faults"); \
	  export MILLRACE_BIN="$$built/millrace"; \
	  for release in $(RELEASE); do \
	    old=$$(dev/scripts/release.sh $$release); \
	    case $$release in 030deb2*) moves= ;; *) moves=--moves ;; esac; \
	    "$$built/millrace-jepsen" live --also "$$old" --nemesis release --workload followers,sessions --rounds $(ROUNDS) $$moves $(ARGS); \
	    "$$built/millrace-jepsen" measure upgrade --also "$$old" --rolls $(ROLLS) $$moves; \
	  done

.PHONY: sim
sim: deps ## Simulate a cluster with faults: the saved runs, or SEEDS=100..200 ARGS="--seconds 60" (docs/internals/contributing.md)
	$(CARGO) build --locked --profile sim -p millrace-sim
	@dev/scripts/env.sh bash -c '"$$CARGO_TARGET_DIR/sim/millrace-sim" bank --jobs "$$(nproc)" \
	  $(if $(SEEDS),--seeds $(SEEDS),--dir jepsen/sim/bank) $(ARGS)'

.PHONY: bugs
bugs: deps ## Enable each planted bug in turn and check that the simulator finds it
	$(CARGO) build --locked --profile sim -p millrace-sim --features bugs
	@dev/scripts/env.sh bash -c '"$$CARGO_TARGET_DIR/sim/millrace-sim" bugs --jobs "$$(nproc)" $(ARGS)'

.PHONY: night
night: deps ## Run new simulator seeds and live fault tests for HOURS=8, and save the failures
	$(BUILD_FAULTS)
	$(CARGO) build --locked --profile sim -p millrace-sim
	@dev/scripts/env.sh dev/scripts/night.sh $(HOURS)

.PHONY: model
model: deps ## Model-check the protocols; ARGS="seal --drop RULE" disables one rule (docs/internals/contributing.md)
	$(CARGO) run --locked -p millrace-model -- $(ARGS)

# The loads that wrk generates have a script each.
WRK_LOAD = $(filter unary churn,$(firstword $(ARGS)))
BENCH = $(if $(PROGRAM),MILLRACE="$(abspath $(PROGRAM))") dev/scripts/env.sh server/bench/others

.PHONY: bench
bench: deps ## Benchmark small appends against `s2 lite`, or ARGS=large, ciphers, unary or churn (server/bench/others/README.md)
	$(if $(PROGRAM),,$(CARGO) build --locked --release -p millrace-server)
ifeq ($(WRK_LOAD),)
	@S2=$$(dev/scripts/s2.sh) $(BENCH)/versus.py $(ARGS)
else
	@dev/scripts/deps.sh wrk
	@$(BENCH)/$(WRK_LOAD).py $(wordlist 2,$(words $(ARGS)),$(ARGS))
endif

.PHONY: fuzz
fuzz: deps ## Run each fuzz target for SECONDS_EACH seconds (needs nightly Rust and cargo-fuzz)
	@dev/scripts/fuzz.sh $(SECONDS_EACH)

.PHONY: clean
clean: ## Remove Cargo's build output; keep the cached RocksDB and S3 server
	cargo clean --target-dir "$$(source dev/scripts/env.sh; echo "$$CARGO_TARGET_DIR")"
