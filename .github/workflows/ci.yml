# Only calls the project's own commands, so that you can repeat each job on your machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    name: make ${{ matrix.target }} (${{ matrix.os }}, Python ${{ matrix.python }})
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
        python: ["3.11", "3.14"]
        target: [test LONG=run]
        include:
          - {os: ubuntu-latest, python: "3.11", target: check ui-fresh docs test-lowest}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: constraints.txt
      - run: make ${{ matrix.target }} PYTHON=python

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
          python-version: "3.11"
          cache: pip
          cache-dependency-path: constraints.txt
      # The same version as in .ci/run. The runner's image has conda.
      - run: $CONDA/bin/conda create --yes --quiet --prefix="$PWD/build/ci-vault" --override-channels --channel conda-forge vault=2.0.1
      - run: make test-slow PYTHON=python PYTEST_ARGS="plugins/registry-vault tests/plugins/test_vault.py"
        env:
          REGISTRY_TEST_VAULT: ${{ github.workspace }}/build/ci-vault/bin/vault
