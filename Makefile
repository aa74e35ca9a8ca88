# Start with `make demo` and `make test`. All commands run in .venv, which is created on first use.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
DEMO_STAMP := $(VENV)/.installed-demo
# For two processors: the tests spend a quarter of their time waiting for elections, leases and disks.
WORKERS ?= 3

.DEFAULT_GOAL := help
.PHONY: help setup compiled optimized demo test test-long test-release test-python test-newest test-all keep-times hunt coverage sim mutants fuzz check format bench figures nemesis nemesis-production reach year proto lock reference docs dist clean compat differential power-cuts crash-points damage disk-errors patroni kubernetes disaster

help: ## Show this list
	@grep -hE '^[a-z-]+:.*?## ' $(MAKEFILE_LIST) | awk -F':.*?## ' '{printf "  make %-12s %s\n", $$1, $$2}'

setup: $(STAMP) ## Create .venv and install raftkv with its pinned dependencies

$(STAMP): requirements.lock requirements-3.15.txt
$(DEMO_STAMP): raftkv/install/server.lock
$(STAMP) $(DEMO_STAMP): pyproject.toml
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/pip install --quiet --disable-pip-version-check --no-deps --require-hashes -r $(filter %.lock,$^)
	$(BIN)/pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation $(addprefix -r ,$(filter %.txt,$^)) --editable .
	@touch $@ $(DEMO_STAMP)

demo: $(DEMO_STAMP) ## Kill the leader of a local cluster of three and check that no write is lost
	@$(BIN)/raftkv demo

# The tests start hundreds of processes. Without compiled bytecode each of them would compile all modules again.
compiled: $(STAMP)
	@$(BIN)/python -m compileall -q raftkv cluster benchmarks tests

PYTEST := $(BIN)/python -m pytest -n $(WORKERS) --dist worksteal

test: compiled ## Test every package, each main feature and one failover, within two minutes
	$(PYTEST) -m "not long" $(ARGS)

test-long: compiled ## Run the tests that are slow or need other programs; ARGS=--part=store runs a part, and ROTATION=COMMIT repeats the choice of cases of that commit
	$(PYTEST) -m "long and not before_release" $(ARGS)

test-release: compiled ## Run the tests that CI leaves out: soaks, other systems, the remaining rotated cases, and new seeds that follow from the commit
	$(PYTEST) -m before_release $(ARGS)

test-python: compiled ## Run the tests of `make test`, and the long ones that each supported Python must pass
	$(PYTEST) -m "not long or each_python" $(ARGS)

NEWEST := .raftkv/newest
INSTALLING_TESTS := tests/adapters/test_example.py tests/docs/test_newcomer.py tests/embedded/test_servers.py tests/service/test_wrapper.py
test-newest: $(STAMP) ## Run `make test-python` and the tests that install packages, with the newest allowed version of each package
	$(BIN)/python -m venv --clear $(NEWEST)
	$(NEWEST)/bin/pip install --quiet --disable-pip-version-check --upgrade --editable '.[server,dev,docs]'
	@touch $(NEWEST)/.installed
	NEWEST_PACKAGES=1 $(MAKE) test-python VENV=$(NEWEST)
	NEWEST_PACKAGES=1 $(MAKE) test-all VENV=$(NEWEST) ARGS="$(INSTALLING_TESTS)"

test-all: compiled ## Run all tests
	$(PYTEST) $(ARGS)

keep-times: ## Keep the times of each test file from the last `.ci/run`; later runs begin with the longest
	cp .raftkv/times/quick.tsv tests/times/
	{ head -n 1 .raftkv/times/quick.tsv; tail -q -n +2 .raftkv/times/long-*.tsv | sort -rn; } >tests/times/long.tsv

hunt: compiled ## Run the tests of `make test` beside a busy loop on each processor, to find races: ROUNDS=3
	$(BIN)/python -m tests.hunt --rounds $(or $(ROUNDS),3) -- $(PYTEST) -m "not long" $(ARGS)

# The report is also written if tests fail: measuring slows everything down.
coverage: compiled ## Show the lines that `make test` never runs, in any process; ARGS="-m ''" runs all tests
	rm -rf .raftkv/coverage
	$(BIN)/coverage run -m pytest -n $(WORKERS) --dist worksteal -m "not long" $(ARGS); tests=$$?; \
	$(BIN)/coverage combine --quiet && $(BIN)/coverage report && $(BIN)/coverage html && exit $$tests

SEEDS ?= 1000
FIRST ?= 0
TIER ?= 1
sim: $(STAMP) ## Simulate SEEDS=1000 clusters from seed FIRST=0 on; TIER=1: Raft cores, TIER=2: whole nodes, TIER=3: lost and copied disks, TIER=4: a sick minority, TIER=5: TTLs, TIER=6: hiccups, TIER=7: an application, TIER=8: the place of the leader, TIER=9: the verdict, TIER=10: renewals
	@$(BIN)/python -m tests.sim --tier $(TIER) --seeds $(SEEDS) --first $(FIRST) --jobs $(WORKERS) $(ARGS)

mutants: $(STAMP) ## Plant every known bug and show which seed of the simulator catches it
	@$(BIN)/python -m tests.sim.mutants $(ARGS)

check: $(STAMP) ## Check formatting, lint, types and the generated reference
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/python docs/site/commands.py --check

format: $(STAMP) ## Format the code
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# ARGS without BENCH are flags of benchmarks.throughput.
BENCH ?= $(if $(ARGS),throughput,local) $(if $(shell command -v etcd),--against etcd)
bench: $(STAMP) ## Run `raftkv bench` on a new local cluster, also on etcd if it is installed; BENCH="local --workload e" passes flags, and BENCH="growth --keys 10000,100000" runs another benchmark
	$(BIN)/python -m benchmarks.$(BENCH) $(ARGS)

OPTIMIZED := .raftkv/optimized
IMAGE_PYTHON = $(shell sed -n 's/^FROM python:\([0-9.]*\)-slim$$/\1/p' cluster/container/Dockerfile)
optimized: ## Create .raftkv/optimized/venv with an optimized Python of the image's version (needs micromamba)
	@test -x $(OPTIMIZED)/python/bin/python$(IMAGE_PYTHON) || { rm -rf $(OPTIMIZED) && \
		micromamba create --quiet --yes --prefix "$(CURDIR)/$(OPTIMIZED)/python" --channel conda-forge python=$(IMAGE_PYTHON); }
	@$(MAKE) --no-print-directory compiled VENV=$(OPTIMIZED)/venv PYTHON=$(OPTIMIZED)/python/bin/python

figures: compiled optimized ## Measure all tables of the manual and write them into it, within 90 minutes (needs root, etcd); ARGS=--help
	@$(OPTIMIZED)/venv/bin/python -m benchmarks.figures $(ARGS)

ATHERIS := .raftkv/atheris
fuzz: $(STAMP) ## Fuzz each family of parsers of network input: TIME_S=600 TARGETS="http2 json" (downloads atheris)
	@test -d $(ATHERIS) || $(BIN)/pip install --quiet --disable-pip-version-check --target $(ATHERIS) atheris==3.0.0
	@for target in $(or $(TARGETS),http2 headers http1 json protobuf peers); do \
		PYTHONPATH=$(ATHERIS) $(BIN)/python -m tests.fuzz $$target $(or $(TIME_S),600) || exit; \
	done

nemesis: $(STAMP) ## Break three real nodes at random and check the histories of clients: ROUNDS=20 SEED=1
	$(BIN)/python -m tests.nemesis --rounds $(or $(ROUNDS),20) --seed $(or $(SEED),1) $(ARGS)

nemesis-production: $(STAMP) ## Run an application on real nodes with TLS and users, through faults and maintenance: ROUNDS=10 SEED=1
	$(BIN)/python -m tests.nemesis.production --rounds $(or $(ROUNDS),10) --seed $(or $(SEED),1) $(ARGS)

reach: $(STAMP) ## Show the share of the statements that the simulator and the nemesis run together
	@$(BIN)/python -m tests.reach $(ARGS)

compat: $(STAMP) ## Run the test suites of etcd's clients, Django and limits on etcd and on three nodes (needs npm, micromamba)
	@$(BIN)/python -m tests.compat $(ARGS)

differential: $(STAMP) ## Send the same random operations to etcd and to raftkv and compare the answers: OPERATIONS=20000 SEED=1
	@$(BIN)/python -m tests.compat.differential --operations $(or $(OPERATIONS),20000) --seed $(or $(SEED),1) $(ARGS)
	@$(BIN)/python -m tests.state.auth.random_beside_etcd --steps $(or $(STEPS),3000) --seed $(or $(SEED),1)

kubernetes: $(STAMP) ## Run Kubernetes on raftkv and on etcd while nodes of the store are killed (needs micromamba)
	@$(BIN)/python -m tests.kubernetes $(ARGS)

