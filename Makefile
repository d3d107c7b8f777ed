# The commands for developing Plait. `make` alone lists them.
#
# A lab creates network namespaces, so the lab tests, the benchmarks and the named demos need root. For other users
# these targets call sudo. `make test` and plain `make demo` need no root.

.DEFAULT_GOAL := help
.PHONY: help setup demo lint check test ci gate test-all coverage matrix machines soak bench docs site lock wheel deb release workflows clean
.PHONY: setup-labs can-run-labs ruff types ansible-lint ci-rest quick-neutron pythons switches stores databases engines speakers proxies kernel kubernetes libvirt openstack
.PHONY: api mutants manifests gossip worlds removals histories uplink chains upgrade parting outage
.PHONY: ask connectivity controllers direct doctor mesh mirrors monitoring page shares

BIN := .venv/bin
PYTEST := $(BIN)/python -m pytest -rfEsR
# Tests start Python hundreds of times, and cached bytecode makes each start four times as fast.
export PYTHONDONTWRITEBYTECODE :=
# Open vSwitch is in sbin, which plain `su` leaves out.
export PATH := $(PATH):/usr/sbin:/sbin
AS_ROOT := $(shell [ "$$(id -u)" = 0 ] || echo sudo)
# The folders that ruff checks, without the code that protobuf generated (see pyproject.toml).
CODE := src tests bench docgen kubernetes openstack stores packaging examples ansible
# Each target installs what it needs, by the names of the sets in scripts/setup. Every lab test needs these.
LAB_TESTS := dev lab tests
# The tests that need neither root nor a server. The few that use Open vSwitch are skipped without root.
ROOTLESS := $(addprefix tests/,unit trace histories api releases pinned)
# One worker runs all tests that share a lab. PYTEST_ARGS="-n 0" runs all tests in one process.
WORKERS = --numprocesses $(1) --maxprocesses 5 --dist loadgroup
PER_CORE := $(call WORKERS,$(shell nproc))
# Lab tests often wait, so they get one worker more.
LAB_WORKERS := $(call WORKERS,$(shell expr $$(nproc) + 1))
# sudo drops variables. PLAIT_LAB_DATAPATH=kernel or userspace chooses the datapath of labs.
DATAPATH := PLAIT_LAB_DATAPATH=$(PLAIT_LAB_DATAPATH)
# Runs a long suite part by part, and records the results (PARTS="lab/docker lab/mesh": only these).
SUITE = $(BIN)/python -m tests.suites $(1) $(PARTS)
# Stores wait for the disk at each write, so tests keep them in memory if /dev/shm has 4 GB free.
IN_MEMORY := $(shell [ "$$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)" -gt 4000000 ] 2>/dev/null && \
	echo TMPDIR=/dev/shm PLAIT_LAB_DIR=/dev/shm/plait-lab)

help:
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /  make \1\t/' | expand -t 18

setup: ## Install all that `make ci` needs, 1 GB: system packages and .venv (other targets install less)
	@scripts/setup

can-run-labs:
	@scripts/can-run-labs

setup-labs: can-run-labs
	@scripts/setup

demo: ## Show routers, security groups and `plait why` in a lab of three hosts, and list the other demos (DEMO=NAME)
	@scripts/demo $(DEMO)

lint: ruff types ansible-lint ## ruff, mypy --strict, import layers, ansible-lint

ruff:
	@scripts/setup test
	$(BIN)/ruff check $(CODE)
	$(BIN)/ruff format --check $(CODE)

types:
	@scripts/setup dev
	$(BIN)/mypy
	cd openstack && ../$(BIN)/mypy
	$(BIN)/lint-imports

ansible-lint:
	scripts/ansible lint

# Lint, and all tests of `make ci` that need no root (TESTS="tests/unit/wire -x": only these, with the slow ones).
check: $(if $(TESTS),setup,lint)
	env $(IN_MEMORY) $(PYTEST) $(if $(TESTS),-n 0 --slow $(TESTS),$(PER_CORE) $(ROOTLESS)) $(PYTEST_ARGS)

# STRICT=yes is for .ci/run: the tests run as root, and a missing program fails them.
test: ruff ## ruff and the cheap tests, in a few minutes; as root also one lab with a real Open vSwitch
	@if [ -z "$(AS_ROOT)" ] && command -v apt-get >/dev/null && scripts/can-run-labs 2>/dev/null; then scripts/setup switch; fi
	$(if $(STRICT),$(AS_ROOT)) env $(IN_MEMORY) $(DATAPATH) $(PYTEST) -rfER $(if $(STRICT),--strict-skips) $(PER_CORE) $(PYTEST_ARGS)

