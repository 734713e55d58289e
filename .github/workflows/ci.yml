name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  KONTIKI_CACHE: /cache

jobs:
  check:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/run, make semver]
    # The tests need Debian, root, network namespaces and containers of their own.
    container: &debian
      image: rust:1.95-bookworm
      options: --privileged
    steps: &steps
      - uses: actions/checkout@v5
        with:
          # `make semver` and `tools/build-previous` read earlier releases.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v5
        with:
          path: |
            /cache
            /usr/local/cargo/registry
            ~/go/pkg/mod
            ~/.npm
          key: ${{ github.job }}-${{ strategy.job-index }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', 'tests/go/go.sum', 'tools/build-previous') }}
          restore-keys: ${{ github.job }}-${{ strategy.job-index }}-
      - name: Run
        shell: bash
        run: |
          tools="$(tools/install-test-deps)"
          eval "$tools"
          ${{ matrix.command }}

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: all checks
            command: .ci/run --all
          # Each night has 10,000 new seeds, and 1,000 on madsim.
          - name: seeds
            command: |
              first="$((GITHUB_RUN_NUMBER * 10000))"
              make storm JOBS=4 SEEDS="$first..$((first + 10000))" MADSIM_SEEDS="$first..$((first + 1000))"
          - name: exploration
            command: |
              "$(make sim-build)" explore --jobs 4 --cpu-seconds 7200 --from "$((GITHUB_RUN_NUMBER * 1000000))"
          - name: managed membership
            command: |
              "$(make sim-build)" managed --count 5000 --seed "$((GITHUB_RUN_NUMBER * 5000))"
          - name: fuzzing
            command: make fuzz SECONDS=300
          - name: conformance
            command: make conformance
          # A new advisory is no fault of a change, so it fails only this run.
          - name: advisories
            command: cargo deny --locked check advisories
    container: *debian
    steps: *steps
