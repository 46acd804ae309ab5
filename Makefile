# Every target installs what it needs. `make help` lists the targets and says which ones need root.
PYTHON := .venv/bin/python
VENV   := .venv/.complete
ETCD   := .cache/etcd/default/etcd
MKDOCS := .cache/mkdocs
MINUTES ?= 10
SECONDS ?= 60
PLAYS ?=
SCENARIOS ?= 10000
FIRST ?= 0
CODE   := agents nodeup protokube etcdmanager
LINTED := $(CODE) tests examples benchmarks packaging
# Tests must never query the instance metadata service of the machine that they run on.
export AWS_EC2_METADATA_DISABLED := true
# tests/suites/table.py defines the suites and the programs that they download. .ci/run sets CI_REPORTS.
CI_OPTIONS := $(if $(CI_REPORTS),--strict-skips --suite-reports=$(CI_REPORTS) --durations=15 -rfE)
# The single-file executable has no aliases for old Python names, so only test-compat runs with them.
OLD_NAMES := NODE_AGENTS_OLD_NAMES=off
PYTEST = env $(OLD_NAMES) $(PYTHON) -m pytest -q $(CI_OPTIONS)
# The number of cores of the smallest test machine. With more workers, timing-sensitive etcd tests disturb each other.
WORKERS ?= 2
# The tests of a file share its servers, so they run in the same worker.
PARALLEL := -n $(WORKERS) --dist loadfile
# The conformance corpus, or nothing if it is missing. tests/conformance/corpus.py has the same default.
CORPUS := $(wildcard $(or $(KOPS_CONFORMANCE_CORPUS),.cache/corpus.tar.xz))
NO_CORPUS := the conformance tests did not run: their corpus is not in this repository (see docs/design/testing.md)
# The number of generated cases (tests/support/examples.py). `test-unit`, `property` and CI use another profile.
export HYPOTHESIS_PROFILE ?= full
# Tests start hundreds of Python processes. Without cached bytecode, each one would compile the project again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help

##@ Getting started
.PHONY: demo test aws-trial
demo: $(VENV) $(ETCD)  ## plan a node, then run three etcd-managers on loopback through a crash, a backup and a restore
	$(PYTHON) examples/demo.py

test: test-unit test-compat  ## run the quick unit and compatibility tests, and `conformance` if you have its corpus (any user)
	@$(if $(CORPUS),$(MAKE) --no-print-directory conformance,echo "make test: $(NO_CORPUS)")
	@echo "To run the slow suites as well: sudo make test-all"

aws-trial: $(VENV)  ## create, test and delete a small cluster in your AWS account (costs money; asks first); OPTIONS=…
	$(MAKE) release RELEASE=build/aws-release
	$(PYTHON) examples/aws_trial.py --release build/aws-release $(OPTIONS)

##@ Quality
.PHONY: check test-unit test-compat lint type fmt property
check: lint type test  ## run lint, type and test

test-unit: $(VENV) $(ETCD)  ## run the quick unit tests
	HYPOTHESIS_PROFILE=quick $(PYTEST) $(PARALLEL) --suite=unit

test-compat: OLD_NAMES :=
test-compat: $(VENV) $(ETCD)  ## check the Python names and stored formats of all releases
	$(PYTEST) $(PARALLEL) --suite=compat

lint: $(VENV)  ## run ruff, and shellcheck, actionlint and systemd-analyze verify if they are installed
	.venv/bin/ruff check $(LINTED)
	.venv/bin/ruff format --check $(LINTED)
	$(PYTHON) packaging/check_aliases.py
	packaging/lint-shell-and-units

type: $(VENV)  ## run mypy in strict mode on the four packages
	.venv/bin/mypy

fmt: $(VENV)  ## format the code and apply ruff's automatic fixes
	.venv/bin/ruff check --fix $(LINTED)
	.venv/bin/ruff format $(LINTED)
	$(PYTHON) packaging/check_aliases.py --fix

property: $(VENV)  ## run the property tests with 200 times as many examples as `make test`
	HYPOTHESIS_PROFILE=thorough $(PYTEST) -n $(WORKERS) --suite=unit --suite=extended -m hypothesis

##@ Slow test suites
.PHONY: test-all test-extended test-generated test-etcd fuzz
test-all:  ## run the suites of CI and test-generated (needs root)
	$(MAKE) -j1 test test-extended test-generated test-etcd test-root test-tools test-machines test-api-server test-aws

# Many of these tests wait, so one more worker keeps the cores busy.
test-extended: $(VENV) $(ETCD)  ## run the unit tests that take too long for `make test` (any user)
	$(PYTEST) -n $$(($(WORKERS) + 1)) --dist loadfile --suite=extended

test-generated: $(VENV)  ## run the property tests and simulations with ten times as many cases as `make test` (any user)
	$(PYTEST) -n $(WORKERS) --suite=unit -m "hypothesis or generated"

test-etcd: $(VENV) $(ETCD)  ## run the tests that start real etcd processes on loopback (any user)
	$(PYTEST) $(PARALLEL) --suite=etcd

fuzz: $(VENV)  ## fuzz every parser for SECONDS (default 60), with limits on memory and time
	$(PYTHON) -m tests.parsers.fuzz --seconds $(SECONDS)

.PHONY: conformance test-root test-machines test-api-server test-aws test-certificates
.PHONY: test-aws-trial test-restores test-rollout test-vm test-release
.PHONY: test-tools test-upstream test-slow test-slow-machines crash-matrix simulate soak bench release-check
conformance: $(VENV)  ## compare with upstream nodeup on the corpus in KOPS_CONFORMANCE_CORPUS
	@test -n "$(CORPUS)" || { echo "make conformance: $(NO_CORPUS)" >&2; exit 3; }
	$(PYTEST) -n $(WORKERS) --suite=conformance

test-root: require-root $(VENV) $(ETCD)  ## run the tests that need root for mounts, loop devices and namespaces
	$(PYTEST) $(PARALLEL) --suite=root

test-tools: $(VENV) $(ETCD)  ## test against BusyBox, containerd, Garage, promtool and the Rust coreutils (some need root)
	$(PYTEST) $(PARALLEL) --suite=tools

test-machines: require-root $(VENV) $(ETCD)  ## boot Debian machines with systemd and cloud-init (needs root)
	$(PYTEST) --suite=machines

test-api-server: $(VENV) $(ETCD)  ## test object history, rollouts and settings against real Kubernetes programs (some need root)
	$(PYTEST) $(PARALLEL) --suite=api-server

test-aws: require-root $(VENV) $(ETCD)  ## boot, change, upgrade and restore one cluster on a mock AWS region (needs root)
	$(PYTEST) -s -x --suite=aws

test-upstream: require-upstream require-kops require-root $(VENV) $(ETCD)  ## run everything that needs the real kops or upstream's agents (needs root)
	KOPS_CHANNELS="$(KOPS_PROGRAMS)/channels" $(PYTEST) --strict-skips --suite=upstream --suite=aws-trial

test-slow: $(VENV) $(ETCD)  ## run the failure scenarios and other tests that take too long for CI (some need root)
	packaging/fetch-etcd all
	$(PYTEST) $(PARALLEL) --suite=slow

test-slow-machines: require-root $(VENV) $(ETCD)  ## run the tests with booted machines that take too long for CI (needs root)
	$(PYTEST) --suite=slow-machines

test-restores: require-root $(VENV) $(ETCD)  ## time restores on the mock region, with three control planes if KOPS is set (needs root)
	$(PYTEST) -s -x --suite=restores

test-aws-trial: require-kops require-root $(VENV) $(ETCD)  ## run the script of aws-trial on the mock region (needs root, KOPS and KOPS_PROGRAMS)
	$(PYTEST) -s --suite=aws-trial

test-rollout: require-root $(VENV) $(ETCD)  ## upgrade five machines from the previous release, lose one, and roll out changes (needs root)
	$(PYTEST) -s --suite=rollout

test-certificates: require-root $(VENV) $(ETCD)  ## run a cluster with ten-minute certificates for MINUTES (default 10; needs root)
	CERTIFICATES_MINUTES=$(MINUTES) $(PYTEST) -s --suite=certificates

test-vm: require-root $(VENV) $(ETCD)  ## boot full VMs in qemu for hot-plug, cgroups, power cuts and GCE (needs root; not in CI)
	$(PYTEST) -x --durations=0 --suite=vm

test-release: require-root $(VENV)  ## build the release twice, check it with cosign and run its image with runc (needs root; not in CI)
	$(PYTEST) --suite=release

crash-matrix: $(VENV) $(ETCD)  ## kill each agent at every durable step and rerun it; PLAYS="rollback restore" selects cases
	$(PYTHON) -m tests.crashes $(PLAYS)

simulate: $(VENV)  ## run SCENARIOS (default 10000) simulated failure scenarios; resumes after an interruption
	$(PYTHON) -m tests.simulator --scenarios $(SCENARIOS) --first $(FIRST)

soak: $(VENV) $(ETCD)  ## inject random faults into three managers for MINUTES (default 10); more fault types as root
	SOAK_MINUTES=$(MINUTES) $$(test "$$(id -u)" = 0 && echo unshare --net --mount) $(PYTEST) -s --suite=soak

bench: $(VENV) $(ETCD)  ## measure the figures in docs/benchmarks.md (needs root)
	$(PYTHON) benchmarks/all.py

