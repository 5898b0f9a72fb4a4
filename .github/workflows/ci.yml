# Only calls the project's own commands, so that you can repeat each job on your machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    name: make ${{ matrix.target }} (${{ matrix.os }})
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
        target: [test LONG=run]
        include:
          - {os: ubuntu-latest, target: check ui-fresh docs}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: constraints.txt
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: make ${{ matrix.target }} PYTHON=python

  all:
    name: every test, with all edges
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 150
    # The script installs Debian's packages, and tests make network namespaces and mounts.
    container:
      image: debian:bookworm
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install --yes ca-certificates curl git make python3 bzip2
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The tests of upgrades build former releases.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD" && bash .ci/run all

  vault:
    name: the tests with a real Vault
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: constraints.txt
      # The same version as in .ci/run. The runner's image has conda.
      - run: $CONDA/bin/conda create --yes --quiet --prefix="$PWD/build/ci-vault" --override-channels --channel conda-forge vault=2.0.1
      - run: make test-slow PYTHON=python PYTEST_ARGS="plugins/registry-vault tests/plugins/test_vault.py"
        env:
          REGISTRY_TEST_VAULT: ${{ github.workspace }}/build/ci-vault/bin/vault
