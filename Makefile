# `make help` lists the targets. When run as root, they install the packages that they need.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.ONESHELL:
.DEFAULT_GOAL := help
# No target is a file.
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

# Cargo's profile for `demo` and `test`, which share one build. `dev` takes twice as long to compile,
# and runs faster. The other targets always use it.
PROFILE = unoptimized
# Build scripts may watch a variable of this name, and would run again for the next target.
unexport PROFILE

# Only `test-all` and the benchmarks' own targets build the benchmarks.
ALL_CRATES := --workspace --exclude quorate-bench
NEXTEST := cargo nextest run $(ALL_CRATES)
BENCH_FEATURES := --features quorate-bench/daemons
CLIPPY_FLAGS := -- -D warnings

# The tests of `make test`, as a filter of nextest, and the binaries that hold them.
MAIN_TESTS := $(shell sed 1d .config/main-tests.txt)
MAIN_BINARIES := --lib --test repo --test contracts --test sim --test e2e
# The further host tests of `.ci/run`: a project comes back with its data after a bad release or a lost machine.
RECOVERY_TESTS := test(/^(compose_rollbacks::(rollback|restore)_|standby::databases_fail_over_)/)

# Build scripts compile these, so cargo does not know them.
PROGRAMS := node/runtime/docker/pause/main.rs node/runtime/monitor/program/main.rs

##@ Start here

demo: ## Run the shop on three hosts on this machine, then cut the power of the one with its data; needs root; takes RUNTIME=native
	@tools/install demo
	QUORATE_PROFILE=$(PROFILE) tools/demo

check: $(if $(CRATE),,lint) nextest ## Lint, and run the tests that need neither root nor Docker; CRATE=control checks one crate
ifdef CRATE
	@package=$$(tools/crate "$(CRATE)")
	tools/install build
	. tools/env
	cargo clippy --package "$$package" --all-targets $(CLIPPY_FLAGS)
	cargo nextest run --package "$$package" --lib --profile check $(ARGS)
else
	@. tools/env
	$(NEXTEST) --lib --test repo --test contracts --test sim --profile check $(ARGS)
endif

test: ## Run the unit tests, the scenarios, and host tests of the main paths; needs root
	@tools/install test
	tools/kubectl
	$(MAKE) --no-print-directory nextest
	export QUORATE_PROFILE=$(PROFILE)
	. tools/env
	cargo build --profile $(PROFILE) $(ALL_CRATES) --bin quorate --bin quorate-remote $(MAIN_BINARIES)
	tools/engine
	# Unoptimised, the properties' full numbers of cases would take a third of the run.
	[ $(PROFILE) = dev ] || export PROPTEST_CASES=16
	$(NEXTEST) --cargo-profile $(PROFILE) $(MAIN_BINARIES) -E '$(MAIN_TESTS)' $(ARGS)

fmt: ## Format the code
	@cargo fmt --all
	rustfmt --edition 2024 $(PROGRAMS)

build: prerequisites ## Build the release binary
	@. tools/env
	cargo build --release -p quorate --bin quorate
	echo "$$CARGO_TARGET_DIR/release/quorate"

docs: ## Build the manual as a website with search
	@tools/docs

help: ## List the targets
	@sed -n -e 's/^##@ \(.*\)/\n\1/p' -e 's/^\([a-z-]*\):.*## /  \1\t/p' Makefile | sed 1d | expand -t 22

##@ Before a merge or a release

check-docs: ## Check the docs and the layout, without building the product
	@CARGO_TARGET_DIR=$$(tools/target) cargo test --quiet --package quorate-repo --test repo $(ARGS)

test-only: test-services build-tests ## Run the tests that ARGS selects, such as ARGS=rollout; needs root
	@. tools/env
	$(NEXTEST) $(ARGS)

ci: ## Run `.ci/run`, which has `test`, the simulations, real processes and the linters, then a host test of every feature; needs root
	@.ci/run
	CARGO_INCREMENTAL=0 $(MAKE) --no-print-directory feature-tests

test-all: old-binaries ci ## Run `ci`, all host tests on both runtimes, `test-upgrade` from OLD="a b", `deny` and `test-long`; needs root
	@$(MAKE) --no-print-directory --keep-going test-hosts test-benchmarks test-upgrade deny test-long

##@ Special test suites

SEEDS ?= 1..200
sim: prerequisites nextest ## Run the randomised simulations, except that of releases, for SEEDS=1..200
	@. tools/env
	export SEEDS="$(SEEDS)"
	$(NEXTEST) --test sim --ignore-default-filter -E 'test(random_faults) - test(/^releases::/)' --no-capture

sim-releases: prerequisites ## Run the simulation of releases for SEEDS=1..200, in an optimised build
	@. tools/env
	export SEEDS="$(SEEDS)"
	cargo test --profile sweep $(ALL_CRATES) --test sim -- releases::long_rollback --nocapture

mutants: prerequisites ## Check that the store simulation detects each injected bug
	@. tools/env
	cargo test -p quorate-tests --features mutants --test mutants -- --nocapture

