# `make run` and `make test` are all that a fresh machine needs. docs/builds.md explains the builds.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
# What a recipe prints may be read by a script: `$(make build)`.
.SILENT:
MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help

DATA ?= default.etcd
DIST ?= target/dist
SEEDS ?= 0..
NODE_MODULES = console/node_modules/.package-lock.json
# The simulator's tests and those of the upgrade often wait, so more of them run at once than there are cores.
export RUST_TEST_THREADS ?= $(shell echo $$(($$(nproc) + 1)))

# In two steps, so that a failure of tools/setup ends the recipe. $(call SETUP,FLAG) passes it a flag.
SETUP = setup="$$(tools/setup $(1))"; eval "$$setup"
# $(BUILD) "WHAT" COMMAND runs a build, and reports on it. With huge pages, rustc waits less for its memory.
BUILD = MALLOC_CONF=thp:always tools/step

# --workspace and --benches select no further target, but give the dependencies the features that they have in the tests.
RUN = $(SETUP); CARGO_BUILD_BUILD_DIR="$$CARGO_TARGET_DIR" $(BUILD) "compiling the server" \
	cargo build --locked --config tools/run.toml --workspace --benches --bin kontiki --target-dir "$$CARGO_TARGET_DIR/run" \
	--no-default-features --features cli,distributed-tracing,object-store,profiling
RUN_BINARY = $$CARGO_TARGET_DIR/run/debug/kontiki

# $(call LINKED,PROFILE,dynamic|static) builds the binary with the flags of tools/link-flags.
LINKED = link="$$(tools/link-flags $(2))"; mapfile -t flags <<<"$$link"; \
	$(BUILD) "compiling the release binary" cargo rustc --locked --profile $(1) --bin kontiki -- "$${flags[@]}"
RELEASE = $(SETUP); $(call LINKED,release,dynamic)
STATIC = $(call SETUP,--optimized); $(call LINKED,static,static)
PROFILED = $(call SETUP,--optimized); binary="$$(tools/build-profiled $(if $(PROFILE),"$(PROFILE)"))"
# Sets $$binary to BINARY, else to a new build of `make build`.
GIVEN_OR_RELEASE = $(if $(BINARY),$(SETUP); binary="$(or $(realpath $(BINARY)),$(error BINARY names no file))",$(RELEASE); binary="$$CARGO_TARGET_DIR/release/kontiki")

# In a target directory of its own: with madsim nearly every crate is another.
SIM = CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-sim" RUSTFLAGS="--cfg madsim"
# Each command in this profile selects both packages. With other features, cargo would compile the library again.
SIM_TEST = --locked --profile sim-test -p sim -p kontiki
# Each test binary in sim/tests. --tests would also select Kontiki's own, which don't compile under madsim.
SIM_TEST_TARGETS = $(patsubst sim/tests/%.rs,--test %,$(subst /main.rs,.rs,$(wildcard sim/tests/*.rs sim/tests/*/main.rs)))

##@ Every day
.PHONY: run test test-core quick-check fmt quick seed demo build help

run: ## Build and serve on 127.0.0.1:2379 (data in ./default.etcd)
	$(RUN); echo "make: in another terminal: $(RUN_BINARY) ctl put hello world" >&2; \
	echo "make: in a browser: http://127.0.0.1:2379/console" >&2; \
	exec "$(RUN_BINARY)" --data-dir $(DATA) --enable-console

test: ## Tests, doctests and examples that need nothing but Rust; the others are listed as ignored
	$(SETUP); tools/test

test-core: ## The tests of kontiki-core alone, within seconds: make test-core [TESTS=raft]
	$(SETUP); cargo test --locked -p kontiki-core --quiet --lib --test machines -- $(TESTS)

quick-check: ## For a small change: rustfmt, clippy, the tests without processes, and a few seeds
	$(SETUP); cargo fmt --all --check; sim/zoo/check.sh --apply; cargo clippy --locked --workspace --lib --bins --examples -- -D warnings; \
	cargo test --locked --workspace --quiet --lib --test machines --test core --test tidy; $(MAKE) seed SEEDS=0..20

fmt: ## Format
	cargo fmt --all

quick: ## Build a binary that is optimized but quick to rebuild after an edit, and print its path
	$(SETUP); $(BUILD) "compiling an optimized binary" cargo build --locked --profile quick --bin kontiki; \
	echo "$$CARGO_TARGET_DIR/quick/kontiki"

