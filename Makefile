# Everything a developer runs. To run Cargo yourself with the same output directory and RocksDB: dev/scripts/env.sh cargo …

SHELL := /bin/bash
.DEFAULT_GOAL := help

# Further arguments: make run ARGS="--http-addr 127.0.0.1:9000", make test ARGS="-p millrace-wal"
ARGS ?=
# The `millrace` to package, measure or test; empty to build it. `make dist` takes one per architecture: PROGRAM=a:b
PROGRAM ?=
# For `make build` and `make dist`. On x86-64, it can also be arm64 or "amd64 arm64".
HOST_ARCH := $(if $(filter aarch64 arm64,$(shell uname -m)),arm64,amd64)
ARCH = $(HOST_ARCH)
# For `make night`.
HOURS ?= 8

ENV := source dev/scripts/env.sh;
NATIVE = $(filter $(HOST_ARCH),$(ARCH))
CROSS = $(filter-out $(HOST_ARCH),$(ARCH))
BUILT = $(patsubst %,$$CARGO_TARGET_DIR/%/release/stripped/millrace,$(if $(NATIVE),.) $(if $(CROSS),aarch64-unknown-linux-gnu))
RELEASE_PROGRAM = "$(or $(PROGRAM),$(subst $() ,:,$(strip $(BUILT))))"
PARTS := $(filter-out check test,$(shell sed -n 's/^part_\([a-z-]*\).*/\1/p' dev/scripts/parts.sh))

.PHONY: help deps run test check verify night fix docs build dist dist-check bench clean $(PARTS)

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' Makefile
	@printf '\nEach part of `make verify` is also a target, such as: make bugs ARGS="--only ack-before-durable"\n'

deps:
	@dev/scripts/deps.sh build

run: deps ## Build and start a node, with data in ./millrace-data and HTTP on 127.0.0.1:8080
	@$(ENV) with_commit build_dev && exec "$$CARGO_TARGET_DIR/debug/millrace" dev $(ARGS)

test: ## Run the tests for every change; ARGS go to Cargo: "-p millrace-wal", "--test cluster"
	@dev/scripts/test.sh $(ARGS)

check: ## Check formatting, and lint Rust, Python, shell and JavaScript
	@dev/scripts/parts.sh check

verify: ## Run every check, with a time for each part; ARGS selects parts, and ARGS=--list describes them
	@dev/scripts/verify.sh $(ARGS)

$(PARTS):
	@dev/scripts/parts.sh $@ $(ARGS)

night: checks-build ## Run new simulator seeds, live faults and forwarded suites for HOURS=8, and save the failures
	@dev/scripts/night.sh $(HOURS)

fix: deps ## Format the Rust code and apply clippy's automatic fixes
	$(ENV) clippy --fix --allow-dirty --allow-staged
	cargo fmt --all

docs: ## Regenerate the reference pages for settings, commands and metrics
	MILLRACE_UPDATE_DOCS=1 dev/scripts/test.sh --tests reference_pages

build: deps ## Build the release binary and its debug symbols, and print the path; ARCH=arm64 cross-compiles
	$(if $(filter-out arm64,$(CROSS)),$(error cannot build for "$(CROSS)": this machine builds for $(sort $(HOST_ARCH) arm64)))
	$(if $(CROSS),@dev/scripts/deps.sh cross && { $(ENV) target_arm64 && build_release; })
	$(if $(NATIVE),@dev/scripts/env.sh build_release)

dist: $(if $(or $(PROGRAM),$(if $(ARGS),$(if $(filter-out client,$(ARGS)),,only))),,build) ## Package the release binary, or PROGRAM, in ./dist; ARGS selects from tarball, deb, image, wheel, npm, client
	@$(ENV) dev/scripts/dist/build.sh $(RELEASE_PROGRAM) dist $(ARGS)

dist-check: ## Install and use everything in ./dist, as root; ARGS selects from tarball, wheel, npm, client, deb, image, compose, cargo, arm
	@dev/scripts/dist/check.sh dist $(ARGS)

bench: $(if $(PROGRAM),,$(if $(filter -h --help,$(or $(ARGS),-h)),,build)) ## Run the benchmark that ARGS names, or list them (dev/bench/README.md)
	@$(ENV) MILLRACE=$(RELEASE_PROGRAM) python3 -B dev/bench/run.py $(ARGS)

clean: ## Remove Cargo's build output; keep the cached RocksDB and test tools
	$(ENV) cargo clean
