# Run `make` for the common targets, or `make help-all` for all. Each one installs what it needs into
# .venv on first use.
#
#   PYTHON=python3.12 make install       use another interpreter for a new .venv
#   make test DENGINE_BUILD=debug        build with bounds checks and assertions
#   make test TESTS="-k lease -x"        pass arguments to pytest

PYTHON ?= python3
DENGINE_BUILD ?= release
TESTS ?=
RUN := .venv/bin/python
PIP = $(RUN) -m pip install --quiet --disable-pip-version-check --no-compile
CORE := $(wildcard dengine/_core/*/*.pyx dengine/_core/*/*.pxd dengine/_core/*/*.h)
SIM := $(wildcard tests/sim/*.pyx tests/sim/*.pxd tests/campaigns/*/*.pyx tests/campaigns/*/*.pxd)
QUICK_MODULES := 'sim/* torture/*'
BENCH_MODULES := 'sim/bench_log sim/disk sim/memfs sim/views sim/work'

# Stamp files: the build tools; the package with its dependencies; the same with what `make test`
# needs; the same with all test and lint tools. Then each flavour of the compiled modules: the core,
# the core with what the benchmarks use, with the simulator, and with all test modules.
TOOLS := .venv/tools
RUNNABLE := .venv/runnable
TESTABLE := .venv/testable
INSTALLED := .venv/installed
BUILT := .venv/built-$(DENGINE_BUILD)
BUILT_BENCH := $(BUILT)-bench
BUILT_SIM := $(BUILT)-sim
BUILT_TESTS := $(BUILT)-tests

# Installs the checkout as a path, since type checkers cannot follow an import hook. It compiles
# nothing: $(BUILT) does that, and shows its progress. The second, slower attempt is for
# dependencies that have no wheel, as on a new Python, and need build tools of their own.
install = attempt() { DENGINE_MODULES= $(PIP) --config-settings editable_mode=compat \
                      --editable '$(1)' "$$@"; }; \
          attempt --no-build-isolation --only-binary :all: 2>/dev/null || attempt
ALL_EXTRAS := test-all,lint,wheel
# For making two stamps at a time. pip uses one core, so it runs while the modules compile.
PREPARE = --no-print-directory --silent --jobs 2 -f $(firstword $(MAKEFILE_LIST))

# More workers than cores, since many tests wait for a process or a timeout, the slow ones most.
EXTRA_WORKERS := 1
test-long: EXTRA_WORKERS := 2
PROCESSES ?= $(shell workers=$$(($$(nproc) + $(EXTRA_WORKERS))); echo $$((workers < 8 ? workers : 8)))
# Each run has a new hash seed, which its command line shows. Set it to repeat a failure.
PYTHONHASHSEED ?= $(strip $(shell od -An -N4 -tu4 /dev/urandom))
SEEDED = PYTHONHASHSEED=$(PYTHONHASHSEED)
PYTEST = $(SEEDED) $(RUN) -m pytest --numprocesses $(PROCESSES) --dist worksteal

export DENGINE_BUILD
# The tests start hundreds of processes, each of which would compile its modules again.
unexport PYTHONDONTWRITEBYTECODE

.DELETE_ON_ERROR:
.PHONY: help install runnable start-cluster start-node1 start-node2 start-node3 start-nginx test \
        test-long test-all test-portable test-lowest cross arm sim mutants chaos torture operations spec \
        sanitize guard fuzz histories released lint bench bench-quick bench-peers wheel pure-wheel \
        wheels guest docs generate site release clean bench-baseline bench-compare test-python \
        soak help-all measurable start-shop threads lint-python lint-cython lint-types

# A target's `##` comment is its help text, and `##@` starts a group.
COMMON := start-cluster start-node1 start-nginx start-shop clean test test-all install lint bench wheel
HELP_LINE := printf "  %-14s  %s\n", $$1, $$2

help:
	@awk -F ':.*## ' '/^[a-z0-9 -]+:.*## / { split($$1, names, " "); \
		if (index(" $(COMMON) ", " " names[1] " ")) $(HELP_LINE) }' $(MAKEFILE_LIST)
	@echo "make help-all also lists the campaigns, and the targets for documentation and releases."

help-all:
	@awk -F ':.*## ' '/^##@ / { print substr($$0, 5) } \
		/^[a-z0-9 -]+:.*## / { $(HELP_LINE) }' $(MAKEFILE_LIST)

##@ Run
start-cluster: runnable ## run three nodes until Ctrl-C
	@exec $(RUN) -m dengine cluster --config config/n1.toml --config config/n2.toml \
		--config config/n3.toml

start-node1 start-node2 start-node3: start-node%: runnable ## run one of the three nodes
	@exec $(RUN) -m dengine serve --config-path config/n$*.toml

start-nginx: ## run Nginx in front of the three nodes (config/nginx.conf)
	@mkdir -p logs
	@PATH="$$PATH:/usr/sbin" exec nginx -p . -c config/nginx.conf -e stderr

start-shop: ## run three instances of an application with a node inside, until Ctrl-C
	@$(MAKE) $(PREPARE) $(BUILT) .venv/examples
	@exec sh examples/shop/run.sh $(RUN)

clean: ## delete ./db (all node data) and ./logs, unless a node is running
	@for lock in $$(find db -name lock 2>/dev/null); do flock -n "$$lock" true || { \
		echo "a node runs on $${lock%/lock}, process $$(cat "$$lock"): nothing was deleted;" \
			"stop it first" >&2; exit 1; }; done
	@[ ! -d db ] || echo "deleting all data of the nodes:" db/*
	rm -rf db logs

##@ Test
test: ## run the quick tests: TESTS=tests/http
	@$(MAKE) $(PREPARE) $(BUILT_SIM) $(TESTABLE)
	$(PYTEST) --tier quick $(TESTS)

test-long: $(BUILT_TESTS) $(INSTALLED) ## run the slow tests, and those that need root or a server: TESTS=
	$(PYTEST) --tier long $(TESTS)

released: $(BUILT_TESTS) $(INSTALLED) ## build the previous release, and test with it: TESTS=
	$(RUN) -m tests.released.versions
	$(PYTEST) --tier released $(TESTS)

test-all: $(BUILT_TESTS) $(INSTALLED) ## run all tests, or all in TESTS=
	$(if $(TESTS),,$(RUN) -m tests.released.versions && $(RUN) -m tests.support.builds)
	$(PYTEST) --tier all $(TESTS)

# The lowest versions are installed last, because Flask, which tests use, asks for a later click.
test-lowest: $(BUILT_SIM) ## run the quick tests on the lowest allowed versions of the dependencies
	$(RUN) -m venv --clear build/lowest
	$(RUN) -m tools.lowest > build/lowest/requirements
	DENGINE_MODULES= build/lowest/bin/pip install --quiet --disable-pip-version-check --no-compile \
		--config-settings editable_mode=compat --editable '.[test]' -r .venv/requires
	build/lowest/bin/pip install --quiet --disable-pip-version-check --no-compile \
		--no-warn-conflicts -r build/lowest/requirements
	$(SEEDED) build/lowest/bin/python -m pytest --numprocesses $(PROCESSES) --tier quick $(TESTS)

# The modules of each Python have their own suffix, so they lie side by side, and share the C files.
# Those would count as outdated if the .pxd files of the newly installed Cython kept their dates.
OTHER = build/python$(shell $(PYTHON) -c 'import sysconfig; print(sysconfig.get_python_version())')
test-python: RUN = $(OTHER)/bin/python
test-python: ## run the quick tests with another interpreter, without using .venv: PYTHON=python3.14
	$(PYTHON) -m venv --clear $(OTHER)
	$(PIP) $$($(RUN) -c '$(REQUIRES)' < pyproject.toml)
	$(call install,.[test])
	find $(OTHER) -path '*/Cython/*.pxd' -exec touch -t 200001010000 {} +
	DENGINE_TESTS=$(QUICK_MODULES) $(RUN) setup.py --quiet build_ext --inplace
	$(PYTEST) --tier quick $(TESTS)

PORTABLE := tests/contract tests/store/test_store.py::test_kill_at_any_moment_loses_nothing_acknowledged
CRASHES := tests/store/test_store.py tests/engine/test_processes.py tests/node/test_cluster.py tests/campaigns/torture
test-portable: $(BUILT_TESTS) $(INSTALLED) ## run the contract and crash tests on the backend for macOS: SHORT=1
	DENGINE_PORTABLE=any-host $(PYTEST) --tier all $(if $(SHORT),$(PORTABLE) -k "not nginx and not secure",tests/contract $(CRASHES))

##@ Campaigns
# FROM= sets the first seed; SEED= repeats a single run.
chaos: $(BUILT_TESTS) $(INSTALLED) ## inject faults into real nodes, as root: MINUTES= RUNS= FROM= SEED=
	$(RUN) -m tests.campaigns.chaos $(if $(MINUTES),--minutes $(MINUTES)) $(if $(RUNS),--runs $(RUNS)) \
		$(if $(FROM),--from $(FROM)) $(if $(SEED),--seed $(SEED))

torture: $(BUILT_TESTS) $(INSTALLED) ## simulate power cuts, kill -9, damaged files: MINUTES= FROM= RUNS= ONLY=
	$(RUN) -m tests.campaigns.torture $(if $(MINUTES),--minutes $(MINUTES)) $(if $(RUNS),--runs $(RUNS)) \
		$(if $(FROM),--from $(FROM)) $(if $(ONLY),--only "$(ONLY)")

operations: $(BUILT_TESTS) $(INSTALLED) ## test failover, bursts, steady load, sick nodes, membership changes and operators' mistakes
	$(RUN) -m tests.campaigns.operations.once
	$(RUN) -m tests.campaigns.operations.once --nginx
	$(RUN) -m tests.campaigns.shared_store
	$(RUN) -m tests.shared.readers
	$(RUN) -m tests.shared.readers --cluster --faults 60
	$(RUN) -m tests.shared.fuzzer
	$(RUN) -m tests.campaigns.operations.bad_deploy
	$(RUN) -m tests.campaigns.operations.handover
	$(RUN) -m tests.campaigns.operations.isolate
	$(RUN) -m tests.campaigns.operations.members
	$(RUN) -m tests.campaigns.operations.members --strategy DiskFirst
	$(RUN) -m tests.campaigns.operations.locks
	$(RUN) -m tests.campaigns.operations.follow
	$(RUN) -m tests.campaigns.operations.transfers
	$(RUN) -m tests.campaigns.operations.outcomes
	$(RUN) -m tests.campaigns.operations.memory
	$(RUN) -m tests.campaigns.operations.scripts
	$(RUN) -m tests.campaigns.operations.closing
	$(RUN) -m tests.campaigns.operations.bursts
	$(RUN) -m tests.campaigns.operations.steady
	$(RUN) -m tests.campaigns.operations.sick
	$(RUN) -m tests.campaigns.operations.slips

soak: $(BUILT_TESTS) $(INSTALLED) ## check that memory, disk and descriptors level off, in an hour: MINUTES=
	$(RUN) -m tests.campaigns.operations.soak $(if $(MINUTES),--minutes $(MINUTES))

threads: $(BUILT_TESTS) $(INSTALLED) ## run threaded programs with pauses at switches: SEEDS= FROM= MINUTES= ONLY=
	$(RUN) -m tests.campaigns.threads $(if $(SEEDS),--seeds $(SEEDS)) $(if $(FROM),--from $(FROM)) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(if $(ONLY),--only "$(ONLY)")

sim: $(BUILT_TESTS) $(INSTALLED) ## run the cluster simulator: SEEDS= FROM= WORKERS= MINUTES= SEED= TRACE=1
	$(RUN) -m tests.sim $(if $(SEEDS),--seeds $(SEEDS)) $(if $(FROM),--from $(FROM)) \
		$(if $(WORKERS),--workers $(WORKERS)) $(if $(MINUTES),--minutes $(MINUTES)) \
		$(if $(TRACE),--trace) $(if $(SEED),--seed $(SEED))

mutants: $(BUILT_TESTS) $(INSTALLED) ## check that the tests detect known bugs: ONLY= SOME= SEEDS= RESUME=1
	$(RUN) -m tests.campaigns.mutants $(if $(ONLY),--only $(ONLY)) $(if $(SOME),--some $(SOME)) \
		$(if $(SEEDS),--seeds $(SEEDS)) $(if $(RESUME),--resume)

spec: $(BUILT_TESTS) .venv/spec ## model-check the TLA+ specification (needs java): ONLY=
	$(RUN) -m tests.campaigns.spec $(if $(ONLY),--only "$(ONLY)")
	$(if $(ONLY),,$(RUN) -m tests.campaigns.spec.traces)

N ?= 10
OPERATIONS ?= 1000000
histories: $(BUILT_TESTS) $(INSTALLED) ## check long histories for linearizability: N= OPERATIONS= SEED= FROM=
	$(RUN) -m tests.campaigns.histories.campaign --histories $(N) --operations $(OPERATIONS) \
		$(if $(SEED),--seed $(SEED)) $(if $(FROM),--from $(FROM))

sanitize: $(BUILT_TESTS) $(INSTALLED) ## run ASan, UBSan and TSan: SECONDS= SHORT=1
	$(RUN) -m tests.campaigns.sanitize $(if $(SHORT),--short) $(if $(SECONDS),--seconds $(SECONDS))

guard: $(BUILT_TESTS) $(INSTALLED) ## compare instruction counts with tests/campaigns/guard.json: UPDATE=1
	$(RUN) -m tests.campaigns.guard $(if $(UPDATE),--update)

fuzz: $(BUILT_TESTS) $(INSTALLED) ## fuzz the parsers: SECONDS= SEED=
	$(RUN) -m tests.campaigns.fuzz $(if $(SECONDS),--seconds $(SECONDS)) $(if $(SEED),--seed $(SEED))

##@ Develop
install: $(BUILT) $(INSTALLED) ## build dengine into .venv, with the test and lint tools

# cython-lint uses these settings, but would start pycodestyle once per file.
STYLE := --filename='*.pyx,*.pxd' --max-line-length=100 \
         --ignore=E121,E123,E126,E133,E203,E211,E225,E226,E227,E241,E242,E251,E271,E272,E275,E4,E704,E9,W5
lint: $(INSTALLED) ## run the linters and the type checker
	@$(MAKE) $(PREPARE) --jobs 3 lint-python lint-cython lint-types

lint-python:
	$(RUN) -m ruff check .
	$(RUN) -m ruff format --check .
	$(RUN) -m tools.generate --check
	$(RUN) -m pytest --noconftest tools/lint_rules.py

lint-cython:
	.venv/bin/cython-lint --no-pycodestyle dengine tests
	$(RUN) -m pycodestyle $(STYLE) dengine tests

lint-types:
	$(RUN) -m mypy dengine site/reference.py tests/project/typed_program.py tests/project/wheel_check.py \
		tests/contract/program.py

generate: $(INSTALLED) ## derive the blocking classes from the async ones, and copy the proxy files
	$(RUN) -m tools.generate

docs: $(BUILT) $(INSTALLED) ## generate docs/reference from the code
	$(RUN) site/reference.py

site: .venv/site ## build the documentation site into build/site
	NO_MKDOCS_2_WARNING=1 $(RUN) -m mkdocs build --config-file site/mkdocs.yml
	@echo build/site/index.html

cross: $(BUILT) .venv/cross ## compile and link the core for macOS and musl: SHORT=1
	$(RUN) -m tools.cross $(if $(SHORT),--short)

arm: $(BUILT_TESTS) $(INSTALLED) ## build the aarch64 wheel into dist/ and test it under qemu, as root: ONLY=
	$(RUN) -m tools.arm $(ONLY)

##@ Benchmarks
bench: measurable $(if $(ONLY),.venv/bench) ## latency behind Nginx, and everyday calls, three minutes: ONLY=
	$(RUN) -m benchmarks all $(if $(ONLY),--only $(ONLY))

bench-quick: measurable .venv/bench ## one short round of each benchmark, about a minute
	$(RUN) -m benchmarks quick $(if $(ONLY),--only $(ONLY))

bench-peers: measurable .venv/bench ## the published figures, 30 minutes: ONLY=
	$(RUN) -m benchmarks peers $(if $(ONLY),--only $(ONLY))

bench-baseline: measurable ## save the latency of single calls as a baseline: TESTS=
	$(RUN) -m benchmarks.calls --benchmark-autosave $(TESTS)

SLOWER ?= 20%
bench-compare: measurable ## fail if a call is slower than in the last baseline: SLOWER=20% TESTS=
	$(RUN) -m benchmarks.calls --benchmark-compare --benchmark-compare-fail=median:$(SLOWER) $(TESTS)

##@ Packages
# auditwheel tags the wheel with the oldest systems that it runs on.
wheel: $(INSTALLED) ## build the sdist and a wheel into dist/
	rm -rf dist
	DENGINE_BUILD=release $(RUN) -m build --no-isolation
	@if PATH="$(CURDIR)/.venv/bin:$$PATH" $(RUN) -m auditwheel repair --wheel-dir dist dist/*.whl; \
		then rm dist/*-linux_*.whl; \
		else echo "the wheel runs only on systems like this one, or newer" >&2; fi
	@ls -l dist
	@$(RUN) -m zipfile --list dist/*.whl | grep '/http2\.[^ ]*so ' >/dev/null || \
		echo "this wheel has no gRPC for etcd clients; install libnghttp2-dev and build it again" >&2

pure-wheel: $(TOOLS) ## build the wheel of the clients for Windows and macOS into dist/
	$(RUN) -m tools.pure_wheel

wheels: $(BUILT) $(INSTALLED) ## build the sdist, the pure wheel and a wheel per Python: PYTHONS="python3.12 ..."
	rm -rf dist
	$(RUN) -m build --no-isolation --sdist
	$(RUN) -m tools.wheels $(PYTHONS)

GUEST_WHEEL = $(or $(PACKAGE),dist/dengine-*-cp311-*_x86_64.whl)
guest: $(if $(PACKAGE),$(INSTALLED),wheel) ## run the deployment files under QEMU, as root: ONLY=systemd|docker|kubernetes PACKAGE=
	@$(MAKE) --no-print-directory --silent $(addprefix build/guest/,root $(filter kubernetes,$(ONLY)))
	$(RUN) -m tools.guest build/guest/root $(GUEST_WHEEL) $(if $(ONLY),--only $(ONLY))

build/guest/root: tools/guest/root.sh pyproject.toml
	mkdir -p $(@D)
	tools/guest/root.sh "$(CURDIR)/$@" $(RUN) $(GUEST_WHEEL)

build/guest/kubernetes:
	micromamba create --yes --quiet --prefix "$(CURDIR)/$@" --override-channels --channel conda-forge \
		kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 coredns

# The quick checks come first. The checksums are written last, once everything has passed.
release: ## build and check a release in dist/, without publishing: PYTHONS= IMAGE=0
	$(PYTHON) -m tools.release sources
	$(MAKE) .venv/release
	$(MAKE) site
	$(MAKE) wheels PYTHONS="$(PYTHONS)"
	$(RUN) -m tools.release packages
	$(RUN) -m twine check --strict dist/dengine-*
	$(RUN) -m tools.release image
	$(RUN) -m tools.release seal

# ---------------------------------------------------------------------------------- stamps
REQUIRES := import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["build-system"]["requires"])

# A .venv left by a failed attempt or an older Python is recreated.
$(TOOLS): pyproject.toml
	@$(RUN) -c 'import pip, tomllib' 2>/dev/null || { $(PYTHON) -c 'import tomllib' 2>/dev/null || { \
		echo "$(PYTHON) is not Python 3.11 or newer; choose another with PYTHON=python3.12 make ..." >&2; exit 1; }; \
		$(PYTHON) -m venv --clear .venv; }
	$(RUN) -c '$(REQUIRES)' < pyproject.toml | tr ' ' '\n' > .venv/requires
	$(PIP) -r .venv/requires
	@touch $@

# Compiles the core and these test modules.
define build
DENGINE_TESTS=$(1) $(RUN) setup.py --quiet build_ext --inplace
@find .venv -maxdepth 1 -name 'built-*' ! -name 'built-$(DENGINE_BUILD)*' -delete
endef

$(BUILT): $(CORE) setup.py $(TOOLS)
	$(call build,0)
	@touch $@

$(BUILT_BENCH): $(CORE) $(SIM) setup.py $(TOOLS)
	$(call build,$(BENCH_MODULES))
	@touch $@ $(BUILT)

$(BUILT_SIM): $(CORE) $(SIM) setup.py $(TOOLS)
	$(call build,$(QUICK_MODULES))
	@touch $@ $(BUILT) $(BUILT_BENCH)

$(BUILT_TESTS): $(CORE) $(SIM) setup.py $(TOOLS)
	$(call build,1)
	@touch $@ $(BUILT) $(BUILT_BENCH) $(BUILT_SIM)

runnable:
	@$(MAKE) $(PREPARE) $(BUILT) $(RUNNABLE)

measurable:
	@$(MAKE) $(PREPARE) $(BUILT_BENCH) .venv/bench-basic

$(RUNNABLE): pyproject.toml setup.py $(TOOLS)
	$(call install,.)
	@touch $@

$(TESTABLE): pyproject.toml setup.py $(TOOLS)
	$(call install,.[test])
	@touch $@ $(RUNNABLE)

$(INSTALLED): pyproject.toml setup.py $(TOOLS) | $(BUILT)
	$(call install,.[$(ALL_EXTRAS)])
	@touch $@ $(RUNNABLE) $(TESTABLE)

.venv/bench .venv/bench-basic .venv/examples: .venv/%: pyproject.toml setup.py $(TOOLS)
	$(call install,.[$*])
	@touch $@ $(RUNNABLE)

.venv/cross .venv/release .venv/site .venv/spec: .venv/%: $(INSTALLED)
	$(call install,.[$*])
	@touch $@