seed: ## Seeds on a simulator that is quick to rebuild: make seed SEEDS=7..8
	$(SETUP); $(SIM) cargo build $(SIM_TEST) --bin sim; \
	"$$CARGO_TARGET_DIR-sim/sim-test/sim" run --seeds "$(SEEDS)" --keep-going

demo: ## Three members on loopback, until Ctrl-C
	$(RUN); exec tools/demo "$(RUN_BINARY)"

build: ## Build the release binary, and print its path
	$(RELEASE); echo "$$CARGO_TARGET_DIR/release/kontiki"

help: ## List the targets
	awk -F ':.*## ' '/^##@ / { print "\n" substr($$0, 5) } /^[a-z-]+:.*## / { printf "  %-14s%s\n", $$1, $$2 }' $(MAKEFILE_LIST) | tail -n +2

##@ Checks before a change lands
.PHONY: check check-code check-madsim check-features check-fuzz lint lint-code lint-console test-build test-run
.PHONY: test-ignored test-advice test-console test-deploy test-dist test-upgrade semver

check: check-code check-madsim check-features check-fuzz ## rustfmt and clippy, also without default features and under madsim; whether fuzz/ compiles and the zoo's patches apply

check-code:
	$(SETUP); cargo fmt --all --check; sim/zoo/check.sh --apply; \
	$(BUILD) "running clippy" cargo clippy --locked --workspace --all-targets -- -D warnings

check-madsim:
	$(SETUP); $(SIM) $(BUILD) "running clippy under madsim" \
	cargo clippy --locked --profile sim-test -p sim -p judge --features kontiki/default --all-targets -- -D warnings; \
	$(SIM) cargo clippy $(SIM_TEST) --lib --examples -- -D warnings

check-features:
	$(SETUP); $(BUILD) "running clippy without default features" cargo clippy --locked --no-default-features -- -D warnings

check-fuzz:
	$(SETUP); CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-fuzz" RUSTFLAGS="--cfg fuzzing" $(BUILD) "checking the fuzz targets" \
	cargo check --locked --manifest-path fuzz/Cargo.toml

lint: lint-code lint-console ## shellcheck, actionlint, ruff, mypy, gofmt, go vet, cargo deny, and the console's checks; after tools/install-test-deps

lint-code:
	tools/lint

lint-console: $(NODE_MODULES)
	npm --prefix console run --silent lint; npm --prefix console run --silent check-bundle

# With the selection of `make test`; `cargo build` would build another binary, with other features.
test-build:
	$(SETUP); $(BUILD) "compiling the tests" cargo test --locked --workspace --no-run

# Runs the workspace's tests, or with IGNORED=1 the ignored ones. They often wait for a timeout, so more run at once than there
# are cores. nextest also overlaps the tests of different binaries.
test-run: test-build
	$(SETUP); threads=$$((2 * $$(nproc) + 1)); \
	if command -v cargo-nextest >/dev/null; then \
	cargo nextest run --locked --workspace --no-fail-fast --status-level slow -j $$threads $(if $(IGNORED),--run-ignored only); \
	else cargo test --locked --workspace --no-fail-fast --lib --tests -- --test-threads $$threads $(if $(IGNORED),--ignored); fi

test-ignored: test-build sim-test-build ## The tests that need real etcd, Go, root or another program: tools/install-test-deps gets these
	$(SETUP); ETCD_BIN="$${ETCD_BIN:-$$(tools/build-etcd)}"; export ETCD_BIN; \
	$(SIM) cargo test $(SIM_TEST) $(SIM_TEST_TARGETS) -- --ignored; \
	$(MAKE) test-run IGNORED=1; go test -C tools/bench .; \
	KONTIKI_BIN="$$(realpath "$$CARGO_TARGET_DIR/debug/kontiki")" go test -C tests/go -count=1 ./apiserver

test-advice: test-build ## Follow the advice of Kontiki's messages: make test-advice [TESTS=REGEX]; as root, after tools/install-test-deps
	$(SETUP); tests/advice/run "$$CARGO_TARGET_DIR/debug/kontiki" '$(TESTS)'

test-console: test-build $(NODE_MODULES) ## The console in Chromium, with real members; after tools/install-test-deps
	$(SETUP); before="$$(tools/build-previous)"; \
	ASSETS=binary KONTIKI_BIN_BEFORE="$$before" KONTIKI_BIN="$$(realpath "$$CARGO_TARGET_DIR/debug/kontiki")" npm --prefix console test

