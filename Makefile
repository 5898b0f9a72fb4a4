# Everything a newcomer needs: `make run` starts the demo, `make test` the tests.
# Only make and some Python 3 are expected; all else goes into a virtual environment.

# The Python of the environment. If this is empty, make finds or fetches that of .python-version.
PYTHON ?=
# uv installs the packages if it is on the path. With `UV=`, pip does.
UV ?= $(shell command -v uv)
VENV ?= .venv
BIN := $(VENV)/bin
PYTHON_VERSION := $(shell cat .python-version)
# With flags here, `make run` starts only an agent, with exactly these flags.
RUN_ARGS ?=
# Tests with real agents mostly wait, so there are more workers than the two cores that we assume.
JOBS ?= 4
# With a word here, `make test` runs only the tests that have it in their name or path.
# Only the command line sets it: an exported variable of this name must not leave out tests.
FOR =
# What `make test` does with the long tests: skip, run, or record (run them, and measure their list).
LONG = $(if $(FOR),run,skip)
# Which slow tests of the edges `make test-slow` and `make test-alone` run: all, or stories.
EDGES = all
PYTEST_ARGS ?= $(if $(FOR),--for '$(FOR)',-n $(JOBS) --dist loadfile --no-loadscope-reorder)
SCALE ?= 1
DOCS_PORT ?= 8000
# Further packages for `make archive`, as pip takes them: folders, wheels or names.
WITH =
# Starts a command that gets a core only while nothing else wants it.
WHEN_IDLE = $(shell chrt --idle 0 true 2>/dev/null && echo chrt --idle 0 || echo nice -n 19)

.DEFAULT_GOAL := help
.PHONY: help run test test-all test-slow test-alone test-simulated campaign constraints \
	check lint types layers format clean ui ui-types ui-fresh screenshots bench docs docs-serve dist \
	archive coverage FORCE

# Without compiled modules each command and each agent takes three times as long to start.
unexport PYTHONDONTWRITEBYTECODE

help:  ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# The script changes this file only if the packages must be installed again.
ENVIRONMENT := $(VENV)/pyvenv.cfg
$(ENVIRONMENT): FORCE
	@VENV="$(VENV)" PYTHON_VERSION=$(PYTHON_VERSION) PYTHON="$(PYTHON:~/%=$(HOME)/%)" UV="$(UV)" sh tests/tools/venv.sh

# Our own plugins. They share the environment's setuptools: one for each would take half a minute.
PLUGINS := $(wildcard plugins/*/pyproject.toml)
EDITABLE_PLUGINS := --no-build-isolation $(addprefix --editable ,$(dir $(PLUGINS)))
INSTALL := $(if $(UV),"$(UV)" pip install --python $(BIN)/python,\
	$(BIN)/python -m pip install --disable-pip-version-check) --quiet --constraint constraints.txt
# Ends an installation. With this list, the script above notices that a package has gone.
INSTALLED = ls $(VENV)/lib/python$(PYTHON_VERSION)/site-packages | grep 'dist-info$$' >$(VENV)/.packages && touch $@

# setuptools warns at every editable installation, only to say that it is one.
EDITABLE := PYTHONWARNINGS='ignore:Editable installation'

$(VENV)/.run: pyproject.toml $(wildcard registry/version.py) $(PLUGINS) constraints.txt $(ENVIRONMENT)
	@echo "Installing into $(VENV). This takes a minute or two, once."
	@$(INSTALL) pip setuptools
	@$(EDITABLE) $(INSTALL) --editable '.[demo]' $(EDITABLE_PLUGINS)
	@$(INSTALLED)

$(VENV)/.test: $(VENV)/.run
	@echo "Installing the tools for the tests into $(VENV), once."
	@$(EDITABLE) $(INSTALL) --editable '.[test,check]'
	@$(INSTALLED)

$(VENV)/.docs: $(VENV)/.run
	@echo "Installing the tools for the manual into $(VENV), once."
	@$(EDITABLE) $(INSTALL) --editable '.[docs]'
	@$(INSTALLED)

$(VENV)/.test-libraries: $(VENV)/.test-all
	@echo "Installing the libraries of the campaign into $(VENV), once."
	@$(EDITABLE) $(INSTALL) --editable '.[test-libraries]'
	@touch $@

$(VENV)/.test-all: $(VENV)/.test $(VENV)/.docs
	@echo "Installing the tools for the slow tests into $(VENV), once."
	@$(EDITABLE) $(INSTALL) --editable '.[test-all]'
	@$(INSTALLED)

run: $(VENV)/.run  ## start the demo: an agent with config.d, and the example shop (stop it with Ctrl-C)
	@exec $(if $(RUN_ARGS),$(BIN)/registry agent $(RUN_ARGS),$(BIN)/python examples/shop/run.py)

dist: $(ENVIRONMENT)  ## build the wheels of the agent, the plugins and the client, in dist
	$(INSTALL) pip setuptools
	mkdir -p dist && rm -f dist/*.whl
	@PYTHONPATH=tests $(BIN)/python -m tools.releases.dist dist
	cp constraints.txt examples/deploy/systemd/registry.service dist

archive: $(ENVIRONMENT)  ## build the archive for hosts, with its own Python, in dist; WITH=./my-plugin adds a plugin
	@$(INSTALL) pip setuptools
	@PYTHONPATH=tests $(BIN)/python -m tools.releases.archive dist $(foreach each,$(WITH),'$(each:~/%=$(HOME)/%)')

docs: $(VENV)/.docs  ## build the manual as a site, in build/docs/site
	@echo "Building the manual..."
	@PYTHONPATH=tests $(BIN)/python -m tools.docs.manual build/docs

docs-serve: docs  ## read the manual on http://127.0.0.1:8000 (stop it with Ctrl-C)
	@$(BIN)/python -u -m http.server --bind 127.0.0.1 --directory build/docs/site $(DOCS_PORT)

test: $(VENV)/.test  ## the quick tests; with FOR=drain, those of one feature and its long ones; with LONG=run, all long ones too
	$(BIN)/python -m pytest $(PYTEST_ARGS) -m "not slow" --long=$(LONG)

coverage: $(VENV)/.test  ## `make test LONG=run`, with a report of the lines that it ran, in build/coverage
	$(BIN)/python -m pytest $(PYTEST_ARGS) -m "not slow" --cov --cov-report=term --cov-report=html

test-all: $(VENV)/.test-all  ## also browsers, other languages' clients, engines and long cluster tests
ifdef FOR
	$(BIN)/python -m pytest --for '$(FOR)'
else
	@$(MAKE) --no-print-directory test LONG=run
	@$(MAKE) --no-print-directory test-slow
	@$(MAKE) --no-print-directory --jobs 2 test-alone test-simulated
endif

test-slow: $(VENV)/.test-all
	$(BIN)/python -m pytest $(PYTEST_ARGS) -m "slow and not alone" --edges=$(EDGES) --ignore tests/simulation

test-alone: $(VENV)/.test-all
	$(BIN)/python -m pytest -m alone --edges=$(EDGES) --ignore tests/simulation

# The tests that run alone mostly wait. Simulations have a virtual clock, so they can take whatever
# is left of the cores. Their output comes in one piece.
test-simulated: $(VENV)/.test-all
	@echo "pytest -m slow tests/simulation, in the background"
	@output=$$($(WHEN_IDLE) $(BIN)/python -m pytest -n 2 --timeout 900 -m slow tests/simulation 2>&1); \
		status=$$?; echo "$$output"; exit $$status

campaign: $(VENV)/.test$(if $(filter libraries,$(NAME)),-libraries)$(if $(filter hosts,$(NAME)),-all)  ## a long randomized test, with new seeds: NAME=crash SCALE=0.1; without NAME, the list
	@PYTHONPATH=tests $(BIN)/python -m support.runs.campaigns '$(NAME)' '$(SCALE)' $(ARGS)

constraints: $(ENVIRONMENT)  ## pin new dependencies, with uv; ARGS=--upgrade takes the newest of all; then run the tests
	@[ -n "$(UV)" ] || { echo "This needs uv, which resolves for all platforms: pipx install uv" >&2; exit 1; }
	"$(UV)" pip compile --quiet --universal --python-version $(PYTHON_VERSION) --all-extras --no-header --no-annotate \
		--output-file constraints.txt $(ARGS) pyproject.toml $(PLUGINS)
	"$(UV)" pip compile --quiet --universal --python-version $(PYTHON_VERSION) --no-header --no-annotate \
		--output-file tests/clients/fuzzer/requirements.txt $(ARGS) tests/clients/fuzzer/requirements.in
	$(INSTALL) packaging
	PYTHONPATH=tests $(BIN)/python -m tools.releases.requirements

check: lint types layers ui-types  ## linters, types and layer contracts

lint: $(VENV)/.test
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

TEMPLATE_PARTS := from registry.cli.commands.new_plugin import PARTS; print(*PARTS, sep=",")

# The second run checks the package that `registry plugins new` writes.
types: $(VENV)/.test
	$(BIN)/mypy
	@rm -rf build/registry-sample
	@$(BIN)/registry plugins new -dir=build -with=$$($(BIN)/python -c '$(TEMPLATE_PARTS)') sample >/dev/null
	$(BIN)/mypy build/registry-sample

layers: $(VENV)/.test
	$(BIN)/lint-imports

# npm writes this file last.
UI_READY := registry/ui/node_modules/.package-lock.json
NO_NODE := there is no Node.js 26 or newer with npm
HAS_NODE = command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'

$(UI_READY): registry/ui/package.json registry/ui/schema/package.json registry/ui/package-lock.json
	@$(HAS_NODE) || { echo "$(NO_NODE), which builds the web UI" >&2; exit 1; }
	cd registry/ui && npm ci

ui: $(UI_READY)  ## build the web UI, after a change in registry/ui; its files in built/ are committed
	cd registry/ui && npm run --silent build

OPENAPI := import json, registry.app.reference.http_api as api; print(json.dumps(api.document()))

ui-types: $(VENV)/.test  ## check the web UI: its types against the OpenAPI document, and its imports
	@if $(HAS_NODE); then $(MAKE) --silent $(UI_READY) \
		&& $(BIN)/python -c '$(OPENAPI)' >registry/ui/node_modules/.openapi.json \
		&& cd registry/ui && npm run --silent schema >/dev/null && npm run --silent check; \
	else echo "skipped: the types of the web UI, since $(NO_NODE)"; fi

# After ui-types, since both would install the packages at once with `make --jobs`.
ui-fresh: ui-types  ## check that registry/ui/built is what the sources give
	@if $(HAS_NODE); then $(MAKE) --silent $(UI_READY) && cd registry/ui \
		&& npm run --silent build -- --outDir node_modules/.built --logLevel warn \
		&& { diff -qr node_modules/.built built || { echo "run make ui, and commit registry/ui/built"; exit 1; }; }; \
	else echo "skipped: whether registry/ui/built is up to date, since $(NO_NODE)"; fi

format: $(VENV)/.test  ## rewrite the sources in the house style
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

bench: $(VENV)/.run  ## speed beside a real Consul (VS=consul, else conda-forge's), with a picture in build/bench
	PYTHONPATH=tests $(BIN)/python -m benchmarks $(if $(VS),--vs '$(VS)') $(BENCH_ARGS)

screenshots: $(VENV)/.test  ## pictures of every page in build/screenshots, and the documents' in examples/ui
	$(BIN)/python -m pytest tests/browser/test_pages.py tests/browser/test_timeline.py \
		tests/browser/test_applications.py tests/browser/test_demo.py
	mkdir -p examples/ui
	cp build/screenshots/overview-light.png examples/ui/overview.png
	cp build/screenshots/demo-timeline.png examples/ui/timeline.png
	cp build/screenshots/demo-overview.png examples/ui/demo.png
	cp build/screenshots/service-light.png examples/ui/service.png
	cp build/screenshots/edit-light.png examples/ui/keys.png
	cp build/screenshots/rollout-light.png examples/ui/application.png

clean:
	rm -rf $(VENV) registry/ui/node_modules registry/ui/schema/node_modules build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache
