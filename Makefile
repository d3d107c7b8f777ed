# The commands for developing Plait. `make` alone lists them.
#
# The lab (and so the demo, some tests and the benchmarks) makes network namespaces and needs root:
# for other users these targets call sudo.

.DEFAULT_GOAL := help
.PHONY: help setup demo test check lint api mirrors shares page deb engines uplink speakers stores databases pythons switches kernel openstack bench soak parting removals outage worlds gossip mesh doctor ask chains connectivity direct controllers upgrade machines manifests monitoring docs lock wheel clean

BIN := .venv/bin
# Tests start Python by the hundred: each start takes a quarter of the time if the compiled code is kept.
export PYTHONDONTWRITEBYTECODE :=
AS_ROOT := $(shell [ "$$(id -u)" = 0 ] || echo sudo)
# The folders that ruff checks, without the code that protobuf generated (see pyproject.toml).
CODE := src tests bench openstack packaging examples
# Each target installs what it needs, by the names of the sets in scripts/setup. These are for any test in a lab.
LAB_TESTS := dev lab tests
# One process runs all tests that share a lab. There is one process more than processors, because tests wait a lot
# (PYTEST_ARGS="-n 0 ...": one process for all).
BESIDE_EACH_OTHER := --numprocesses $(shell expr $$(nproc) + 1) --maxprocesses 5 --dist loadgroup
# Stores wait for the disk at each write. So tests keep them in memory, where there is room.
IN_MEMORY := $(shell [ "$$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)" -gt 4000000 ] 2>/dev/null && \
	echo TMPDIR=/dev/shm PLAIT_LAB_DIR=/dev/shm/plait-lab)

help: ## List the targets
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z]+):.*## /  make \1\t/' | expand -t 16

setup: ## Install all that `make test` needs, 1 GB: system packages and .venv (other targets install less)
	@scripts/setup

demo: ## Three hosts: what must be reached is, what must not is not; routers, groups and why
	@scripts/setup lab
	@$(AS_ROOT) $(BIN)/plait lab demo $(DEMO)

# Some tests count packets, and a busy machine loses some: tests that fail beside others (status 1) run once more,
# alone. A failed check of the underlay is final (tests/final.py).
test: setup lint ## Lint, then every test; prints the slowest
	$(AS_ROOT) env $(IN_MEMORY) $(BIN)/python -m pytest -rs --cache-clear --durations=15 -p tests.final \
		$(BESIDE_EACH_OTHER) $(PYTEST_ARGS) || { \
		[ $$? = 1 ] && echo "What failed is run again, alone:" && \
		$(AS_ROOT) env $(IN_MEMORY) $(BIN)/python -m pytest -rs --last-failed --last-failed-no-failures none; }
	SUITES=unit scripts/openstack

check: setup ## Run some tests at once, without lint, root and workers (TESTS="tests/unit/protocols -k dhcp")
	$(BIN)/python -m pytest -n 0 $(or $(TESTS),tests/unit)

lint: ## ruff, mypy --strict, import layers
	@scripts/setup dev
	$(BIN)/ruff check $(CODE)
	$(BIN)/ruff format --check $(CODE)
	$(BIN)/mypy
	cd openstack && ../$(BIN)/mypy
	$(BIN)/lint-imports

mirrors: ## All tests of mirrors in labs; `make test` has the main ones
	@scripts/setup $(LAB_TESTS)
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_ALL_MIRRORS=yes $(BIN)/python -m pytest -n 0 tests/lab/fast_path/test_mirrors.py \
		tests/lab/pairs/test_mirrored.py $(PYTEST_ARGS)

shares: ## All lab tests of ports' shares of their host; `make test` has the main ones
	@scripts/setup $(LAB_TESTS)
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_ALL_SHARES=yes $(BIN)/python -m pytest -n 0 tests/lab/test_shares.py \
		tests/lab/test_guards.py $(PYTEST_ARGS)

page: ## All tests of the page in Chromium; `make test` has the main ones
	@scripts/setup $(LAB_TESTS) browser
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_WHOLE_PAGE=yes $(BIN)/python -m pytest -n 0 tests/page $(PYTEST_ARGS)

api: ## Send the API what its OpenAPI allows, and what it does not, by schemathesis (FUZZ="-n 200": more)
	@scripts/setup dev
	env $(IN_MEMORY) $(BIN)/python -m tests.api.fuzz $(or $(FUZZ),-n 25)