ci: setup-labs ## As test, then types, costly tests, contracts and each feature's main labs (PARTS="unit lab/docker": only these)
	@$(if $(PARTS),$(AS_ROOT) env $(IN_MEMORY) $(DATAPATH) $(call SUITE,ci),.ci/run)

# Labs count packets, so they run after the tests that keep all processors busy, not beside them.
ci-rest: setup-labs
	@$(MAKE) --no-print-directory --jobs 2 --output-sync types ansible-lint quick-neutron
	$(AS_ROOT) env $(IN_MEMORY) $(PYTEST) --rest --strict-skips --durations=10 $(PER_CORE) $(ROOTLESS) $(PYTEST_ARGS)
	$(AS_ROOT) env $(IN_MEMORY) $(DATAPATH) $(PYTEST) --rest --strict-skips --durations=15 $(LAB_WORKERS) $(ROOTLESS:%=--ignore=%) $(PYTEST_ARGS)

gate: setup-labs ## As ci, then what servers run: the kernel's datapath, Debian's newest Docker, the package and the manual
	@$(AS_ROOT) scripts/kernel --build
	@$(if $(PARTS),,.ci/run)
	@scripts/deb
	@$(AS_ROOT) $(call SUITE,gate)

quick-neutron:
	SUITES=quick scripts/openstack

test-all: setup-labs $(if $(K),,lint) ## All tests, with the slow ones and all seeds, for hours (K=mirror: by name)
	@scripts/setup faketime:faketime promtool:prometheus
	$(AS_ROOT) env $(IN_MEMORY) $(DATAPATH) \
		$(if $(K)$(PYTEST_ARGS),$(PYTEST) --slow --durations=15 $(LAB_WORKERS) -k "$(K)" $(PYTEST_ARGS),$(call SUITE,test-all))
	$(if $(K)$(PARTS),,SUITES=unit scripts/openstack)

coverage: ## Measure which lines the tests without root run; fails below the floor in pyproject.toml
	@scripts/setup dev
	env $(IN_MEMORY) $(PYTEST) --cov $(PER_CORE) $(ROOTLESS) $(PYTEST_ARGS)

matrix: pythons switches stores databases engines speakers proxies kernel kubernetes libvirt openstack
matrix: ## Test with other versions of dependencies, all databases, the kernel datapath, Kubernetes, Neutron

machines: can-run-labs deb $(if $(filter arm64,$(KIND)),release) ## Follow the manual on fresh Debian hosts, and let them fail (KIND=manual, server, confined, moved, upgraded, years, notified, replaced, evpn, swarm, controllers, relays, direct, bgp, openstack, containers, shapes, release, ansible, virtual, podman, stores, sites, ml2ovs, kubeadm or arm64: one kind)
	$(AS_ROOT) env KEEP=$(KEEP) RECORD=$(RECORD) $(if $(KIND),KIND=$(KIND) scripts/machines,$(call SUITE,machines))

soak: ## Inject faults into five hosts under traffic, then audit them (SOAK="--faults 200")
	@scripts/setup $(LAB_TESTS) bgp docker
	@$(AS_ROOT) $(BIN)/python -m tests.soak $(SOAK)

bench: setup-labs ## Measure, for over an hour (BENCH="port-up --runs 3": one); the figures are in bench/figures.md
	@scripts/setup wrk:wrk
	@$(AS_ROOT) bench/run $(BENCH)

docs: ## Regenerate the pages that come out of the code: commands, options, API resources, metrics, flow tables
	@scripts/setup plait
	$(BIN)/python -m docgen
	$(BIN)/python -P bench/frame/summary.py

site: ## Build the manual as a web site with search, in build/docs/site; a broken link fails
	@scripts/setup dev
	$(BIN)/python packaging/docs_site.py

lock: ## Lock dependencies again after a change in pyproject.toml (LOCK=--upgrade: take the newest)
	@scripts/setup plait
	scripts/lock $(LOCK)
	@scripts/setup dev

wheel: ## Build dist/plait-*.whl and plait_kubernetes-*.whl for real hosts
	@scripts/setup plait
	@rm -f dist/plait-*.whl dist/plait_kubernetes-*.whl
	$(BIN)/pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir dist . ./kubernetes
	@ls dist/*.whl

deb: ## Build dist/plait_*.deb for Debian 12 and 13 and Ubuntu 24.04 and 26.04: it needs no network to install
	@scripts/deb

release: ## Build dist/release: packages for amd64 and arm64, wheels, the Ansible collection, install.sh, checksums, a signed apt repository
	@scripts/setup gpg:gpg gpg-agent:gpg-agent apt-ftparchive:apt-utils
	@scripts/release

clean: AS_ROOT = $(shell [ "$$(id -u)" = 0 ] || ! scripts/can-be-root || echo sudo)
clean: ## Remove what was made here (.venv too); labs are removed by `plait lab down --all`
	$(AS_ROOT) rm -rf .venv .venv-openstack dist build .mypy_cache .pytest_cache .ruff_cache openstack/.mypy_cache openstack/.pytest_cache .import_linter_cache .hypothesis .coverage
	$(AS_ROOT) find src tests bench docgen kubernetes openstack stores -name __pycache__ -type d -exec rm -rf {} +

# Check the installer, the scripts of a release and the workflows. Debian has no actionlint, so install it first.
workflows:
	@scripts/setup shellcheck:shellcheck
	shellcheck --external-sources packaging/install.sh packaging/deb/preinst scripts/deb scripts/release
	actionlint

# -- The parts of `make matrix`. Each fetches what it needs.

# Python 3.11 to 3.14 (PYTHONS=3.14: one).
pythons:
	@scripts/setup $(LAB_TESTS)
	@env PYTHONS="$(PYTHONS)" scripts/pythons $(PYTEST_ARGS)

# Newer versions of Open vSwitch (SUITES=sid PYTEST_ARGS="tests/lab -x": some).
switches:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/switches $(PYTEST_ARGS)

# Other versions of etcd (SUITES=sid: one).
stores:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/stores $(PYTEST_ARGS)

# etcd, Redis, Valkey, PostgreSQL, OVSDB, ZooKeeper and NATS as stores (DATABASES=nats: one; also rethinkdb or ramcloud).
databases:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env $(IN_MEMORY) DATABASES="$(DATABASES)" scripts/databases $(PYTEST_ARGS)

# Newer versions of Docker and podman (SUITES=sid: one; DOCKERD=PATH: that dockerd).
engines:
	@scripts/setup $(LAB_TESTS) docker podman
	@$(AS_ROOT) env SUITES="$(SUITES)" DOCKERD="$(DOCKERD)" scripts/engines $(PYTEST_ARGS)

# Newer versions of GoBGP (SUITES=sid: one).
speakers:
	@scripts/setup $(LAB_TESTS) bgp
	@$(AS_ROOT) env SUITES="$(SUITES)" scripts/speakers $(PYTEST_ARGS)

# Sites with a current Caddy, and with Traefik.
proxies:
	@scripts/setup $(LAB_TESTS) docker https dbus-daemon:dbus-daemon
	@$(AS_ROOT) scripts/proxies $(PYTEST_ARGS)

# Open vSwitch's kernel datapath, in User Mode Linux (TESTS="tests/lab/policy -x": some).
kernel:
	@scripts/setup $(LAB_TESTS) bgp docker podman qemu kernel
	@$(AS_ROOT) $(if $(TESTS),scripts/kernel --slow $(TESTS),$(call SUITE,kernel))

# plait-kubernetes with real kubelets (PYTEST_ARGS="-k everyday": some).
kubernetes:
	@scripts/setup $(LAB_TESTS) docker podman https kernel openssl:openssl
	@$(AS_ROOT) scripts/kubernetes $(PYTEST_ARGS)

# The guide to libvirt with real guests, a power failure and live migrations.
libvirt:
	@scripts/setup $(LAB_TESTS)
	@root=$$($(AS_ROOT) scripts/libvirt --debian) && $(AS_ROOT) env PLAIT_LIBVIRT=$$root $(PYTEST) --slow -n 0 tests/lab/libvirt $(PYTEST_ARGS)

# plait-neutron with a real Neutron (SUITES=server PYTEST_ARGS="-x": some).
openstack:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env $(IN_MEMORY) $(if $(SUITES),SUITES="$(SUITES)") scripts/openstack $(PYTEST_ARGS)

# -- Longer runs than those of `make test-all`: more seeds, more time, or other programs.

# Fuzz the REST API with schemathesis (FUZZ="-n 200": more requests).
api:
	@scripts/setup dev
	env $(IN_MEMORY) $(BIN)/python -m tests.api.fuzz $(or $(FUZZ),-n 25)

# Switch each safety condition off in turn, and show the cases in which all tests still pass (MUTANTS="*.recovery.*": some).
MUTMUT_VERSION := 3.10.0
MUTMUT := .venv/mutmut-$(MUTMUT_VERSION)
mutants:
	@scripts/setup dev
	@[ -d $(MUTMUT) ] || $(BIN)/python -m pip install -q --target $(MUTMUT) mutmut==$(MUTMUT_VERSION)
	env $(IN_MEMORY) PYTHONPATH=$(CURDIR)/$(MUTMUT) $(BIN)/python -m tests.mutation $(MUTANTS:%='%')

# Apply, export and damage a hundred random manifests.
manifests:
	@scripts/setup dev
	PLAIT_MANIFESTS=100 $(PYTEST) --slow -n auto tests/unit/manifest

# Play more gossip histories (HISTORIES="1000 1999").
gossip:
	@scripts/setup plait
	$(BIN)/python -m tests.support.gossip $(or $(HISTORIES),1000 1999)

# Compare the oracle, `plait why`, flows and packets in more random worlds (WORLDS=5000 LAB_WORLDS=100 FIRST=1000).
worlds:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env PLAIT_WORLDS=$(or $(WORLDS),5000) PLAIT_REAL_WORLDS=$(or $(WORLDS),5000) \
		PLAIT_FIRST_SEED=$(or $(FIRST),1000) $(PYTEST) --slow tests/trace/test_worlds.py $(PYTEST_ARGS)
	@$(AS_ROOT) env $(IN_MEMORY) PLAIT_LAB_WORLDS=$(or $(LAB_WORLDS),100) PLAIT_FIRST_SEED=$(or $(FIRST),1000) \
		$(PYTEST) --slow -n 0 tests/lab/outside/test_random_worlds.py \
		tests/lab/host_uplink/test_random_worlds.py $(PYTEST_ARGS)

# Remove a rule 1,000 times under a running stream: no packet may pass afterwards.
removals:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env PLAIT_REMOVALS=125 $(PYTEST) --slow -n 0 tests/lab/fast_path/test_removals.py

# Compare random histories of TCP connections with and without the fast path (SEEDS=30).
histories:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env PLAIT_HISTORIES=$(or $(SEEDS),6) $(PYTEST) --slow -n 0 tests/lab/fast_path/histories

# Test the host uplink beside ufw and firewalld, and with more Compose projects (SEEDS=30, KERNEL=yes).
uplink: setup-labs
	@[ -d .venv/testcontainers ] || .venv/bin/python -m pip install -q --target .venv/testcontainers testcontainers
	@[ -d .venv/ansible ] || .venv/bin/python -m pip install -q --no-compile --target .venv/ansible ansible requests
	$(AS_ROOT) env $(IN_MEMORY) PLAIT_COMPOSE_SEEDS=$(or $(SEEDS),10) TESTCONTAINERS_PATH=$(CURDIR)/.venv/testcontainers \
		FIREWALLS_ROOT="$$($(AS_ROOT) env WHOLE=yes scripts/unpack bookworm firewalld ufw dbus-daemon)" \
		$(if $(KERNEL),scripts/kernel,$(PYTEST) -n 0) --slow tests/lab/host_uplink tests/lab/adoption/test_tools.py $(PYTEST_ARGS)

# Test service chains with Suricata and the OpenFlow controller Faucet.
chains:
	@scripts/setup $(LAB_TESTS)
	@$(AS_ROOT) env $(IN_MEMORY) scripts/chains $(PYTEST_ARGS)

# Upgrade three hosts from a release and roll back, under traffic (FROM=a commit).
upgrade:
	@scripts/setup $(LAB_TESTS) bgp docker https
	$(AS_ROOT) env $(IN_MEMORY) $(if $(FROM),PLAIT_UPGRADE_FROM=$(FROM)) $(PYTEST) --slow -rfEsP tests/lab/upgrade \
		$(PYTEST_ARGS)

# Partition five hosts for a minute, with each reach plane (PARTING="--reach evpn").
parting:
	@scripts/setup $(LAB_TESTS) bgp
	@$(AS_ROOT) $(BIN)/python -m tests.soak.parting $(PARTING)

# Run three hosts without managers for an hour, under traffic (MINUTES=5).
outage:
	@scripts/setup $(LAB_TESTS) bgp
	@$(AS_ROOT) $(BIN)/python -m tests.soak.outage --minutes $(or $(MINUTES),60)

# -- The parts of `make test-all` for single features.

ask direct doctor mesh connectivity: FEATURE = tests/lab/$@
controllers: FEATURE = tests/lab/pool
mirrors: FEATURE = tests/lab/fast_path/test_mirrors.py tests/lab/pairs/test_mirrored.py
monitoring: FEATURE = tests/lab/test_prometheus.py
page: FEATURE = tests/page
shares: FEATURE = tests/lab/test_shares.py tests/lab/test_guards.py
controllers: NEEDS = docker
doctor: NEEDS = faketime:faketime
monitoring: NEEDS = promtool:prometheus
page: NEEDS = browser

ask connectivity controllers direct doctor mesh mirrors monitoring page shares:
	@scripts/setup $(LAB_TESTS) $(NEEDS)
	$(AS_ROOT) env $(IN_MEMORY) $(PYTEST) --slow -n 0 $(FEATURE) $(PYTEST_ARGS)