disaster: $(STAMP) ## Prove the continuous backup: FIRES=100 RATE=7000 MEGABYTES=1000 OUTAGE_S=600 (needs minio)
	@$(BIN)/python -m benchmarks.disaster fires --with-backup --seconds 1 --count $(or $(FIRES),100) --rate $(or $(RATE),7000)
	@$(BIN)/python -m benchmarks.disaster take-over --megabytes $(or $(MEGABYTES),1000) --value-bytes 1000
	@rm -rf .raftkv/earlier && mkdir -p .raftkv/earlier && git archive $$($(BIN)/python -c 'from tests.versions.releases import LAST_RELEASE; print(LAST_RELEASE)') raftkv | tar -x -C .raftkv/earlier
	@$(BIN)/python -m benchmarks.disaster points --earlier "env PYTHONPATH=$(CURDIR)/.raftkv/earlier $(abspath $(BIN))/python -P -m raftkv serve"
	@$(BIN)/python -m benchmarks.disaster kills --count 1000
	@$(BIN)/python -m benchmarks.disaster outage --seconds $(or $(OUTAGE_S),600) --rate $(or $(RATE),7000)
	@$(BIN)/python -m benchmarks.disaster cost --count 20 --rate $(or $(RATE),7000)
	@$(BIN)/python -m benchmarks.disaster errors --s3 0.05 --seconds 20 --rate 200
	@$(BIN)/python -m benchmarks.disaster import --s3 0 --megabytes $(or $(MEGABYTES),1000)
	@$(BIN)/python -m benchmarks.disaster day --s3 0.05

patroni: $(STAMP) ## Run PostgreSQL under Patroni on raftkv and on etcd while nodes of the store are killed (needs postgresql)
	@$(BIN)/python -m tests.patroni $(ARGS)

year: $(STAMP) ## Run an application on three members through a year's work, with deployments and kills: JOBS=10000000
	@$(BIN)/python -m tests.year --jobs $(or $(JOBS),10000000) $(ARGS)

power-cuts: $(STAMP) ## Cut the power of one, two or three of three nodes under load: CUTS=100 (needs root)
	@$(BIN)/python -m tests.storage_faults.power_cuts --cuts $(or $(CUTS),100)

damage: $(STAMP) ## Flip bits in every kind of file of a member, and truncate them: FLIPS=1000 TRUNCATIONS=1000
	@$(BIN)/python -m tests.storage_faults.damage --flips $(or $(FLIPS),1000) --truncations $(or $(TRUNCATIONS),1000) --jobs $(WORKERS) $(ARGS)

disk-errors: $(STAMP) ## Let each fsync, fdatasync and pwrite64 of a node fail (needs strace)
	@$(BIN)/python -m tests.storage_faults.disk_errors $(ARGS)

crash-points: $(STAMP) ## Kill a process at each of its disk system calls and open its data (needs strace)
	@$(BIN)/python -m tests.storage_faults.crash_points

proto: $(STAMP) ## Generate raftkv/pb from proto/
	$(BIN)/python proto/generate.py .

PIN := $(BIN)/pip-compile --quiet --allow-unsafe --strip-extras --no-emit-index-url --no-emit-find-links --no-emit-trusted-host
lock: $(STAMP) ## Update the pinned dependencies in requirements.lock, the part of them that a node needs, and the packages that tests install
	$(PIN) --generate-hashes --extra cli --extra server --extra dev --extra docs --output-file requirements.lock pyproject.toml
	sed -Ei.orig 's/^(contourpy|numpy)==[^ ]+/& ; python_version < "3.15"/' requirements.lock && rm requirements.lock.orig
	cp requirements.lock raftkv/install/server.lock
	$(PIN) --generate-hashes --extra server --build-deps-for editable --constraint requirements.lock --no-annotate --no-header --output-file raftkv/install/server.lock pyproject.toml
	$(PIN) --no-annotate --no-header --output-file tests/packages.lock tests/packages.in

reference: $(STAMP) ## Generate docs/reference from the help texts of the commands
	$(BIN)/python docs/site/commands.py

docs: $(STAMP) ## Build the manual and the API reference in build/site; a broken link is an error
	$(BIN)/sphinx-build --quiet --fail-on-warning --conf-dir docs/site --doctree-dir build/doctrees . build/site
	@echo "open build/site/index.html"

dist: $(STAMP) ## Build a wheel and an sdist in dist/; each is installed outside the checkout, and runs the demo
	rm -rf dist
	$(BIN)/python -m build --quiet --no-isolation
	$(BIN)/twine check --strict dist/*
	@for file in "$(CURDIR)"/dist/*; do ( \
		place=$$(mktemp -d) && trap 'rm -rf "$$place"' EXIT && $(BIN)/python -m venv "$$place" && cd "$$place" && \
		bin/pip install --quiet --disable-pip-version-check "$$file[server]" && bin/raftkv version && bin/raftkv demo </dev/null \
	) || exit; done

clean: ## Remove .venv and caches
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache *.egg-info build dist