SECONDS ?= 60
fuzz: prerequisites ## Fuzz all parsers, or TARGETS="frames backups", for SECONDS=60 each
	@tools/fuzz $(SECONDS) $(TARGETS)

MINUTES ?= 5
SEED ?= 1
FAULTS ?= 10
ON ?= $(if $(ONLY)$(ETCD),store,store hosts)
chaos: $(addprefix chaos-,$(ON)) ## Inject faults ON="store hosts" for MINUTES=5 each, and FAULTS=10 lasting ones, chosen by SEED=1; needs root

conformance: prerequisites ## Run the Kubernetes conformance suite on three hosts, or the tests that match FOCUS=regex; needs root; takes RUNTIME=native
	@tools/conformance/test "$${FOCUS:-}"

test-apps: ## Run Patroni, etcd, Spark and other real programs through a fault each, or ONLY=etcd,valkey; needs root
	@tools/install apps
	tests/apps/run $(ONLY)

test-upgrade: old-binaries prerequisites build-tests ## Test the upgrade from each binary in OLD="a b"; needs root
	@. tools/env
	last=$$(ls tests/golden | grep '^[0-9]' | sort --version-sort | tail -n 1)
	for binary in $(OLD); do
	  # A running cluster upgrades from the last release, and is refused from an earlier one.
	  other=$$([[ $$("$$binary" --version) == "quorate $$last."* ]] && echo refusal || echo rolling)
	  OLD="$$(realpath "$$binary")" $(NEXTEST) --test e2e --profile upgrade --run-ignored only -E "not test(::$$other::)"
	done

test-vm: ## Install the x86-64 .deb, or DEB=path, in Debian VMs and reboot them; needs root; ONLY=native runs one group; KEEP_GOING=1
	@deb="$(DEB)"
	if [ -z "$$deb" ]; then deb=$$(echo "$$(tools/package x86_64-unknown-linux-gnu)"/quorate_*_amd64.deb); fi
	tools/vm/test "$$deb"

test-vm-replicated: ## Test a database on a replicated volume in two VMs, with ROUNDS=20 faults; needs root; takes DEB=path and ONLY="faults drain"
	@deb="$(DEB)"
	if [ -z "$$deb" ]; then deb=$$(echo "$$(tools/package x86_64-unknown-linux-gnu)"/quorate_*_amd64.deb); fi
	SEED=$(SEED) tools/vm/cluster test "$$deb" $(ONLY)

test-long: test-services build-tests ## Run the slow tests, mutants, fuzzing, chaos, conformance and the VM tests; needs root
	@. tools/env
	tools/unpack-debian-13 restic restic >/dev/null
	PATH=$$(tools/rclone):$$PATH $(NEXTEST) --profile long
	DRBD_SEEDS=60000 $(NEXTEST) --lib --run-ignored all -E 'package(quorate-drbd)'
	$(MAKE) --no-print-directory --keep-going mutants fuzz chaos conformance test-vm test-vm-replicated

##@ Linters

lint: ## Check formatting and run clippy
	@tools/install build
	cargo clippy --version >/dev/null && cargo fmt --version >/dev/null || rustup component add clippy rustfmt
	. tools/env
	cargo fmt --all --check
	rustfmt --edition 2024 --check $(PROGRAMS)
	cargo clippy --workspace --all-targets --all-features $(CLIPPY_FLAGS)

lint-scripts: ## Run shellcheck, ruff and mypy, and check the third-party notices
	@tools/lint-scripts
	tools/third-party check

lint-workflows: ## Check the workflows for GitHub; needs actionlint
	@actionlint

deny: cargo-deny ## Check the dependencies for banned crates and licences
	@cargo deny check --hide-inclusion-graph bans licenses

advisories: cargo-deny ## Check the dependencies against the RustSec database; needs the internet
	@cargo deny check advisories

##@ Benchmarks

bench-api: prerequisites ## Benchmark the API against kube-apiserver: 10 minutes
	@tools/bench-api

bench-store: prerequisites ## Benchmark the store against etcd: 45 minutes, or a few with QUICK=1
	@tools/install etcd
	tools/bench-store $(if $(QUICK),--quick)

bench-control: prerequisites ## Benchmark the controllers at up to 30,000 pods, or 3,000 with QUICK=1
	@. tools/env
	cargo build --release $(BENCH_FEATURES) --bin quorate --bin bench-control
	"$$CARGO_TARGET_DIR/release/bench-control" $(if $(QUICK),--quick)

bench-fleet: prerequisites ## Benchmark 3 members with 100 and 1,000 workers, or only 100 with QUICK=1; needs root
	@. tools/env
	cargo build --release $(BENCH_FEATURES) --bin quorate --bin bench-fleet
	"$$CARGO_TARGET_DIR/release/bench-fleet" $(if $(QUICK),--workers 100) $(ARGS)

bench-schedule: prerequisites ## Benchmark the scheduler on 100, 1,000 and 5,000 simulated nodes
	@. tools/env
	cargo run --release -p quorate-bench --bin bench-schedule

