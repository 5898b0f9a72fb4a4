# Everything a newcomer needs: `make run` starts the quick start, `make test` runs every test.
# Only Python 3.11+ and make are expected; all else goes into a virtual environment.

PYTHON ?= python3
VENV ?= .venv
BIN := $(VENV)/bin
RUN_ARGS ?= -dev -ui -enable-script-checks -config-dir=config.d
PYTEST_ARGS ?= -n 3 --dist loadfile --no-loadscope-reorder
RANDOM_RUNS ?= 20
ENGINES ?= postgres etcd
ENGINE_ROUNDS ?= 30

REAL_CLOCK_TESTS = -m "not alone" --ignore tests/simulation
ALONE_TESTS = tests/cluster tests/browser tests/engines
CHOSEN_ENGINE_TESTS = $(shell grep -l ClusterOnChosenEngine tests/conformance/*.py tests/cluster/*.py)

# Other unit tests do the same in each run.
RANDOM_TESTS = $(shell grep -rlE 'support.seeds|from hypothesis' tests/unit --include='test_*.py') \
	tests/cluster/test_bad_input.py tests/cluster/test_fuzz.py

# What each dependency is there for, in files that take seconds: HTTP, storage, formats, checks.
LOWEST_TESTS ?= $(addprefix tests/unit/, dns agent/checks/test_probes.py agent/local/test_persistence.py \
	config/test_reload_plan.py cli/test_container.py http/endpoints/test_agent_local.py \
	http/test_connections.py \
	http/test_filter.py membership/swim/test_crypto.py membership/swim/test_wire.py \
	plugins/test_collection.py server/login/test_jwt.py state/test_regexp.py storage/test_rocks.py)

.DEFAULT_GOAL := help
.PHONY: help run test test-real-clock test-virtual-clock test-lowest constraints check lint types layers format clean \
	ui ui-types ui-fresh \
	simulate mutations crash-campaign catch-up-campaign conformance-campaign failover-campaign \
	simulation-campaign membership-campaign lock-campaign fuzz-campaign network-campaign disk-campaign \
	lost-disk-campaign address-campaign loop-campaign restore-campaign stranger-campaign \
	engine-campaign engine-conformance-campaign soak-campaign fault-campaign upgrade-campaign \
	damage-campaign leak-campaign random-campaign ui-campaign screenshots bench

# Without compiled modules each command and each agent takes three times as long to start.
unexport PYTHONDONTWRITEBYTECODE

# Tests by chance draw the same values each time, campaigns others each time.
%-campaign: export REGISTRY_SEED = random

help:  ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

$(BIN)/python:
	$(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --upgrade pip

$(VENV)/.run: pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --editable .
	@touch $@

$(VENV)/.test: pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --editable '.[test,check]'
	@touch $@ $(VENV)/.run

# An environment of its own, with the lowest version of each dependency.
$(VENV)/lowest/.test: pyproject.toml | $(VENV)/.test
	$(PYTHON) -m venv --clear $(VENV)/lowest
	PYTHONPATH=tests $(BIN)/python -m support.requirements lowest >$(VENV)/lowest/constraints.txt
	$(VENV)/lowest/bin/python -m pip install --quiet --constraint $(VENV)/lowest/constraints.txt \
		--editable '.[grpc]' packaging pytest pytest-asyncio pytest-timeout pytest-xdist \
		hypothesis pyyaml
	@touch $@

run: $(VENV)/.run  ## start a development agent with the example services (stop it with Ctrl-C)
	$(BIN)/registry agent $(RUN_ARGS)

# A busy machine misses a limit of time now and then. So a test that fails has another try
# by itself; the first failure stays in the output.
test: $(VENV)/.test  ## every test; those that measure time come last, one at a time
	$(MAKE) --no-print-directory --jobs 2 test-real-clock test-virtual-clock
	$(BIN)/python -m pytest -m alone $(ALONE_TESTS) \
		|| $(BIN)/python -m pytest --last-failed --last-failed-no-failures none -m alone $(ALONE_TESTS)

test-real-clock: $(VENV)/.test
	$(BIN)/python -m pytest $(PYTEST_ARGS) $(REAL_CLOCK_TESTS) \
		|| $(BIN)/python -m pytest --last-failed --last-failed-no-failures none $(REAL_CLOCK_TESTS)

# Delays cannot disturb a simulation, so it runs at a low priority while the other tests wait for
# their agents. It prints its report in one piece, and keeps out of their list of failed tests.
test-virtual-clock: $(VENV)/.test
	report=$$(nice $(BIN)/python -m pytest tests/simulation -p no:cacheprovider --timeout=900); \
		status=$$?; printf '\n%s\n' "$$report"; exit $$status

test-lowest: $(VENV)/lowest/.test  ## a short part of the tests with the lowest versions that are allowed
	$(VENV)/lowest/bin/python -m pytest $(PYTEST_ARGS) $(LOWEST_TESTS)

constraints: $(BIN)/python  ## take the newest versions into use, here and for the image; then run the tests
	$(BIN)/python -m pip install --quiet --upgrade --upgrade-strategy eager --editable '.[test,check]'
	PYTHONPATH=tests $(BIN)/python -m support.requirements installed >constraints.txt

check: lint types layers ui-types  ## linters, types and layer contracts

lint: $(VENV)/.test
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: $(VENV)/.test
	$(BIN)/mypy

layers: $(VENV)/.test
	$(BIN)/lint-imports

# npm writes this file last.
UI_READY := registry/ui/node_modules/.package-lock.json
NO_NODE := there is no Node.js 20.19 or newer with npm
HAS_NODE = command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)'

$(UI_READY): registry/ui/package.json registry/ui/package-lock.json
	@$(HAS_NODE) || { echo "$(NO_NODE), which builds the web UI" >&2; exit 1; }
	cd registry/ui && npm ci

ui: $(UI_READY)  ## build the web UI, after a change in registry/ui; its files in built/ are committed
	cd registry/ui && npm run --silent build

ui-types:
	@if $(HAS_NODE); then $(MAKE) --silent $(UI_READY) && cd registry/ui && npm run --silent check; \
	else echo "left out: the types of the web UI, since $(NO_NODE)"; fi

ui-fresh:  ## check that registry/ui/built is what the sources give
	@if $(HAS_NODE); then $(MAKE) --silent $(UI_READY) && cd registry/ui \
		&& npm run --silent build -- --outDir node_modules/.built --logLevel warn \
		&& { diff -qr node_modules/.built built || { echo "run make ui, and commit registry/ui/built"; exit 1; }; }; \
	else echo "left out: whether registry/ui/built is up to date, since $(NO_NODE)"; fi

format: $(VENV)/.test  ## rewrite the sources in the house style
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

bench: $(VENV)/.run  ## speed and growth, with a picture in build/bench; VS=consul measures yours, too
	PYTHONPATH=tests $(BIN)/python -m support.bench $(if $(VS),--vs '$(VS)') $(BENCH_ARGS)

simulate: $(VENV)/.test  ## whole agents under faults, on a virtual clock (SEEDS=0- MINUTES=10 SIMULATE_ARGS=--help)
	PYTHONPATH=tests $(BIN)/python -m simulation --seeds $(or $(SEEDS),0-) --minutes $(or $(MINUTES),10) \
		--counts $(SIMULATE_ARGS)

mutations: $(VENV)/.test  ## remove each rule, and show what notices it (RULES="sync R-31" selects)
	PYTHONPATH=tests $(BIN)/python -m mutations $(RULES)

simulation-campaign: $(VENV)/.test  ## 10,000 seeds of a virtual minute, and 100 of 20 minutes; takes hours
	PYTHONPATH=tests $(BIN)/python -m simulation --seeds 0-9999 --keep-going --counts
	PYTHONPATH=tests $(BIN)/python -m simulation --seeds 10000-10099 --seconds 1200 --keep-going

crash-campaign: $(VENV)/.test  ## kill -9 at 200 random moments under a write load
	REGISTRY_CRASH_ROUNDS=200 $(BIN)/python -m pytest tests/cluster/test_crash.py -s

catch-up-campaign: $(VENV)/.test  ## a follower down for 100,000 writes catches up while 64 writers go on
	REGISTRY_CATCH_UP_WRITES=100000 $(BIN)/python -m pytest tests/cluster/test_catch_up.py -s

conformance-campaign: $(VENV)/.test  ## every recorded conversation three times, alone and in a cluster
	REGISTRY_CONFORMANCE_ROUNDS=3 $(BIN)/python -m pytest tests/conformance -s

engine-conformance-campaign: $(VENV)/.test  ## the recorded HTTP conversations and the cluster's tests on ENGINES="postgres etcd"
	status=0; for engine in $(ENGINES); do \
		export REGISTRY_LOG_ENGINE=$$engine; \
		$(BIN)/python -m pytest $(PYTEST_ARGS) $(CHOSEN_ENGINE_TESTS) \
			-m "not alone" -k "not command_line" || status=1; \
		$(BIN)/python -m pytest $(CHOSEN_ENGINE_TESTS) -m alone || status=1; \
	done; exit $$status

# The seven histories mostly wait for timeouts, so they run side by side.
engine-campaign: export REGISTRY_ENGINE_ROUNDS = $(ENGINE_ROUNDS)
engine-campaign: $(VENV)/.test  ## each fault 30 times on PostgreSQL and etcd, and migrations, all under load
	$(BIN)/python -m pytest tests/engines/test_faults.py -k test_history -n 7 -raP
	$(BIN)/python -m pytest tests/engines/test_faults.py -k "not test_history" -n 2 --dist loadscope -raP
	$(BIN)/python -m pytest tests/engines/test_migration.py -s

failover-campaign: $(VENV)/.test  ## kill the leader 50 times under load, restart each agent 10 times
	REGISTRY_FAILOVER_ROUNDS=50 REGISTRY_ROLLING_ROUNDS=10 \
		$(BIN)/python -m pytest tests/cluster/test_failover.py -s

membership-campaign: $(VENV)/.test  ## the long forms of the membership simulation: 200 nodes, an hour
	REGISTRY_MEMBERSHIP_LONG=1 $(BIN)/python -m pytest tests/simulation/test_membership.py -s

lock-campaign: $(VENV)/.test  ## a lock, 20 processes and servers that are killed, for a minute
	REGISTRY_LOCK_SECONDS=60 REGISTRY_LOCK_PROCESSES=20 REGISTRY_LOCK_KILLS=10 \
		$(BIN)/python -m pytest tests/cluster/test_lock.py -s

fuzz-campaign: $(VENV)/.test  ## 20,000 requests made out of the API's document, most of them nonsense
	REGISTRY_FUZZ_REQUESTS=20000 $(BIN)/python -m pytest tests/cluster/test_fuzz.py -s

leak-campaign: $(VENV)/.test  ## 20,000 requests with random weak tokens must not leak or change anything
	REGISTRY_LEAK_REQUESTS=20000 $(BIN)/python -m pytest tests/security/test_leaks.py -s \
		--timeout=1800 --log-level=critical

network-campaign: $(VENV)/.test  ## a cluster whose network is cut, slow and lossy, for minutes
	REGISTRY_NETWORK_LONG=1 $(BIN)/python -m pytest tests/cluster/test_network.py -s

fault-campaign: $(VENV)/.test  ## 100 faults of real processes, networks, disks and clocks; see build/faults.html
	REGISTRY_FAULT_ROUNDS=100 $(BIN)/python -m pytest tests/cluster/test_real_faults.py -s

soak-campaign: $(VENV)/.test  ## 30 minutes of steady load; memory, descriptors and threads stay flat
	REGISTRY_SOAK_SECONDS=1800 $(BIN)/python -m pytest tests/cluster/test_soak.py -s

disk-campaign: $(VENV)/.test  ## disks that fail at 100 random moments under a write load
	REGISTRY_DISK_ROUNDS=100 $(BIN)/python -m pytest tests/cluster/test_disk_failure.py -s

damage-campaign: $(VENV)/.test  ## every file of stopped agents is flipped, cut and deleted, at DAMAGE_ROUNDS=10 positions
	REGISTRY_DAMAGE_ROUNDS=$(or $(DAMAGE_ROUNDS),10) $(BIN)/python -m pytest tests/damage -s --timeout=3600

lost-disk-campaign: $(VENV)/.test  ## servers are wiped, cloned and restored, 50 times each, under load
	REGISTRY_LOST_DISK_ROUNDS=50 $(BIN)/python -m pytest tests/cluster/test_lost_disks.py -s

address-campaign: $(VENV)/.test  ## a cluster that moves as a whole, 20 times to new addresses, 20 times among its own
	REGISTRY_ADDRESS_ROUNDS=20 $(BIN)/python -m pytest tests/cluster/test_addresses.py -s

loop-campaign: $(VENV)/.test  ## the turns of the event loop with 600,000 keys and 50,000 instances
	REGISTRY_LOOP_KEYS=600000 $(BIN)/python -m pytest tests/cluster/test_event_loop.py -s

restore-campaign: $(VENV)/.test  ## kill a server 50 times in the middle of a restore
	REGISTRY_RESTORE_KILLS=50 $(BIN)/python -m pytest tests/cluster/test_restore.py -s

stranger-campaign: $(VENV)/.test  ## hostile neighbours on every port of a cluster, ten times in random order
	REGISTRY_STRANGERS_ROUNDS=10 $(BIN)/python -m pytest tests/cluster/test_strangers.py -s

upgrade-campaign: $(VENV)/.test  ## from the last release's wheel to the present one and back, repeatedly, under load
	REGISTRY_UPGRADE_ROUNDS=3 $(BIN)/python -m pytest tests/upgrades/test_rolling.py -s --timeout=1800

random-campaign: $(VENV)/.test  ## every test by chance with other values, RANDOM_RUNS=20 times
	for run in $$(seq $(RANDOM_RUNS)); do \
		$(BIN)/python -m pytest $(PYTEST_ARGS) -q $(RANDOM_TESTS) || exit 1; \
	done

ui-campaign: $(VENV)/.test  ## pages with 10,000 instances and 100,000 keys that change for ten minutes
	REGISTRY_UI_SECONDS=600 $(BIN)/python -m pytest tests/browser/test_scale.py -s

screenshots: $(VENV)/.test  ## pictures of every page in build/screenshots, and the README's in examples/ui
	$(BIN)/python -m pytest tests/browser/test_pages.py
	mkdir -p examples/ui
	cp build/screenshots/overview-light.png examples/ui/overview.png
	cp build/screenshots/service-light.png examples/ui/service.png
	cp build/screenshots/edit-light.png examples/ui/keys.png

clean:
	rm -rf $(VENV) registry/ui/node_modules build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache
