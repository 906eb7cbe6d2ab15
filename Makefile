# One entry for every development task; CI uses the same. `make drill` and `make test` do all their set-up.
SHELL := /bin/bash
# Before GNU make 4.4, $(shell) does not see the variables of the command line.
PY := $(shell PYTHON='$(PYTHON)' deploy/scripts/setup --print-python)
NODE_MODULES := $(shell deploy/scripts/setup --print-node-modules)
DRILL ?= kill-primary
SEEDS ?= 1000
# `make test` runs the seeds below TEST_SEEDS, so `make test-more` begins there.
TEST_SEEDS := 20
FIRST_SEED ?= 0
HOURS ?= 1
RUNS ?= 1
SEED ?= $(shell date +%s)
LAB ?= lab
TOPOLOGY ?=
MINUTES ?= 60
RELEASE ?= this
# Labs at a time in lab-tests. Two take two cores whole: hosts that wait for a turn are taken for dead, and drills fail.
LABS ?= 1
LAB_TESTS ?= lab and not long
UNIT_TESTS = $(PY) -m pytest -m "not lab and not sim" --ignore tests/lab -n 4 --dist worksteal
LAB_FOLDERS := tests/lab tests/hwlab tests/contract tests/nights tests/hactl/backup

.PHONY: help drill test test-more more-sim more-lab-tests test-all check unit-tests check-page screenshot reference deb sim soak lab-tests lab-tests-long release lab-soak judge bench bench-fence setup setup-dev setup-browser image down clean

help:
	@echo "make drill [DRILL=NAME] [RUNS=N]   boot the lab and run a failover drill (default: kill-primary)"
	@echo "make test     run make check, a short simulation and the main drills on real kernels"
	@echo "make test-more   run what CI runs after make test: the rest of 150 seeds, the other lab tests, and the unit tests on Debian's Python"
	@echo "make test-all    run everything, including the long lab tests; takes hours"
	@echo "make lab-tests [LABS=N]   run tests and drills on real kernels, N labs at a time (default 1; 2 need four cores)"
	@echo "make lab-tests-long   run the long lab tests: corosync, online changes, flap, starved, stop-node, storage"
	@echo "make release   run every test that the commit HEAD still lacks for a release, and record the results"
	@echo "make check    run the linter, type and import checks, and unit tests; does not need root"
	@echo "make check-page   lint the JavaScript of the Cockpit page, and check its types against the JSON of hactl"
	@echo "make screenshot   regenerate docs/cockpit.png in the lab"
	@echo "make reference   regenerate docs/reference/, hactl.toml(5) and the example from the code"
	@echo "make deb      build the Debian package in build/deb/"
	@echo "make sim [SEEDS=N]     simulate random faults with N seeds (default 1000)"
	@echo "make soak [HOURS=N]    simulate with new seeds for N hours (default 1)"
	@echo "make lab-soak [HOURS=N] [SEED=S] [TOPOLOGY=NAME]   inject random faults on real kernels for N hours (default 1), or until a check fails"
	@echo "make judge [MINUTES=N] [SEED=S] [TOPOLOGY=NAME] [RELEASE=previous]   inject faults into a mirror's copies for N minutes (default 60), and check its disks"
	@echo "make bench    run all parts of the benchmark; updates docs/measurements.md"
	@echo "make bench-fence   measure how long fencing 1, 8 and 100 LUNs takes"
	@echo "make down     remove the lab with its processes, networks and disks"

setup-dev:
	@deploy/scripts/setup dev

setup:
	@deploy/scripts/setup lab

setup-browser:
	@deploy/scripts/setup browser

deb:
	@deploy/scripts/setup deb
	@deploy/scripts/build-deb

image: setup
	@$(PY) -m hwlab image

drill: setup
	@$(PY) -m hwlab --lab $(LAB) drill $(DRILL) --runs $(RUNS)

bench: setup
	@$(PY) -m hwlab --lab $(LAB) bench

bench-fence: setup
	@$(PY) -m hwlab --lab $(LAB) bench-fence

check: setup-dev
	$(PY) -m ruff check .
	$(PY) -m mypy
	$(PY) -m mypy -p deploy.reference
	$(dir $(PY))lint-imports --no-cache
	$(UNIT_TESTS)

unit-tests: setup-dev
	$(UNIT_TESTS)

check-page: setup-dev
	@deploy/scripts/setup page
	@mkdir -p build/cockpit
	$(PY) -m deploy.reference.page_types >build/cockpit/hactl.d.ts
	cd deploy/cockpit && NODE_PATH=$(NODE_MODULES) $(NODE_MODULES)/.bin/eslint hactl && $(NODE_MODULES)/.bin/tsc

screenshot: setup-browser
	$(PY) -m tests.lab.screenshot docs/cockpit.png

reference: setup-dev
	$(PY) -m deploy.reference

sim: setup-dev
	$(PY) -m pytest -m sim -vv -n 2 --dist worksteal
	$(PY) -m tests.sim --first $(FIRST_SEED) --seeds $$(($(SEEDS) - $(FIRST_SEED))) $(SIM_OPTIONS)
	$(PY) -m tests.sim.mirror $(SEEDS)
	$(PY) -m tests.sim.local_disks $(SEEDS)
	$(PY) -m tests.sim.recovery $$(($(SEEDS) / 3))
	$(PY) -m tests.sim.dormancy $(SEEDS)
	$(PY) -m tests.sim.notifications $(SEEDS)

soak: setup-dev
	$(PY) -m tests.sim --soak $(HOURS)

lab-tests: setup-browser
	$(PY) -m pytest $(LAB_FOLDERS) -m "$(LAB_TESTS)" -vv --durations=30 -n $(LABS) --dist loadfile

lab-tests-long: setup-browser
	$(PY) -m pytest -m "lab and long" -vv --durations=0 -n 1

release: setup-browser
	@$(PY) -m tests.release run

lab-soak: setup
	@$(PY) -m hwlab --lab $(LAB) soak --hours $(HOURS) --seed $(SEED) $(if $(TOPOLOGY),--topology $(TOPOLOGY))

judge: setup
	@$(PY) -m hwlab --lab $(LAB) judge --minutes $(MINUTES) --seed $(SEED) --release $(RELEASE) $(if $(TOPOLOGY),--topology $(TOPOLOGY))

test: setup-browser
	@echo "make test, part 1 of 3: lint, types, layers, unit tests; the lab's disk image, if there is none."
	@$(MAKE) --no-print-directory -j2 check check-page image
	@echo "make test, part 2 of 3: a short simulation."
	$(PY) -m tests.sim --seeds $(TEST_SEEDS)
	@echo "make test, part 3 of 3: the main drills on a lab of real kernels."
	@$(MAKE) --no-print-directory lab-tests LAB_TESTS="lab and main"

# A lab leaves about a third of two cores idle. The simulation runs in virtual time, so it can wait for those gaps.
test-more: setup-browser
	@$(MAKE) --no-print-directory -j2 more-lab-tests more-sim
	@$(MAKE) --no-print-directory unit-tests PYTHON=/usr/bin/python3

more-sim:
	@deploy/scripts/when-idle $(MAKE) --no-print-directory sim SEEDS=150 FIRST_SEED=$(TEST_SEEDS)

more-lab-tests:
	@$(MAKE) --no-print-directory lab-tests LAB_TESTS="lab and not long and not main"

test-all: setup
	@$(MAKE) --no-print-directory test
	@$(MAKE) --no-print-directory test-more
	@$(MAKE) --no-print-directory lab-tests-long

down:
	@$(PY) -m hwlab --lab $(LAB) down

clean:
	rm -rf build .mypy_cache .ruff_cache .pytest_cache