engines: ## Docker's and podman's tests with newer ones than this system's, fetched (SUITES=sid: one)
	@scripts/setup $(LAB_TESTS) docker podman
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/engines $(PYTEST_ARGS)

uplink: ## All tests of the host uplink: beside ufw and firewalld, and with more Compose projects (SEEDS=30)
	@scripts/setup
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_COMPOSE_SEEDS=$(or $(SEEDS),10) \
		FIREWALLS_ROOT="$$($(AS_ROOT) env WHOLE=yes scripts/unpack bookworm firewalld ufw dbus-daemon)" \
		$(BIN)/python -m pytest -n 0 tests/lab/host_uplink $(PYTEST_ARGS)

speakers: ## The reach plane evpn's tests with newer GoBGPs, 4 among them, which are fetched (SUITES=sid: one)
	@scripts/setup $(LAB_TESTS) bgp
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/speakers $(PYTEST_ARGS)

stores: ## The etcd store's tests with other etcds than this system's, which are fetched (SUITES=sid: one)
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/stores $(PYTEST_ARGS)

databases: ## etcd, Redis, Valkey, PostgreSQL, OVSDB, ZooKeeper and NATS as stores: contract, faults, labs (DATABASES=nats: one)
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env $(IN_MEMORY) DATABASES="$(DATABASES)" scripts/databases $(PYTEST_ARGS)

pythons: ## Install and test Plait with Python 3.11 to 3.14, which are fetched if need be (PYTHONS=3.14: one)
	@scripts/setup $(LAB_TESTS)
	@env PYTHONS="$(PYTHONS)" scripts/pythons $(PYTEST_ARGS)

switches: ## Tests with newer Open vSwitches, which are fetched (SUITES=sid PYTEST_ARGS="tests/lab -x": some)
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/switches $(PYTEST_ARGS)

kernel: ## Tests on Open vSwitch's kernel datapath, in a kernel of their own (TESTS="tests/lab/policy -x": some)
	@scripts/setup $(LAB_TESTS) bgp docker podman qemu kernel
	@$(AS_ROOT) scripts/kernel $(TESTS)

openstack: ## plait-neutron's tests with a real Neutron, which is fetched (SUITES=server PYTEST_ARGS="-x": some)
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env $(IN_MEMORY) $(if $(SUITES),SUITES="$(SUITES)") scripts/openstack $(PYTEST_ARGS)

bench: setup ## Measure, for minutes (BENCH="port-up --runs 3": one); the figures are in bench/figures.md
	@$(AS_ROOT) bench/run $(BENCH)

soak: ## Five hosts meet faults under traffic: who is silent for how long, and is all sound? (SOAK="--faults 200")
	@scripts/setup $(LAB_TESTS) bgp docker
	@$(AS_ROOT) $(BIN)/python -m tests.soak $(SOAK)

parting: ## Cut five hosts in two for a minute, with each reach plane: who knows what? (PARTING="--reach evpn")
	@scripts/setup $(LAB_TESTS) bgp
	@$(AS_ROOT) $(BIN)/python -m tests.soak.parting $(PARTING)

removals: ## Remove a rule 1,000 times under a running stream: no packet passes afterwards
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env PLAIT_REMOVALS=125 $(BIN)/python -m pytest -n 0 tests/lab/fast_path/test_removals.py

outage: ## Three hosts lose all managers for an hour: traffic flows, endpoints come and go (MINUTES=5)
	@scripts/setup $(LAB_TESTS) bgp
	@$(AS_ROOT) $(BIN)/python -m tests.soak.outage --minutes $(or $(MINUTES),60)

worlds: ## Other random worlds than in `make test`: do oracle, why, flows and packets agree? (WORLDS=5000 LAB_WORLDS=100 FIRST=1000)
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env PLAIT_WORLDS=$(or $(WORLDS),5000) PLAIT_REAL_WORLDS=$(or $(WORLDS),5000) \
		PLAIT_FIRST_SEED=$(or $(FIRST),1000) $(BIN)/python -m pytest tests/trace/test_worlds.py $(PYTEST_ARGS)
	@$(AS_ROOT) env $(IN_MEMORY) PLAIT_LAB_WORLDS=$(or $(LAB_WORLDS),100) PLAIT_FIRST_SEED=$(or $(FIRST),1000) \
		$(BIN)/python -m pytest -n 0 tests/lab/outside/test_random_worlds.py \
		tests/lab/host_uplink/test_random_worlds.py $(PYTEST_ARGS)

