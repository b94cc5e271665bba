# `make demo` and `make test` install everything they need. `make help` lists the other targets.

.PHONY: help demo demo-down test acceptance field dockerfiles kills escapes test-vm test-package test-upgrade sim fuzz lint docs docs-generate bench proto dashboard screenshots picture package install uninstall
.PHONY: check test-all docker-answers test-fresh soak release

help:
	@echo "To get started:"
	@echo "  make demo           build, start a single-node cluster, deploy the example, show it working"
	@echo "  make demo-down      stop and remove the demo"
	@echo "  make check          run the unit, golden and simulation tests; needs no root and installs nothing"
	@echo "  make test           also run the tests with real agents, clients and the browser (ONLY=backup:: selects a feature)"
	@echo "  make lint           check formatting, layering, clippy lints, scripts, licenses and the documentation"
	@echo
	@echo "More tests:"
	@echo "  make test-all       also run the network tests with iptables, the virtual machine and the package test"
	@echo "  make acceptance     run the slow tests, with real databases and clients (ONLY=backup:: selects a feature)"
	@echo "  make docker-answers record Docker's answers for the comparison tests (ONLY=WORD selects cases)"
	@echo "  make field          deploy the third-party compose files and verify the resulting containers"
	@echo "  make dockerfiles    build projects in C, Rust, Python and JavaScript, also with Docker and podman, and compare the images"
	@echo "  make kills          kill pulls, pushes, commits and builds at many moments, and check the store each time"
	@echo "  make escapes        run the container escape tests, with and without the defenses"
	@echo "  make test-vm        run the runtime and escape tests in a virtual machine with cgroup v2"
	@echo "  make test-package   install, upgrade and remove the package in a bootstrapped Debian system"
	@echo "  make test-fresh     run \"make demo\" and \"make test\" in a new Debian root that has only Rust and make"
	@echo "  make soak           mix operator commands and faults for MINUTES (30); SEED or STEPS selects them"
	@echo "  make test-upgrade   upgrade a loaded five-node cluster (FROM=REV, or a directory with old binaries)"
	@echo "  make sim            run the simulation over SEEDS seeds (1000), from FIRST_SEED on, and check the mirrors exhaustively"
	@echo "  make fuzz           fuzz the image, compose, Dockerfile, request and response parsers for SECONDS_EACH (60) seconds each; GUIDED=1 uses AFL++"
	@echo "  make bench          run the benchmarks and regenerate their page (ONLY=PART or targets, FROM=REV)"
	@echo
	@echo "Documentation and generated files:"
	@echo "  make docs           build the documentation site in target/book"
	@echo "  make docs-generate  regenerate the references and the index of the guides"
	@echo "  make proto          regenerate the Rust code for the .proto files"
	@echo "  make dashboard      check the dashboard's sources and rebuild its bundle"
	@echo "  make screenshots    save every dashboard view in target/screenshots, and update the README's"
	@echo "  make picture        render the README's terminal picture from the running demo"
	@echo
	@echo "Packaging:"
	@echo "  make package        build a .deb or .rpm and an archive for this host in target/package"
	@echo "  make release        cross-build all packages and clients into target/dist (ONLY=WORD selects targets)"
	@echo "  make install        install the binaries, man pages, systemd unit and /etc/shoal (PREFIX, DESTDIR)"
	@echo "  make uninstall      remove the installed files and keep the data"

demo:
	@scripts/demo.sh

demo-down:
	@scripts/demo-down.sh

check:
	@scripts/test.sh --runs=check

# The runs of scripts/test.sh. One call lets them share the build, overlap and end in one report.
RUNS = tests

test:
	@scripts/test.sh --runs="$(RUNS)" $(ONLY)

test-all:
	@scripts/test.sh --runs=tests,iptables,vm,package

docker-answers:
	@SHOAL_DOCKER_CASES="$(ONLY)" scripts/test.sh --ignored docker::recorded_

acceptance:
	@scripts/acceptance.sh $(ONLY)

field:
	@SHOAL_FIELD=1 scripts/test.sh real_world_compose::

dockerfiles:
	@scripts/dockerfiles.sh

kills:
	@SHOAL_KILLS=300 scripts/test.sh crash_recovery:: agent_killed_mid_build build_cache_is_consistent_after_kill

escapes:
	@scripts/escapes.sh

test-vm:
	@scripts/vm.sh runtime
	@SHOAL_PROFILE=release SHOAL_VM_TIMEOUT=3600 scripts/vm.sh isolation

test-fresh:
	@scripts/test-fresh.sh

soak:
	@scripts/soak.sh

test-package:
	@scripts/package-test.sh

test-upgrade:
	@scripts/test-upgrade.sh

sim:
	@scripts/sim.sh

fuzz:
	@scripts/fuzz.sh

lint:
	@scripts/lint.sh

docs:
	@scripts/docs.sh

docs-generate:
	@scripts/docs-generate.sh

bench:
	@scripts/bench.sh $(ONLY)

proto:
	@cargo run --manifest-path proto/generate/Cargo.toml --target-dir target/generate

dashboard:
	@scripts/dashboard.sh

screenshots:
	@scripts/test.sh --ignored browser::every_view
	@cp target/screenshots/readme.png docs/dashboard.png

picture:
	@scripts/picture.sh

package:
	@scripts/package.sh

release:
	@scripts/release.sh $(ONLY)

install:
	@scripts/install.sh

uninstall:
	@scripts/uninstall.sh