test-deploy: test-build ## The Debian package and the playbooks, in containers; as root, after tools/install-test-deps
	$(SETUP); deploy/test "$$CARGO_TARGET_DIR/debug/kontiki"

test-dist: test-build ## Link and pack the debug binary as `make dist` does, and start each part; as root, after tools/install-test-deps
	$(SETUP); work="$$(mktemp -d)"; trap 'rm -rf "$$work"' EXIT; \
	cargo test --locked --workspace --no-run --quiet --message-format json | tools/relink "$$work/kontiki"; \
	GZIP_LEVEL=1 DPKG_DEB_COMPRESSOR_TYPE=none tools/dist "$$work/kontiki" "$$work" >/dev/null; deploy/dist-test "$$work"

# A name that matches no test would pass, so the count is checked.
test-upgrade: test-build ## One short test of `make upgrade`: kills and snapshots in a cluster with the previous release
	$(SETUP); before="$$(tools/build-previous)"; log="$$(mktemp)"; trap 'rm -f "$$log"' EXIT; \
	KONTIKI_BIN_BEFORE="$$before" cargo test --locked --workspace --test chaos -- --color never \
	--exact storm::nothing_acknowledged_is_lost_with_snapshots_all_the_time | tee "$$log"; grep -q 'ok. 1 passed' "$$log"

semver: ## Whether the public API still serves the users of all releases
	$(SETUP); tools/semver

##@ Generated files
.PHONY: reference console

reference: test-build ## Generate the pages of flags, commands and metrics; CHECK=1 only compares
	$(SETUP); tools/generate-reference "$$CARGO_TARGET_DIR/debug/kontiki" $(if $(CHECK),--check)

console: $(NODE_MODULES) ## Bundle console/ into src/server/console/assets; with Node
	npm --prefix console run --silent build

$(NODE_MODULES): console/package-lock.json
	npm --prefix console ci --loglevel=error >&2

##@ The simulator
.PHONY: sim sim-test-build sim-build storm sim-coverage zoo

sim: sim-test-build ## The simulator's tests, and the example that uses madsim
	$(SETUP); $(SIM) tools/step "running the tests of the simulator" cargo test $(SIM_TEST) $(SIM_TEST_TARGETS); \
	MADSIM_TEST_SEED=0 MADSIM_TEST_NUM=10 "$$CARGO_TARGET_DIR-sim/sim-test/examples/simulate"

sim-test-build:
	$(SETUP); $(SIM) $(BUILD) "compiling the simulator" cargo build $(SIM_TEST) $(SIM_TEST_TARGETS) --example simulate

sim-build: ## Build the simulator and print its path
	$(SETUP); $(SIM) cargo build --locked --profile sim -p sim; echo "$$CARGO_TARGET_DIR-sim/sim/sim"

storm: ## Some seeds on madsim, then seeds on the event loop until Ctrl-C, or through SEEDS=A..B; [JOBS=1] [MADSIM_SEEDS=0..100]
	$(SETUP); $(SIM) cargo build --locked --profile sim -p sim; \
	run() { "$$CARGO_TARGET_DIR-sim/sim/sim" run --jobs "$(or $(JOBS),1)" --keep-going "$$@"; }; failed=0; \
	run --driver whole --seeds "$(or $(MADSIM_SEEDS),0..100)" || failed=1; run --seeds "$(SEEDS)" --coverage; exit $$failed

sim-coverage: ## Which lines, branches and request fields a run of seeds reaches, with Python; [SEEDS=0..1000] [MADSIM_SEEDS=0..100] [JOBS=1]
	$(SETUP); MADSIM_SEEDS="$(MADSIM_SEEDS)" tools/sim-coverage --jobs "$(or $(JOBS),1)" --seeds "$(patsubst 0..,0..1000,$(SEEDS))"

zoo: ## Plant historic bugs one by one, and count those that the simulator finds
	$(SETUP); export CARGO_TARGET_DIR="$$CARGO_TARGET_DIR-sim" RUSTFLAGS="--cfg madsim"; cargo build --locked --profile sim -p sim; \
	exec "$$CARGO_TARGET_DIR/sim/sim" zoo $(ZOO)

