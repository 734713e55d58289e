# `make run` and `make test` are all that a fresh machine needs; the other targets are for daily work.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
# In two steps, so that a failure of tools/setup ends the recipe.
SETUP = setup="$$(tools/setup)"; eval "$$setup"
# Both optimized binaries link the same dependencies, which have machine code for QUICK and bitcode for RELEASE's LTO.
OPTIMIZED = $(SETUP); RUSTFLAGS="$${RUSTFLAGS:-} -Cembed-bitcode=yes" cargo rustc --locked --profile quick --bin kontiki
QUICK = $(OPTIMIZED)
RELEASE = $(OPTIMIZED) --config tools/release.toml -- -Clto=thin; install -D "$$CARGO_TARGET_DIR"/{quick,release}/kontiki
DATA ?= default.etcd
DIST ?= target/dist
SEEDS ?= 0..
NODE_MODULES = console/node_modules/.package-lock.json
# In a target directory of its own: with madsim nearly every crate is another.
SIM = CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-sim" RUSTFLAGS="--cfg madsim"
# Tests of real processes often wait for timeouts, so more of them run at once than a small machine has cores.
export RUST_TEST_THREADS ?= $(shell echo $$(($$(nproc) + 2)))

# What a recipe prints may be read by a script: `$(make build)`.
.SILENT:
.PHONY: help run build test test-build test-ignored test-deploy test-upgrade lint check semver reference fmt sim sim-build sim-test-build
.PHONY: quick quick-check seed dist test-dist
.PHONY: console test-console storm sim-coverage zoo demo bench fuzz mutants chaos upgrade conformance judges clients
help: ## List the targets
	grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 14

run: ## Build and serve on 127.0.0.1:2379 (data in ./default.etcd)
	$(QUICK); echo "make: in another terminal: $$CARGO_TARGET_DIR/quick/kontiki ctl put hello world" >&2; \
	echo "make: in a browser: http://127.0.0.1:2379/console" >&2; \
	exec "$$CARGO_TARGET_DIR/quick/kontiki" --data-dir $(DATA) --enable-console

build: ## Build the release binary with the cached RocksDB, and print its path
	$(RELEASE); echo "$$CARGO_TARGET_DIR/release/kontiki"

dist: ## Pack the binary of `make build` as an archive, a Debian package and an image: make dist [DIST=target/dist] [BINARY=FILE]
	tools/dist --check; $(if $(BINARY),,$(RELEASE);) tools/dist "$(or $(BINARY),$$CARGO_TARGET_DIR/release/kontiki)" "$(DIST)"

quick: ## Build the binary of `make run`, which is optimized but quick to rebuild, and print its path
	$(QUICK); echo "$$CARGO_TARGET_DIR/quick/kontiki"

demo: ## Three members on loopback, until Ctrl-C
	$(QUICK); exec tools/demo "$$CARGO_TARGET_DIR/quick/kontiki"

test: ## Tests, doctests and examples that need nothing but Rust; the others are listed as ignored
	$(SETUP); cargo test --locked --workspace; \
	data="$$(mktemp -d)"; trap 'rm -rf "$$data"' EXIT; "$$CARGO_TARGET_DIR/debug/examples/embed" "$$data"; \
	$(MAKE) --no-print-directory sim; tools/sim-agree "$$CARGO_TARGET_DIR/debug/sim" "$$CARGO_TARGET_DIR-sim/sim-test/sim"

quick-check: ## For a small change: rustfmt, clippy, the tests without processes, and a few seeds
	$(SETUP); cargo fmt --all --check; sim/zoo/check.sh --apply; cargo clippy --locked --workspace --lib --bins --examples -- -D warnings; \
	cargo test --locked --workspace --quiet --lib --test core --test tidy; $(MAKE) --no-print-directory seed SEEDS=0..20

test-ignored: ## The tests that need real etcd, Go, root or another program: tools/install-test-deps gets these
	$(SETUP); ETCD_BIN="$${ETCD_BIN:-$$(tools/build-etcd)}"; export ETCD_BIN; \
	cargo test --locked --workspace --tests --no-fail-fast -- --ignored; go test -C tools/bench .; \
	KONTIKI_BIN="$$(realpath "$$CARGO_TARGET_DIR/debug/kontiki")" go test -C tests/go -count=1 ./apiserver