release-check: require-upstream require-kops require-root $(VENV) $(ETCD)  ## run every suite; resumes after an interruption (needs root and upstream's programs)
	$(PYTHON) -m tests.suites.release_check

##@ Build
.PHONY: docs transcripts build release packages proto lock lock-parts outdated test-sbom clean
docs: $(MKDOCS)  ## build the searchable site in build/site, and fail on a broken link
	rm -rf build/docs && mkdir -p build/docs
	git ls-files -z '*.md' '*.py' '*.svg' '*.css' packaging/monitoring ':!tests/*.md' | xargs -0 cp --parents -t build/docs
	PYTHONPATH=$(MKDOCS) $(PYTHON) -m mkdocs build --config-file packaging/mkdocs.yml

transcripts: $(VENV) $(ETCD)  ## rewrite the command output in the documentation from real runs (some need root)
	GOLDEN=write $(PYTEST) --suite=all -m transcript

build: $(VENV)  ## build the wheel and the single-file executable in dist/
	$(PYTHON) packaging/bundle.py --out dist

release: $(VENV)  ## write a release to RELEASE=DIR; SIGNING_KEY=FILE signs it, KOPS=VERSION adds kops' images for KOPS_BASE_URL
	@test -n "$(RELEASE)" || { echo "make release: specify the output directory with RELEASE=DIR" >&2; exit 3; }
	@$(PYTHON) packaging/release.py "$(RELEASE)" --kops "$(KOPS)" $${SIGNING_KEY:+--signing-key="$$SIGNING_KEY"}

packages: $(VENV)  ## build deb and rpm packages in dist/ (needs dpkg-deb and rpmbuild)
	$(PYTHON) packaging/packages.py --out dist

proto: $(VENV)  ## regenerate the gRPC code from the .proto files
	$(PYTHON) packaging/generate_proto.py

lock: $(VENV)  ## pin the versions installed in .venv in packaging/requirements.txt
	$(PYTHON) -m pip freeze --all --exclude-editable --exclude pip --exclude systemd-python > packaging/requirements.txt

lock-parts: $(VENV)  ## pin the Python, libraries and wheels that go into the single-file executable
	$(PYTHON) packaging/parts.py

outdated: $(VENV)  ## report pins that have newer versions, and bundled software whose support ends soon
	$(PYTHON) packaging/outdated.py

test-sbom: $(VENV)  ## check the bill of materials of both architectures with the SPDX project's validator (needs micromamba)
	$(PYTEST) --suite=sbom

clean:  ## remove all build output, caches and downloads
	rm -rf .venv .cache build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find $(CODE) tests examples benchmarks -name __pycache__ -type d -prune -exec rm -rf {} +

# $(call require,VARIABLES) fails unless each variable names a file or directory.
missing = $(strip $(foreach variable,$(1),$(if $(wildcard $($(variable))),,$(variable))))
require = test -z "$(missing)" || { echo "make: set these to existing paths (docs/design/testing.md): $(missing)" >&2; exit 3; }
# $(call require_programs,NAMES) fails unless each program is in KOPS_PROGRAMS.
require_programs = for name in $(1); do \
	test -x "$(KOPS_PROGRAMS)/$$name" || { echo "make: $$name is missing from KOPS_PROGRAMS" >&2; exit 3; }; done

.PHONY: require-root require-kops require-upstream
require-root:
	@test "$$(id -u)" = 0 || { echo "make $(MAKECMDGOALS): must be run as root" >&2; exit 3; }

require-kops:
	@$(call require,KOPS KOPS_PROGRAMS)
	@$(call require_programs,channels dns-controller kops-controller kops-utils-cp kube-apiserver-healthcheck)

require-upstream:
	@$(call require,KOPS KOPS_PROGRAMS KOPS_REPOSITORY GO_ETCD_MANAGER GO_ETCD_MANAGER_CTL)
	@$(call require_programs,nodeup)
	@test -x "$(or $(NODE_AGENTS_CACHE),.cache)/etcd/3.6.14/etcd" || \
		{ echo "make: add etcd 3.6.14 to the cache (docs/design/testing.md)" >&2; exit 3; }

$(VENV): packaging/requirements.txt pyproject.toml packaging/make-venv
	packaging/make-venv
	@touch $@

$(MKDOCS): packaging/docs-requirements.txt | $(VENV)
	rm -rf $@ && $(PYTHON) -m pip install --quiet --no-deps --target $@ --requirement $<

$(ETCD):
	packaging/fetch-etcd default

.PHONY: help
help:  ## show this help
	@awk 'BEGIN {FS = ":.*##"} /^##@/ {printf "\n%s\n", substr($$0, 5)} /^[a-z-]+:.*##/ {printf "  %-21s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
