# Everything a developer runs. Cargo is called through scripts/env.sh, which decides where its output goes and which
# RocksDB it links; call it the same way for anything that is not here: scripts/env.sh cargo …

SHELL := /bin/bash
.DEFAULT_GOAL := help

# What `run` builds: `quick`, or `release` for the program of `make build`, which takes three times as long to compile.
PROFILE ?= quick
# Further arguments: make run ARGS="--http-addr 127.0.0.1:9000", make test ARGS="-p millrace-wal"
ARGS ?=
# Kills per store of `make crash`.
ROUNDS ?= 200
# Rounds of `make jepsen`; empty for five minutes.
jepsen: ROUNDS :=
stores: ROUNDS := 3
# `make upgrade`: the releases that nodes begin with, one after the other; rounds, and how often all change and go back while pauses are measured.
RELEASE ?= $(notdir $(wildcard releases/*))
upgrade: ROUNDS := 2
ROLLS ?= 10
# Seeds of `make sim`: the first, and the one behind the last; empty for the runs in jepsen/sim/bank.
SEEDS ?=
# Of `make night`.
HOURS ?= 8
# Seconds per target of `make fuzz`.
SECONDS_EACH ?= 60

CARGO := scripts/env.sh cargo
# What a program for others says it is: `millrace cluster upgrade` shows it.
NAMED = MILLRACE_COMMIT="$$(git describe --always --dirty --abbrev=7 --exclude='*')"

.PHONY: help
help: ## What there is
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: deps
deps: ## Install what the machine lacks besides Rust
	@scripts/deps.sh build

.PHONY: run
run: deps ## Build and start a node: data in ./millrace-data, HTTP on 127.0.0.1:8080
	$(CARGO) run --locked --profile $(PROFILE) $(if $(filter quick,$(PROFILE)),--no-default-features) \
	  -p millrace-server --bin millrace -- dev $(ARGS)

.PHONY: build
build: deps ## Build the release binary, with its debug information beside it, and say where it is
	$(NAMED) $(CARGO) build --locked --release -p millrace-server
	@scripts/env.sh scripts/strip.sh release

.PHONY: test
test: ## All tests, with the simulator's bank of runs and short crash runs on a local directory and a real S3 server
	@scripts/test.sh $(ARGS)

.PHONY: clients
clients: deps ## S2's command and its SDKs for Python and TypeScript against a node
	$(CARGO) build --locked -p millrace-server --bin millrace
	@S2=$$(scripts/s2.sh) scripts/env.sh bash -c 'scripts/clients.sh "$$CARGO_TARGET_DIR/debug/millrace"'

.PHONY: check
check: deps ## Formatting and lints, as strict as it gets
	$(CARGO) fmt --all -- --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	$(CARGO) clippy --locked -p millrace-sim --all-targets --features bugs -- -D warnings

.PHONY: fix
fix: deps ## Mend formatting and what clippy can mend
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

.PHONY: package
package: deps ## Build as others do: each crate from its package, and the program by `cargo install --git`
	@scripts/env.sh scripts/package.sh $(ARGS)

.PHONY: crash
crash: ## kill -9 under load, ROUNDS times on a local directory and on a real S3 server
	@scripts/crash.sh $(ROUNDS)

.PHONY: stores
stores: ## Every promise of a store, and kill -9, on other implementations: Azurite, Moto, s3rver; ARGS=azurite for one
	@ROUNDS=$(ROUNDS) scripts/stores.sh $(ARGS)

.PHONY: jepsen
jepsen: deps ## Faults on a live cluster, judged by what clients saw: ROUNDS=100, or ARGS="--minutes 10 …" (docs/testing.md)
	$(NAMED) $(CARGO) build --locked --release -p millrace-server --bin millrace -p millrace-jepsen --bin millrace-jepsen
	@scripts/env.sh bash -c '"$$CARGO_TARGET_DIR/release/millrace-jepsen" live \
	  --millrace "$$CARGO_TARGET_DIR/release/millrace" $(if $(ROUNDS),--rounds $(ROUNDS)) $(ARGS)'

.PHONY: upgrade
upgrade: deps ## A cluster changes from each earlier release, or from RELEASE, to this program and back, under load (docs/testing.md)
	$(NAMED) $(CARGO) build --locked --release -p millrace-server --bin millrace -p millrace-jepsen --bin millrace-jepsen
	@set -e; built=$$(source scripts/env.sh; echo "$$CARGO_TARGET_DIR/release"); \
	  export MILLRACE_BIN="$$built/millrace"; \
	  for release in $(RELEASE); do \
	    old=$$(scripts/release.sh $$release); \
	    "$$built/millrace-jepsen" live --also "$$old" --nemesis release --workload followers,sessions --rounds $(ROUNDS) $(ARGS); \
	    "$$built/millrace-jepsen" measure upgrade --also "$$old" --rolls $(ROLLS); \
	  done

.PHONY: sim
sim: deps ## A simulated cluster under faults, for the bank of runs or SEEDS=100..200 ARGS="--seconds 60" (docs/testing.md)
	$(CARGO) build --locked --profile sim -p millrace-sim
	@scripts/env.sh bash -c '"$$CARGO_TARGET_DIR/sim/millrace-sim" bank --jobs "$$(nproc)" \
	  $(if $(SEEDS),--seeds $(SEEDS),--dir jepsen/sim/bank) $(ARGS)'

.PHONY: bugs
bugs: deps ## Break the rules of the design one by one, and see that the simulator finds each
	$(CARGO) build --locked --profile sim -p millrace-sim --features bugs
	@scripts/env.sh bash -c '"$$CARGO_TARGET_DIR/sim/millrace-sim" bugs --jobs "$$(nproc)" $(ARGS)'

.PHONY: night
night: deps ## Search for HOURS=8 with new seeds and new rounds of live clusters, and keep what fails
	$(NAMED) $(CARGO) build --locked --release -p millrace-server --bin millrace -p millrace-jepsen --bin millrace-jepsen
	$(CARGO) build --locked --profile sim -p millrace-sim
	@scripts/env.sh scripts/night.sh $(HOURS)

.PHONY: model
model: deps ## Every order of the steps in which a channel changes hands, or ARGS="seal --drop RULE" (docs/testing.md)
	$(CARGO) run --locked -p millrace-model -- $(ARGS)

.PHONY: bench
bench: deps ## Measure beside `s2 lite`: small appends, then the load of `s2 bench` with ARGS
	$(CARGO) build --locked --release -p millrace-server
	@S2=$$(scripts/s2.sh) scripts/env.sh bench/others/versus.py
	@scripts/env.sh scripts/bench.sh $(ARGS)

.PHONY: fuzz
fuzz: deps ## Each fuzz target for SECONDS_EACH (needs nightly Rust and cargo-fuzz)
	@scripts/fuzz.sh $(SECONDS_EACH)

.PHONY: clean
clean: ## Remove Cargo's output; RocksDB and the S3 server stay in the cache
	cargo clean --target-dir "$$(source scripts/env.sh; echo "$$CARGO_TARGET_DIR")"