bench-deploy: prerequisites ## Benchmark deployments with both runtimes against Docker Swarm and crun, or less with QUICK=1, ONLY=one,many or SUBJECTS=native; needs root
	@tools/bench-deploy $(if $(QUICK),--quick) $(if $(ONLY),--only $(ONLY)) $(if $(SUBJECTS),--subjects $(SUBJECTS)) $(ARGS)

bench-network: prerequisites ## Benchmark the pod network, Services, Ingress and DNS, or ONLY=local,dns: 6 minutes; needs root
	@tools/install network
	tools/bench-network

bench-volumes: prerequisites ## Benchmark volume moves, backups and standbys against rsync and restic by hand: 30 minutes; needs root
	@tools/bench-volumes $(ARGS)

bench-replicated: ## Benchmark pgbench on a replicated volume against DRBD by hand, in two VMs; needs root; takes DEB=path
	@$(MAKE) --no-print-directory test-vm-replicated ONLY=benchmark

##@ Packages and releases

TARGETS_OF_ARCH = $(addsuffix -unknown-linux-gnu,$(ARCH))
# A trial has a directory of its own, so that nobody takes it for the real thing.
TRIAL = $(if $(QUICK),CARGO_PROFILE_RELEASE_LTO=thin OUT="$${OUT:-$$(tools/target)/$@s/quick}")

package: ## Build a .deb, an .rpm and a tarball for x86-64 and arm64, or for ARCH=x86_64 or aarch64; QUICK=1 for a trial with thin LTO
	@$(TRIAL) tools/package $(TARGETS_OF_ARCH)

client: ## Build the tarball of the client for this machine, also on macOS, or for TARGET=a Rust target
	@$(TRIAL) tools/package-client $(TARGET)

release: ## Write the packages, the clients, an SBOM, install.sh and checksums that KEY=file signs; takes ARCH and QUICK
	@$(TRIAL) tools/release $(TARGETS_OF_ARCH)

publish: ## Upload the release in OUT=directory to GitHub, as a draft for TAG=v1.2.3; needs gh
	@gh release create "$${TAG:?}" --draft --verify-tag --title "Quorate $${TAG#v}" --notes "See CHANGELOG.md." "$${OUT:?}"/*

hot-functions: prerequisites ## Record which functions a node runs, for the layout of the release binary; needs root
	@tools/hot-functions/record

##@ This machine

prerequisites: ## Install the Debian packages that the build, the unit tests and the benchmarks need
	@tools/install

clean: ## Remove build output, except the compiled RocksDB
	@. tools/env
	cargo clean

# The steps of the targets above. `make help` omits them.

# What `.ci/run` adds to `test`.
further-tests: test-services build-tests
	@tools/test-apt
	tools/test-install
	. tools/env
	$(NEXTEST) -E 'not ($(MAIN_TESTS)) & (not binary(e2e) | $(RECOVERY_TESTS))'

# What `ci` adds to `.ci/run`.
feature-tests: test-services build-tests
	@. tools/env
	$(NEXTEST) -E 'binary(e2e) - ($(MAIN_TESTS)) - $(RECOVERY_TESTS)'

test-hosts: test-services build-tests
	@. tools/env
	hosts='binary(e2e) - test(/::long_/)'
	$(NEXTEST) --test e2e --ignore-default-filter -E "$$hosts - default()"
	QUORATE_TEST_RUNTIME=docker $(NEXTEST) --test e2e --ignore-default-filter -E "$$hosts - test(/^native::/)"

test-benchmarks: nextest
	@. tools/env
	cargo nextest run --workspace $(BENCH_FEATURES) -E 'package(quorate-bench)'

chaos-store:
	@tools/install ci
	$(if $(ETCD),tools/install etcd)
	tools/chaos --minutes $(MINUTES) --seed $(SEED) $(if $(ONLY),--only $(ONLY)) $(if $(ETCD),--etcd)

chaos-hosts: prerequisites build-tests
	@tools/install ci
	. tools/env
	MINUTES=$(MINUTES) SEED=$(SEED) FAULTS=$(FAULTS) $(NEXTEST) --test e2e --profile chaos --run-ignored only --no-capture

test-services:
	@tools/install ci
	tools/kubectl
	tools/unpack-debian-13 compose docker-compose >/dev/null
	tools/unpack-debian-13 prometheus prometheus promtool >/dev/null
	tools/engine

build-tests: nextest
	@. tools/env
	cargo build $(ALL_CRATES) --bin quorate --bin quorate-remote --tests

old-binaries:
	@for binary in $(or $(OLD),''); do
	  [ ! -f "$$binary" ] || [ ! -x "$$binary" ] || continue
	  echo "error: failed to prepare the upgrade test" >&2
	  echo "  because: '$$binary' in OLD is not an executable file" >&2
	  echo "  hint: name the binaries of earlier releases, as in OLD=\"0.4.0/quorate 0.5.0/quorate\"" >&2
	  exit 2
	done

nextest:
	@cargo nextest --version >/dev/null 2>&1 || CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
	  cargo install --locked --debug cargo-nextest --version 0.9.143 --no-default-features --features default-no-update

cargo-deny:
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked --debug cargo-deny --version 0.19.0
