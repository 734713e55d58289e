# `make run` and `make test` are all that a fresh machine needs; the other targets are for daily work.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
# Said twice so that a failure of tools/setup ends the recipe.
DEPS = deps="$$(tools/setup)"; eval "$$deps"
RELEASE = $(DEPS); cargo build --locked --release --bin kontiki
DATA ?= default.etcd
SEEDS ?= 0..
# Built apart: with madsim nearly every crate is another.
SIM = CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-sim" RUSTFLAGS="--cfg madsim"

# What a recipe prints may be read by a script: `$(make build)`.
.SILENT:
.PHONY: help run build test test-build test-ignored test-deploy lint check fmt sim sim-build sim-test-build storm zoo demo bench fuzz mutants chaos upgrade judges
help: ## What there is
	grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 14

run: ## Build and serve on 127.0.0.1:2379 (data in ./default.etcd)
	$(RELEASE); echo "make: in another terminal: $$CARGO_TARGET_DIR/release/kontiki ctl put hello world" >&2; \
	exec "$$CARGO_TARGET_DIR/release/kontiki" --data-dir $(DATA)

build: ## Build the release binary and say where it is
	$(RELEASE); echo "$$CARGO_TARGET_DIR/release/kontiki"

test: ## All tests that need nothing but Rust; the others are listed as ignored
	$(DEPS); cargo test --locked --workspace; $(MAKE) --no-print-directory sim; \
	tools/sim-agree "$$CARGO_TARGET_DIR/debug/sim" "$$CARGO_TARGET_DIR-sim/sim/sim"

test-ignored: ## The tests that need real etcd, Go, root or another program: tools/install-test-deps gets these
	$(DEPS); ETCD_BIN="$${ETCD_BIN:-$$(tools/build-etcd)}"; export ETCD_BIN; \
	cargo test --locked --workspace --tests --no-fail-fast -- --ignored

# With the selection of `make test`; `cargo build` would build another binary, with other features.
test-build:
	$(DEPS); cargo test --locked --workspace --tests --no-run --quiet

test-deploy: test-build ## The Debian package and the plays, in containers; as root, after tools/install-test-deps
	$(DEPS); deploy/test "$$CARGO_TARGET_DIR/debug/kontiki"

sim: ## The simulator's slice: seeds on both drivers, each oracle against wrong histories
	$(DEPS); $(SIM) cargo test --locked --profile sim -p sim

sim-test-build:
	$(DEPS); $(SIM) cargo test --locked --profile sim -p sim --no-run --quiet

sim-build: ## Build the simulator and say where it is
	$(DEPS); $(SIM) cargo build --locked --profile sim -p sim; echo "$$CARGO_TARGET_DIR-sim/sim/sim"

storm: ## Seeds until Ctrl-C, or through SEEDS=A..B; [JOBS=1]
	$(DEPS); $(SIM) cargo build --locked --profile sim -p sim; \
	exec "$$CARGO_TARGET_DIR-sim/sim/sim" run --seeds "$(SEEDS)" --jobs "$(or $(JOBS),1)" --keep-going --coverage

zoo: ## Historic bugs, planted one by one: how many does the simulator catch
	$(DEPS); export CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-sim" RUSTFLAGS="--cfg madsim"; cargo build --locked --profile sim -p sim; \
	exec "$$CARGO_TARGET_DIR/sim/sim" zoo $(ZOO)

check: ## Formatting, lints, and whether the patches of the zoo apply
	$(DEPS); cargo fmt --all --check; cargo clippy --locked --workspace --all-targets -- -D warnings; \
	sim/zoo/check.sh --apply

lint: ## shellcheck, gofmt and go vet
	tools/lint

fuzz: ## Every fuzz target for a while: make fuzz SECONDS=600
	fuzz/run --seconds $(or $(SECONDS),60)

mutants: ## Which changes of the pure modules no test sees: make mutants [MUTANTS="raft lease/book"]
	fuzz/mutants $(MUTANTS)

chaos: ## Real members in namespaces under every fault: make chaos MINUTES=5 [MEMBERS=5] [SEED=7] [ETCD=/path/to/etcd]
	$(DEPS); $(if $(ETCD),,cargo build --locked --release --bin kontiki;) \
	KONTIKI_BIN="$(or $(ETCD),$$CARGO_TARGET_DIR/release/kontiki)" KONTIKI_CHAOS_SEED="$(or $(SEED),$$(date +%s))" \
	KONTIKI_CHAOS_SECONDS=$$((60 * $(or $(MINUTES),3))) KONTIKI_CHAOS_CALM=40 KONTIKI_CHAOS_MEMBERS=$(or $(MEMBERS),3) \
	KONTIKI_CHAOS_HISTORY="$$CARGO_TARGET_DIR/chaos" cargo test --locked --test kill9 -- --ignored --exact chaos::chaos --nocapture

upgrade: ## Members go from an older release to this build and back, under faults: make upgrade BEFORE=/path/to/kontiki
	$(DEPS); KONTIKI_BIN_BEFORE="$(or $(realpath $(BEFORE)),$(error BEFORE has to name the binary of an older release))" \
	cargo test --locked --test kill9 -- --include-ignored --nocapture

judges: ## etcd's and Kubernetes' own tests, with Go: make judges [SUITE="common e2e kubernetes robustness"] [TESTS=REGEX]
	$(RELEASE); k="$$CARGO_TARGET_DIR/release/kontiki"; cd tests/go; worse=0; \
	for suite in $(or $(SUITE),common e2e kubernetes robustness); do \
	go run . -server "$$k" -ctl "$$k" -utl "$$k" -out "$$CARGO_TARGET_DIR/judges" "$$suite" '$(TESTS)' || worse=1; done; exit $$worse

fmt: ## Format
	cargo fmt --all

demo: ## Three members on loopback, until Ctrl-C
	$(RELEASE); exec tools/demo "$$CARGO_TARGET_DIR/release/kontiki"

bench: ## Against real etcd: make bench ETCD=/path/to/etcd
	$(RELEASE); exec python3 tools/bench/compare.py --etcd "$(ETCD)" --kontiki "$$CARGO_TARGET_DIR/release/kontiki"