# With the selection of `make test`; `cargo build` would build another binary, with other features.
test-build:
	$(SETUP); cargo test --locked --workspace --no-run --quiet

test-deploy: test-build ## The Debian package and the playbooks, in containers; as root, after tools/install-test-deps
	$(SETUP); deploy/test "$$CARGO_TARGET_DIR/debug/kontiki"

test-dist: test-build ## Pack the debug binary as `make dist` does, and start each part; as root, after tools/install-test-deps
	$(SETUP); work="$$(mktemp -d)"; trap 'rm -rf "$$work"' EXIT; strip -o "$$work/kontiki" "$$CARGO_TARGET_DIR/debug/kontiki"; \
	DPKG_DEB_COMPRESSOR_TYPE=none tools/dist "$$work/kontiki" "$$work" >/dev/null; deploy/dist-test "$$work"

test-console: test-build $(NODE_MODULES) ## The console in Chromium, with real members; after tools/install-test-deps
	$(SETUP); before="$$(tools/build-previous)"; \
	ASSETS=binary KONTIKI_BIN_BEFORE="$$before" KONTIKI_BIN="$$(realpath "$$CARGO_TARGET_DIR/debug/kontiki")" npm --prefix console test

sim: ## The simulator's tests, and the example that uses madsim
	$(SETUP); $(SIM) cargo test --locked --profile sim-test -p sim --test oracles --test runs; \
	MADSIM_TEST_SEED=0 MADSIM_TEST_NUM=10 $(SIM) cargo run --locked --profile sim-test -p kontiki --example simulate

sim-test-build:
	$(SETUP); $(SIM) cargo test --locked --profile sim-test -p sim --test oracles --test runs --no-run --quiet; \
	$(SIM) cargo build --locked --profile sim-test -p kontiki --example simulate --quiet

sim-build: ## Build the simulator and print its path
	$(SETUP); $(SIM) cargo build --locked --profile sim -p sim; echo "$$CARGO_TARGET_DIR-sim/sim/sim"

seed: ## Seeds on a simulator that is quick to rebuild: make seed SEEDS=7..8
	$(SETUP); $(SIM) cargo run --locked --profile sim-test -p sim -- run --seeds "$(SEEDS)" --keep-going

storm: ## Seeds until Ctrl-C, or through SEEDS=A..B; [JOBS=1]
	$(SETUP); $(SIM) cargo build --locked --profile sim -p sim; \
	exec "$$CARGO_TARGET_DIR-sim/sim/sim" run --seeds "$(SEEDS)" --jobs "$(or $(JOBS),1)" --keep-going --coverage

sim-coverage: ## Which lines, branches and request fields a run of seeds reaches, with Python; [SEEDS=0..1000]
	$(SETUP); tools/sim-coverage --seeds "$(patsubst 0..,0..1000,$(SEEDS))"

zoo: ## Plant historic bugs one by one, and count those that the simulator finds
	$(SETUP); export CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-sim" RUSTFLAGS="--cfg madsim"; cargo build --locked --profile sim -p sim; \
	exec "$$CARGO_TARGET_DIR/sim/sim" zoo $(ZOO)

check: ## rustfmt; clippy, also without default features and under madsim; whether fuzz/ and the mutants' crate compile and the zoo's patches apply
	$(SETUP); cargo fmt --all --check; cargo clippy --locked --workspace --all-targets -- -D warnings; \
	cargo clippy --locked --no-default-features -- -D warnings; \
	$(SIM) cargo clippy --locked --profile sim -p sim -p judge --all-targets -- -D warnings; \
	$(SIM) cargo clippy --locked --profile sim -p kontiki --lib --examples -- -D warnings; \
	CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-fuzz" RUSTFLAGS="--cfg fuzzing" cargo check --locked --manifest-path fuzz/Cargo.toml; \
	fuzz/mutants --check --scratch "$$CARGO_TARGET_DIR-mutants"; sim/zoo/check.sh --apply

lint: $(NODE_MODULES) ## shellcheck, actionlint, ruff, mypy, gofmt, go vet, cargo deny, and the console's checks; after tools/install-test-deps
	tools/lint

