# What a person does with a checkout: `make` alone says it. All is installed into .venv, once.
#
#   PYTHON=python3.12 make install       another interpreter, for a new .venv
#   make test DENGINE_BUILD=debug        with bounds checks and assertions
#   make test TESTS="-k lease -x"        arguments of pytest

PYTHON ?= python3
DENGINE_BUILD ?= release
TESTS ?=
EVIDENCE ?= tests/evidence
RUN := .venv/bin/python
CORE := $(wildcard dengine/_core/*/*.pyx dengine/_core/*/*.pxd dengine/_core/*/*.h)
SIM := $(wildcard tests/*/*.pyx tests/*/*.pxd)

# Stamps: the tools that build; the package with what it needs to run; the package with the tools
# for tests, lint and wheels too; and each flavour of the compiled modules.
TOOLS := .venv/tools
RUNNABLE := .venv/runnable
INSTALLED := .venv/installed
BUILT := .venv/built-$(DENGINE_BUILD)
BUILT_TESTS := $(BUILT)-tests

# As a path, not as an import hook, which type checkers cannot follow.
EDITABLE := --config-settings editable_mode=compat --editable

export DENGINE_BUILD

.DELETE_ON_ERROR:
.PHONY: help install start-cluster start-node1 start-node2 start-node3 start-nginx test sim mutants \
        chaos torture life spec sanitize guard fuzz histories released lint bench bench-quick \
        bench-peers wheel wheels image docs site release clean

help: ## this list
	@echo "make ..."
	@awk -F ':.*## ' '/^[a-z0-9 -]+:.*## / { printf "  %-36s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

install: $(BUILT) $(INSTALLED) ## build dengine into .venv, with the tools of tests and lint

start-cluster: $(BUILT) $(RUNNABLE) ## three nodes; Ctrl-C stops all
	@exec $(RUN) -m dengine cluster --config config/n1.toml --config config/n2.toml \
		--config config/n3.toml

start-node1 start-node2 start-node3: start-node%: $(BUILT) $(RUNNABLE) ## one of them alone
	@exec $(RUN) -m dengine serve --config-path config/n$*.toml

start-nginx: ## Nginx before the three, in the foreground: config/nginx.conf
	@mkdir -p logs
	@PATH="$$PATH:/usr/sbin" exec nginx -p . -c config/nginx.conf -e stderr

test: $(BUILT_TESTS) $(INSTALLED) ## all tests; TESTS=tests/http, TESTS="-k name", DENGINE_BUILD=debug
	$(RUN) -m pytest --numprocesses 3 --dist worksteal $(TESTS)

# Campaigns add to the evidence; FROM= goes on where one ended. SEED= repeats one run of it.
chaos: $(BUILT_TESTS) $(INSTALLED) ## real nodes under faults, as root: MINUTES= RUNS= FROM= SEED=
	$(RUN) -m tests.chaos $(if $(MINUTES),--minutes $(MINUTES)) $(if $(RUNS),--runs $(RUNS)) \
		$(if $(FROM),--from $(FROM)) $(if $(SEED),--seed $(SEED),--evidence $(EVIDENCE)/chaos.json)

torture: $(BUILT_TESTS) $(INSTALLED) ## power cuts, kill -9, bad files: MINUTES= FROM= RUNS= ONLY=
	$(RUN) -m tests.torture $(if $(MINUTES),--minutes $(MINUTES)) $(if $(RUNS),--runs $(RUNS)) \
		$(if $(FROM),--from $(FROM)) $(if $(ONLY),--only "$(ONLY)") \
		--evidence $(EVIDENCE)/torture.json

life: $(BUILT_TESTS) $(INSTALLED) ## leaders that die or are cut off, members that come and go
	$(RUN) -m tests.life.once --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.once --nginx --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.handover --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.isolate --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.members --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.members --strategy DiskFirst --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.locks --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.follow --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.transfers --evidence $(EVIDENCE)/life.json
	$(RUN) -m tests.life.closing --evidence $(EVIDENCE)/life.json

sim: $(BUILT_TESTS) $(INSTALLED) ## simulated clusters: SEEDS= FROM= WORKERS= MINUTES= SEED= TRACE=1
	$(RUN) -m tests.sim $(if $(SEEDS),--seeds $(SEEDS)) $(if $(FROM),--from $(FROM)) \
		$(if $(WORKERS),--workers $(WORKERS)) $(if $(MINUTES),--minutes $(MINUTES)) \
		$(if $(TRACE),--trace) $(if $(SEED),--seed $(SEED),--evidence $(EVIDENCE)/sim.json)

mutants: $(BUILT_TESTS) $(INSTALLED) ## planted bugs that the tests must notice: ONLY= SOME= SEEDS=
	$(RUN) -m tests.mutants $(if $(ONLY),--only $(ONLY)) $(if $(SOME),--some $(SOME)) \
		$(if $(SEEDS),--seeds $(SEEDS)) \
		$(if $(ONLY)$(SOME),,--evidence $(EVIDENCE)/mutants.json)

spec: $(BUILT_TESTS) .venv/spec ## the TLA+ specification, checked by TLC (needs java): ONLY=
	$(RUN) -m tests.spec $(if $(ONLY),--only "$(ONLY)",--evidence $(EVIDENCE)/spec.json)
	$(if $(ONLY),,$(RUN) -m tests.spec.traces --evidence $(EVIDENCE)/traces.json)

N ?= 10
OPERATIONS ?= 1000000
histories: $(BUILT_TESTS) $(INSTALLED) ## long histories of three nodes: N= OPERATIONS= SEED= FROM=
	$(RUN) -m tests.check.campaign --histories $(N) --operations $(OPERATIONS) \
		$(if $(SEED),--seed $(SEED)) $(if $(FROM),--from $(FROM)) \
		--evidence $(EVIDENCE)/histories.json

sanitize: $(BUILT_TESTS) $(INSTALLED) ## ASan, UBSan, TSan, Store of 8 threads: SECONDS= SHORT=1
	$(RUN) -m tests.sanitize $(if $(SHORT),--short) $(if $(SECONDS),--seconds $(SECONDS))

guard: $(BUILT_TESTS) $(INSTALLED) ## instructions of core operations against guard.json: UPDATE=1
	$(RUN) -m tests.guard $(if $(UPDATE),--update)

fuzz: $(BUILT_TESTS) $(INSTALLED) ## damaged input for the parsers: SECONDS= SEED=
	$(RUN) -m tests.fuzz $(if $(SECONDS),--seconds $(SECONDS)) $(if $(SEED),--seed $(SEED))

released: $(BUILT_TESTS) $(INSTALLED) ## this version beside the released one, which it builds once
	$(RUN) -m tests.released.versions
	$(RUN) -m pytest tests/released $(TESTS)

# cython-lint would start pycodestyle anew for each file, with these settings.
STYLE := --filename='*.pyx,*.pxd' --max-line-length=100 \
         --ignore=E121,E123,E126,E133,E203,E211,E225,E226,E227,E241,E242,E251,E271,E272,E275,E4,E704,E9,W5
lint: $(INSTALLED) ## ruff, cython-lint, pycodestyle, mypy
	$(RUN) -m ruff check .
	.venv/bin/cython-lint --no-pycodestyle dengine tests
	$(RUN) -m pycodestyle $(STYLE) dengine tests
	$(RUN) -m mypy dengine site/reference.py tests/project/typed_program.py tests/project/wheel_check.py

bench: $(BUILT_TESTS) $(INSTALLED) .venv/bench ## ten minutes: all tables, plots and goals, build/bench/index.html; ONLY=
	$(if $(ONLY),,$(RUN) -m pytest benchmarks/core_store.py --benchmark-enable --benchmark-columns=median,ops)
	$(RUN) -m benchmarks all $(if $(ONLY),--only $(ONLY))

bench-quick: $(BUILT_TESTS) $(INSTALLED) .venv/bench ## the same in a minute: what moves first
	$(RUN) -m benchmarks quick $(if $(ONLY),--only $(ONLY))

bench-peers: $(BUILT_TESTS) $(INSTALLED) .venv/bench ## every goal, more rounds: etcd, PySyncObj, lmdb, sqlite, RocksDB
	$(RUN) -m benchmarks peers $(if $(ONLY),--only $(ONLY))

# auditwheel finds out which systems have all that the wheel needs, and names them in its tag.
wheel: $(INSTALLED) ## sdist and wheel into dist/
	rm -rf dist
	DENGINE_BUILD=release $(RUN) -m build --no-isolation
	@if PATH="$(CURDIR)/.venv/bin:$$PATH" $(RUN) -m auditwheel repair --wheel-dir dist dist/*.whl; \
		then rm dist/*-linux_*.whl; \
		else echo "install the wheel on systems like this one only, or on newer ones" >&2; fi
	@ls -l dist

wheels: $(INSTALLED) ## sdist, and a wheel for each Python that is found: PYTHONS="python3.12 ..."
	rm -rf dist
	$(RUN) -m build --no-isolation --sdist
	$(RUN) -m tests.wheels $(PYTHONS)

image: $(INSTALLED) ## the steps of the Dockerfile without a container engine, as root: PACKAGE=
	$(RUN) -m tests.image $(if $(PACKAGE),--package $(PACKAGE))

docs: $(BUILT) $(INSTALLED) ## generate docs/reference from the code
	$(RUN) site/reference.py

site: .venv/site ## the documentation as a site, build/site/index.html
	NO_MKDOCS_2_WARNING=1 $(RUN) -m mkdocs build --config-file site/mkdocs.yml
	@echo build/site/index.html

# The quick steps come first. The checksums are written last, when all has passed.
release: ## build and check all that is published, into dist/; publishes nothing: PYTHONS= IMAGE=0
	$(PYTHON) -m tests.release sources
	$(MAKE) .venv/release
	$(MAKE) site
	$(MAKE) wheels PYTHONS="$(PYTHONS)"
	$(RUN) -m tests.release packages
	$(RUN) -m twine check --strict dist/dengine-*
	$(RUN) -m tests.release image
	$(RUN) -m tests.release seal

clean: ## delete ./db, all data of its nodes, and ./logs; refuses while one runs
	@for lock in $$(find db -name lock 2>/dev/null); do flock -n "$$lock" true || { \
		echo "a node runs on $${lock%/lock}, process $$(cat "$$lock"): nothing was deleted;" \
			"stop it first" >&2; exit 1; }; done
	@[ ! -d db ] || echo "deleting all data of the nodes:" db/*
	rm -rf db logs

# ---------------------------------------------------------------------------------- stamps
REQUIRES := import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["build-system"]["requires"])

# A .venv that a try without python3-venv or an older Python left is made anew.
$(TOOLS): pyproject.toml
	@$(RUN) -c 'import pip, tomllib' 2>/dev/null || { $(PYTHON) -c 'import tomllib' 2>/dev/null || { \
		echo "$(PYTHON) is no Python 3.11 or newer: name one, PYTHON=python3.12 make ..." >&2; exit 1; }; \
		$(PYTHON) -m venv --clear .venv; }
	$(RUN) -c '$(REQUIRES)' < pyproject.toml | tr ' ' '\n' > .venv/requires
	$(RUN) -m pip install --quiet --disable-pip-version-check -r .venv/requires
	@touch $@

$(BUILT): $(CORE) setup.py $(TOOLS)
	$(RUN) setup.py --quiet build_ext --inplace
	@find .venv -maxdepth 1 -name 'built-*' ! -name 'built-$(DENGINE_BUILD)*' -delete
	@touch $@

$(BUILT_TESTS): $(CORE) $(SIM) setup.py $(TOOLS)
	DENGINE_TESTS=1 $(RUN) setup.py --quiet build_ext --inplace
	@find .venv -maxdepth 1 -name 'built-*' ! -name 'built-$(DENGINE_BUILD)*' -delete
	@touch $@ $(BUILT)

# After the modules are built, with their line of progress each: pip would be silent.
$(RUNNABLE): pyproject.toml setup.py $(TOOLS) | $(BUILT)
	$(RUN) -m pip install --quiet --disable-pip-version-check --no-build-isolation $(EDITABLE) .
	@touch $@

$(INSTALLED): pyproject.toml setup.py $(TOOLS) | $(if $(filter test,$(MAKECMDGOALS)),$(BUILT_TESTS),$(BUILT))
	$(RUN) -m pip install --quiet --disable-pip-version-check --no-build-isolation \
		$(EDITABLE) '.[test,lint,wheel]'
	@touch $@ $(RUNNABLE)

.venv/bench .venv/release .venv/site .venv/spec: .venv/%: $(INSTALLED)
	$(RUN) -m pip install --quiet --disable-pip-version-check --no-build-isolation \
		$(EDITABLE) '.[$*]'
	@touch $@
