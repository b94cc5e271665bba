# Two commands do all the set-up: `make demo` and `make test`. The rest is below.

.PHONY: help demo demo-down test field dockerfiles kills escapes test-vm test-package sim fuzz lint bench proto picture package install uninstall

help:
	@echo "make demo          build, start a cluster of one node, deploy the example, show it working"
	@echo "make demo-down     take the demo away"
	@echo "make test          run all tests"
	@echo "make field         deploy all compose files of others, and compare what their containers see with the model"
	@echo "make dockerfiles   build projects in C, Rust, Python and JavaScript, also with Docker and podman, and compare the images"
	@echo "make kills         kill pulls, pushes, commits and builds at many moments, and check the store each time"
	@echo "make escapes       try known escapes from containers, also where defences are taken away"
	@echo "make test-vm       run all of the runtime's tests, and the known escapes, with cgroup v2 alone, in a virtual machine"
	@echo "make test-package  install, upgrade and remove the package in a Debian made on the spot"
	@echo "make sim           run the simulation over SEEDS seeds (1000), from FIRST_SEED on"
	@echo "make fuzz          try to break what reads images, compose files, Dockerfiles and requests, SECONDS_EACH (60) for each target"
	@echo "make lint          formatting, clippy, licences"
	@echo "make bench         measure, beside docker where it is installed"
	@echo "make proto         write the code of the .proto files anew"
	@echo "make picture       draw the README's terminal anew, from the demo"
	@echo "make package       a .deb, and an archive with an install script for hosts without apt"
	@echo "make install       programs, manuals, systemd unit, /etc/shoal (PREFIX, DESTDIR)"
	@echo "make uninstall     take them away; data stays"

demo:
	@scripts/demo.sh

demo-down:
	@scripts/demo-down.sh

test:
	@scripts/test.sh

field:
	@SHOAL_FIELD=1 scripts/test.sh real_world_compose::

dockerfiles:
	@scripts/dockerfiles.sh

kills:
	@SHOAL_KILLS=300 scripts/test.sh crash_recovery:: builds::an_agent_that_is_killed

escapes:
	@scripts/escapes.sh

test-vm:
	@scripts/vm.sh runtime
	@SHOAL_PROFILE=release SHOAL_VM_TIMEOUT=3600 scripts/vm.sh isolation

test-package:
	@scripts/package-test.sh

sim:
	@scripts/sim.sh

fuzz:
	@scripts/fuzz.sh

lint:
	@scripts/lint.sh

bench:
	@scripts/bench.sh

proto:
	@cargo run --manifest-path proto/generate/Cargo.toml --target-dir target/generate

picture:
	@scripts/picture.sh

package:
	@scripts/package.sh

install:
	@scripts/install.sh

uninstall:
	@scripts/uninstall.sh