console: $(NODE_MODULES) ## Bundle console/ into src/server/console/assets; with Node
	npm --prefix console run --silent build

$(NODE_MODULES): console/package-lock.json
	npm --prefix console ci --loglevel=error >&2

semver: ## Whether the public API still serves the users of the last release
	$(SETUP); tools/semver

reference: test-build ## Generate the pages of flags, commands and metrics; CHECK=1 only compares
	$(SETUP); tools/generate-reference "$$CARGO_TARGET_DIR/debug/kontiki" $(if $(CHECK),--check)

fmt: ## Format
	cargo fmt --all

fuzz: ## Every fuzz target for a while: make fuzz SECONDS=600
	fuzz/run --seconds $(or $(SECONDS),60)

mutants: ## Mutation testing of the pure modules: make mutants [MUTANTS="raft lease/book"]
	fuzz/mutants $(MUTANTS)

chaos: ## Real members in namespaces under every fault: make chaos MINUTES=5 [MEMBERS=5] [SEED=7] [ETCD=/path/to/etcd]
	$(if $(ETCD),$(SETUP),$(RELEASE)); \
	KONTIKI_BIN="$(or $(ETCD),$$CARGO_TARGET_DIR/release/kontiki)" KONTIKI_CHAOS_SEED="$(or $(SEED),$$(date +%s))" \
	KONTIKI_CHAOS_SECONDS=$$((60 * $(or $(MINUTES),3))) KONTIKI_CHAOS_CALM=40 KONTIKI_CHAOS_MEMBERS=$(or $(MEMBERS),3) \
	KONTIKI_CHAOS_HISTORY="$$CARGO_TARGET_DIR/chaos" cargo test --locked --workspace --test chaos -- --ignored --exact chaos::chaos --nocapture

upgrade: ## Members go from the previous release to this build and back, under faults: make upgrade [BEFORE=/path/to/kontiki]
	$(SETUP); before="$(if $(BEFORE),$(or $(realpath $(BEFORE)),$(error BEFORE names no file)),$$(tools/build-previous))"; \
	KONTIKI_BIN_BEFORE="$$before" cargo test --locked --workspace --test chaos -- --include-ignored --nocapture

# A name that matches no test would pass, so the count is checked.
test-upgrade: test-build ## One short test of `make upgrade`: kills and snapshots in a cluster with the previous release
	$(SETUP); before="$$(tools/build-previous)"; log="$$(mktemp)"; trap 'rm -f "$$log"' EXIT; \
	KONTIKI_BIN_BEFORE="$$before" cargo test --locked --workspace --test chaos -- --color never \
	--exact storm::nothing_acknowledged_is_lost_with_snapshots_all_the_time | tee "$$log"; grep -q 'ok. 1 passed' "$$log"

conformance: ## etcd's and Kubernetes' own tests, with Go: make conformance [SUITE="common e2e kubernetes robustness"] [TESTS=REGEX]
	$(RELEASE); k="$$CARGO_TARGET_DIR/release/kontiki"; cd tests/go; worse=0; \
	for suite in $(or $(SUITE),common e2e kubernetes robustness); do \
	go run . -server "$$k" -ctl "$$k" -utl "$$k" -out "$$CARGO_TARGET_DIR/judges" "$$suite" '$(TESTS)' || worse=1; done; exit $$worse

clients: ## Client libraries, with Python and Go: make clients [SUITE="etcd-client etcd3 aetcd python-etcd go-3.3 go-3.4 go-3.5 go-3.6"]
	$(RELEASE); tools/clients/run "$$CARGO_TARGET_DIR/release/kontiki" $(SUITE)

# The deprecated name of `conformance`.
judges: conformance

bench: ## Beside real etcd, with Go: make bench [ETCD=/path/to/etcd] [BENCH="-members 1 -loads put,get"]
	etcd="$(or $(ETCD),$$(tools/build-etcd))"; $(RELEASE); \
	results="$$CARGO_TARGET_DIR/bench/$$(date +%Y%m%d-%H%M%S)"; mkdir -p "$${results%/*}"; \
	exec tools/bench/run -etcd "$$etcd" -kontiki "$$CARGO_TARGET_DIR/release/kontiki" -json "$$results.json" -svg "$$results.svg" $(BENCH)
