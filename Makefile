# Two commands do everything: `make demo` shows it, `make test` checks it. Both install what is missing, as root.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.ONESHELL:
.PHONY: demo test unit end-to-end sim mutants fuzz chaos bench-store bench-schedule bench-deploy build install fmt lint clean help

help: ## This list
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' Makefile | expand -t 14

demo: install ## Make a three-node cluster on this machine, run a shop on it, kill the leader's host
	@tools/demo

test: install ## Everything that must hold
	@$(MAKE) --no-print-directory lint
	$(MAKE) --no-print-directory unit
	$(MAKE) --no-print-directory end-to-end

unit: install ## The tests of every crate
	@tools/engine
	tools/build >/dev/null
	for cluster in /var/lib/quorate-dev "$${XDG_STATE_HOME:-$$HOME/.local/state}/quorate-dev"; do
	  if [ -e "$$cluster" ]; then
	    echo "The cluster that quorate dev up left is removed: the tests make their own on the same addresses" >&2
	    "$$(tools/build)" dev down
	  fi
	done
	. tools/env
	cargo test --workspace --no-fail-fast

SEEDS ?= 1..200
sim: install ## Simulated runs with SEEDS=1..200, or as many as you like
	@. tools/env
	export SEEDS="$(SEEDS)"
	cargo test -p quorate-tests --test sim -- random_faults

mutants: install ## Stores with known bugs, each of which the simulation must notice
	@. tools/env
	cargo test -p quorate-tests --features mutants --test mutants -- --nocapture

SECONDS ?= 60
fuzz: install ## libFuzzer on all readers of bytes, or TARGETS="frames backups", each for SECONDS=60
	@tools/fuzz $(SECONDS) $(TARGETS)

MINUTES ?= 5
SEED ?= 1
chaos: install ## Faults of real processes on real disks, for MINUTES=5, chosen by SEED=1
	@tools/install chaos
	$(if $(ETCD),tools/install etcd)
	tools/chaos --minutes $(MINUTES) --seed $(SEED) $(if $(ONLY),--only $(ONLY)) $(if $(ETCD),--etcd)

bench-store: install ## The store against Debian's etcd, in one run: 45 minutes, QUICK=1 a few minutes
	@tools/install etcd
	tools/bench-store $(if $(QUICK),--quick)

bench-schedule: install ## How quickly pods get their nodes, on 100, 1,000 and 5,000 simulated ones
	@. tools/env
	cargo run --release -p quorate-bench --bin bench-schedule

bench-deploy: install ## Quorate beside Docker Swarm on three real hosts: at most 40 minutes, QUICK=1 at most 5
	@tools/bench-deploy $(if $(QUICK),--quick)

end-to-end: install ## The demo's claims, on three real hosts with real Docker Engines, twice
	@if [ "$$(id -u)" != 0 ]; then
	  echo "error: the end-to-end test did not run" >&2
	  echo "  because: it makes network namespaces and Docker Engines, which only root may" >&2
	  echo "  hint: run make test as root" >&2
	  exit 1
	fi
	tools/demo
	tools/demo --down # on what the first one left, without the host that it switched off

build: install ## The quorate binary as released, for machines of your own
	@. tools/env
	cargo build --release --bin quorate
	echo "$$CARGO_TARGET_DIR/release/quorate"

install: ## What the machine lacks
	@tools/install

fmt: ## Format the code
	@cargo fmt --all

lint: install ## Formatting and clippy
	@. tools/env
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings

clean: ## Remove what was compiled; RocksDB stays
	@. tools/env
	cargo clean