gossip: ## Other histories of hosts that gossip than in `make test` (HISTORIES="1000 1999")
	@scripts/setup plait
	$(BIN)/python -m tests.support.gossip $(or $(HISTORIES),1000 1999)

doctor: ## Make every prepared mistake in a lab: does `plait doctor` find it, and name its remedy?
	@scripts/setup $(LAB_TESTS) faketime:faketime
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_LONG_DOCTOR=1 $(BIN)/python -m pytest tests/lab/doctor $(PYTEST_ARGS)

mesh: ## All tests of encryption, with those of minutes: keys that change while agents and the store fail
	@scripts/setup $(LAB_TESTS)
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_LONG_MESH=1 $(BIN)/python -m pytest tests/lab/mesh $(PYTEST_ARGS)

chains: ## All tests of service chains, with Suricata and the OpenFlow controller Faucet, which are fetched
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env $(IN_MEMORY) scripts/chains $(PYTEST_ARGS)

connectivity: ## All lab tests of `plait connectivity-test` and `plait bundle`: broken clusters, killed commands
	@scripts/setup $(LAB_TESTS)
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_LONG_CONNECTIVITY=1 $(BIN)/python -m pytest -n 0 tests/lab/connectivity $(PYTEST_ARGS)

direct: ## All lab tests of the transport direct, with restarts, encryption, firewalls and NAT
	@scripts/setup $(LAB_TESTS)
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_LONG_DIRECT=1 $(BIN)/python -m pytest tests/lab/direct $(PYTEST_ARGS)

controllers: ## All tests of hosts without an agent, with the longer ones: failures, Docker, the demo
	@scripts/setup $(LAB_TESTS) docker
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_LONG_POOL=1 $(BIN)/python -m pytest tests/lab/pool $(PYTEST_ARGS)

upgrade: ## Upgrade three hosts from the released version and go back, under traffic (FROM=a commit)
	@scripts/setup $(LAB_TESTS) bgp git:git
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_UPGRADE_FROM=$(or $(FROM),8e3197f6) $(BIN)/python -m pytest -rsP tests/lab/upgrade \
		$(PYTEST_ARGS)

ask: ## All tests of networks whose endpoints are asked for, with restarts and a lost store
	@scripts/setup $(LAB_TESTS)
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_LONG_ASK=1 $(BIN)/python -m pytest tests/lab/ask $(PYTEST_ARGS)

machines: deb ## Follow the tutorials on fresh Debian machines with systemd, and have managers fail (KEEP=yes)
	$(AS_ROOT) env KEEP=$(KEEP) scripts/machines

manifests: ## Apply, export and damage a hundred random files
	@scripts/setup dev
	PLAIT_MANIFESTS=100 $(BIN)/pytest -n auto tests/unit/manifest

monitoring: ## Prometheus scrapes a lab with faults: do the alerts fire, has each panel of the dashboard data?
	@scripts/setup $(LAB_TESTS) promtool:prometheus
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_PROMETHEUS=yes $(BIN)/python -m pytest -n 0 tests/lab/test_prometheus.py

docs: ## Regenerate the pages that come out of the code: commands, options, API resources, metrics, flow tables
	@scripts/setup plait
	$(BIN)/python -m plait.cli.document
	$(BIN)/python -m plait.agent.document > docs/reference/configuration.md
	$(BIN)/python -m plait.api.document > docs/reference/api-resources.md
	$(BIN)/python -m plait.agent.metrics.document > docs/reference/metrics.md
	$(BIN)/python -m plait.flows.document > docs/design/pipeline.md

lock: ## Lock dependencies again after a change in pyproject.toml (LOCK=--upgrade: take the newest)
	@scripts/setup plait
	scripts/lock $(LOCK)
	@scripts/setup dev

wheel: ## Build dist/plait-*.whl for real hosts
	@scripts/setup plait
	$(BIN)/pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir dist .
	@ls dist/*.whl

deb: ## Build dist/plait_*.deb for Debian 12 and 13 and Ubuntu 24.04 and 26.04: it needs no network to install
	@scripts/setup strip:binutils
	@scripts/deb

clean: ## Remove what was made here (.venv too); labs are removed by `plait lab down --all`
	$(AS_ROOT) rm -rf .venv .venv-openstack dist build .mypy_cache .pytest_cache .ruff_cache openstack/.mypy_cache openstack/.pytest_cache .import_linter_cache .hypothesis
	$(AS_ROOT) find src tests bench openstack -name __pycache__ -type d -exec rm -rf {} +