##@ Long runs
.PHONY: bench small-disk conformance judges clients chaos upgrade fuzz mutants

bench: ## Beside real etcd, with Go: make bench [BINARY=FILE] [ETCD=/path/to/etcd] [BENCH="-members 1 -loads put,get"]
	etcd="$(or $(ETCD),$$(tools/build-etcd))"; $(GIVEN_OR_RELEASE); \
	results="$$CARGO_TARGET_DIR/bench/$$(date +%Y%m%d-%H%M%S)"; mkdir -p "$${results%/*}"; \
	exec tools/bench/run -etcd "$$etcd" -kontiki "$$binary" -json "$$results.json" -svg "$$results.svg" $(BENCH)

small-disk: ## Three members on volumes little larger than their data, with Go: make small-disk [SMALL_DISK="-fs xfs -recovery"] [BINARY=FILE]; as root
	$(if $(BINARY),,$(RELEASE);) exec tools/bench/run small-disk -kontiki "$(or $(BINARY),$$CARGO_TARGET_DIR/release/kontiki)" $(SMALL_DISK)

conformance: ## etcd's and Kubernetes' own tests, with Go: make conformance [BINARY=FILE] [SUITE="common e2e kubernetes robustness"] [TESTS=REGEX]
	$(GIVEN_OR_RELEASE); cd tests/go; worse=0; \
	for suite in $(or $(SUITE),common e2e kubernetes robustness); do \
	go run . -server "$$binary" -ctl "$$binary" -utl "$$binary" -out "$$CARGO_TARGET_DIR/judges" "$$suite" '$(TESTS)' || worse=1; done; exit $$worse

# The deprecated name of `conformance`.
judges: conformance

clients: ## Client libraries, with Python and Go: make clients [SUITE="etcd-client etcd3 aetcd python-etcd go-3.3 go-3.4 go-3.5 go-3.6"]
	$(RELEASE); tools/clients/run "$$CARGO_TARGET_DIR/release/kontiki" $(SUITE)

chaos: ## Real members in namespaces under every fault: make chaos MINUTES=5 [MEMBERS=5] [SEED=7] [ETCD=/path/to/etcd]
	$(if $(ETCD),$(SETUP),$(RELEASE)); \
	KONTIKI_BIN="$(or $(ETCD),$$CARGO_TARGET_DIR/release/kontiki)" KONTIKI_CHAOS_SEED="$(or $(SEED),$$(date +%s))" \
	KONTIKI_CHAOS_SECONDS=$$((60 * $(or $(MINUTES),3))) KONTIKI_CHAOS_CALM=40 KONTIKI_CHAOS_MEMBERS=$(or $(MEMBERS),3) \
	KONTIKI_CHAOS_HISTORY="$$CARGO_TARGET_DIR/chaos" cargo test --locked --workspace --test chaos -- --ignored --exact chaos::chaos --nocapture

upgrade: ## Members go from the previous release to this build and back, under faults: make upgrade [BEFORE=/path/to/kontiki]
	$(SETUP); before="$(if $(BEFORE),$(or $(realpath $(BEFORE)),$(error BEFORE names no file)),$$(tools/build-previous))"; \
	KONTIKI_BIN_BEFORE="$$before" cargo test --locked --workspace --test chaos -- --include-ignored --nocapture

fuzz: ## Every fuzz target for a while: make fuzz SECONDS=600
	fuzz/run --seconds $(or $(SECONDS),60)

mutants: ## Mutation testing of kontiki-core: make mutants [MUTANTS="raft lease/book"]
	fuzz/mutants $(MUTANTS)

##@ Releases
.PHONY: static profiled dist

static: ## Build a binary that is linked statically and has all of RocksDB optimized, and print its path
	$(STATIC); echo "$$CARGO_TARGET_DIR/static/kontiki"

profiled: ## Build the binary of a release: that of `make static`, optimized with a profile. Print its path: make profiled [PROFILE=FILE]
	$(PROFILED); echo "$$binary"

dist: ## Pack the binary of `make profiled` as an archive, a Debian package, an RPM and an image: make dist [DIST=target/dist] [PROFILE=FILE] [BINARY=FILE]
	tools/dist --check; $(if $(BINARY),tools/dist "$(BINARY)" "$(DIST)" $(if $(PROFILE),"$(PROFILE)"),$(PROFILED); tools/dist "$$binary" "$(DIST)" "$$binary.profdata")
