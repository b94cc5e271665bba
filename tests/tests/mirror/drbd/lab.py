"""A cluster of two guests and three nodes of the host, on a switch with no route out."""

import contextlib
import ctypes
import json
import os
import re
import shlex
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import Guest, Host, run, until

REPOSITORY = Path(__file__).resolve().parents[4]
FLOATING_ADDRESS = "192.0.2.100"
ALARMS = re.compile("WARNING:|BUG:|Call Trace|ASSERT|blocked for more than|Split-Brain|panicked at")
STARTED = time.monotonic()


def say(text):
    print(f"{time.strftime('%T')} {time.monotonic() - STARTED:5.0f}s {text}", flush=True)


def each(nodes, action):
    """Applies an action to all nodes at once."""
    with ThreadPoolExecutor() as pool:
        return list(pool.map(action, nodes))


def parse_list(output):
    """Parses the output of `--format api`, which warnings may surround."""
    return json.JSONDecoder().raw_decode(output[output.index("["):])[0]


class Lab:
    def __init__(self, directory):
        self.dir = Path(directory)
        self.hosts = [Host(self.dir, f"m{number}", number) for number in (1, 2, 3)]
        self.guests = [Guest(self.dir, f"g{number}", 10 + number) for number in (1, 2)]
        self.nodes = {node.name: node for node in self.hosts + self.guests}

    def enter(self):
        """Moves this process into the switch's network namespace."""
        with open(f"/run/netns/{self.dir.name}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0

    def create(self, binaries):
        """Builds and powers on the machines, without starting their agents."""
        say("building the disks")
        (self.dir / "bin").mkdir(parents=True)
        self.copy_binaries(binaries)
        run(REPOSITORY / "scripts/mirror-vm.sh", self.dir / "bin", self.dir, timeout=1800)
        run("ip", "netns", "add", self.dir.name)
        self.enter()
        run("ip", "link", "set", "lo", "up")
        for index, (bridge, subnet) in enumerate([("lan", "192.0.2"), ("control", "198.51.100")]):
            run("ip", "link", "add", bridge, "up", "address", f"52:54:00:00:0{index}:fe", "type", "bridge")
            run("ip", "address", "add", f"{subnet}.254/24", "dev", bridge)
        say("booting")
        each(self.nodes.values(), lambda node: (node.create(), node.power_on()))

    def copy_binaries(self, binaries):
        for program in "agent", "ctl":
            (self.dir / "bin" / program).unlink(missing_ok=True)
            run("strip", "-o", self.dir / "bin" / program, Path(binaries) / program)

    def upgrade(self, binaries):
        """Replaces the binaries, and restarts one agent after the other."""
        say("upgrading")
        self.copy_binaries(binaries)
        for program in "agent", "ctl":
            each(self.guests, lambda guest: guest.install(self.dir / "bin" / program))

        for node in self.nodes.values():
            node.kill_agent("TERM")
            node.start_agent()
            until(f"{node} responds", lambda: self.ctl(f"volume ls --node {node}"))

    def form_cluster(self):
        """Starts three managers on the host. The guests are workers, and hold the floating address."""
        say("forming the cluster")
        self.hosts[0].start_agent()
        until("the first manager is ready", lambda: "Ready" in self.ctl("node ls"))
        self.ctl("cluster update --encryption on")
        self.join(self.guests + self.hosts[1:])
        self.ctl("cluster update --edge-nodes node.labels.guest==true")
        until("the address is held", lambda: self.ctl(f"ingress update --address-add {FLOATING_ADDRESS}"))

    def join(self, nodes):
        """Adds nodes whose data directories are empty."""
        guests = [node for node in nodes if node in self.guests]
        for guest in guests:
            # The mount point of the volumes makes the data directory look like another program's.
            guest.sh("cat >/var/lib/shoal/format; sync", input=(self.dir / "m1/data/format").read_bytes())

        for node in nodes:
            role = "worker" if node in guests else "manager"
            token = until("a manager responds", lambda: self.ctl(f"cluster join-token -q {role}"))
            node.start_agent("--join", self.hosts[0].address, "--token", token.strip())
        self.wait_for_nodes()

        for guest in guests:
            self.ctl(f"node update --label-add guest=true {guest}")
            guest.sh("sync")

    def wait_for_nodes(self):
        until("all nodes are ready", lambda: self.ctl("node ls"),
              lambda listed: all("Ready" in line for line in listed.splitlines()[1:])
              and all(name in listed for name in self.nodes), interval=1)

    def destroy(self):
        for host in self.hosts:
            if host.pid():
                host.kill_agent()
                host.sh(shlex.join(["agent", *host.flags(), "--end-containers"]), check=False)
        for node in self.nodes.values():
            node.cut_power()
        run("ip", "netns", "del", self.dir.name, check=False)
        shutil.rmtree(self.dir, ignore_errors=True)

    def ctl(self, arguments, **options):
        environment = {**os.environ, "SHOAL_HOST": f"unix://{self.dir}/m1/run/shoal.sock"}
        return run(self.dir / "bin/ctl", *shlex.split(arguments), env=environment, **options)

    def import_image(self, name):
        if name not in self.ctl("image ls"):
            self.ctl(f"image import {self.dir}/{name}.tar {name}")

    def wait_for_image(self, guest, name):
        until(f"{guest} has the image", lambda: name in guest.sh("ctl image ls"), interval=5)

    def wait_for_alert(self, condition, is_active=True):
        """Waits until an alert is active, and returns it, or until it has ended."""
        def active():
            alerts = parse_list(self.ctl("alerts --format api"))
            return next((alert for alert in alerts
                         if alert["condition"] == f"ALERT_CONDITION_{condition}" and "resolvedAt" not in alert), None)

        return until(f"{condition} is {'raised' if is_active else 'resolved'}", active,
                     lambda alert: bool(alert) == is_active, interval=2)

    @contextlib.contextmanager
    def traffic(self):
        """Yields a function that returns the bytes that the guests have sent to each other since."""
        def sent_bytes():
            listed = json.loads(run("nft", "--json", "list", "counter", "bridge", "traffic", "guests"))
            return listed["nftables"][-1]["counter"]["bytes"]

        names = ", ".join(guest.name for guest in self.guests)
        run("nft", "-f", "-", input=f"""table bridge traffic {{}}
            delete table bridge traffic
            table bridge traffic {{
                counter guests {{}}
                chain forward {{
                    type filter hook forward priority 1; iifname {{ {names} }} oifname {{ {names} }} counter name guests
                }}
            }}""")
        yield sent_bytes

    def block(self, *matches):
        """Drops the frames that match any of these nftables expressions, instead of earlier ones."""
        rules = "".join(f"{match} drop;" for match in matches)
        run("nft", "-f", "-", input=f"""table bridge lab {{}}
            delete table bridge lab
            table bridge lab {{ chain forward {{ type filter hook forward priority 0; {rules} }}; }}""")

    def cut_link(self, cut=True):
        """Separates the guests from each other, but not from the other nodes."""
        for guest in self.guests:
            run("bridge", "link", "set", "dev", guest, "isolated", "on" if cut else "off")

    def repair(self):
        """Ends all faults."""
        self.block()
        for guest in self.guests:
            if guest.pid():
                guest.resume()
                guest.drop()
                if "vdb" not in guest.sh("ls /sys/block"):
                    guest.cut_power()
        for node in self.nodes.values():
            node.reconnect()
            node.start_agent() if node.pid() else node.boot()
        self.cut_link(False)
        self.wait_for_nodes()

    @contextlib.contextmanager
    def guests_as_managers(self):
        def exchange(old, new):
            for demoted, promoted in zip(old, new):
                for command, count in (f"promote {promoted}", 4), (f"demote {demoted}", 3):
                    until(f"node {command} succeeds", lambda: self.ctl(f"node {command}"))
                    until(f"{count} managers vote", lambda: self.ctl("node ls --format api"),
                          lambda listed: len(re.findall("MANAGER_STATE_(LEADER|REACHABLE)", listed)) == count)

        exchange(self.hosts[1:], self.guests)
        try:
            yield
        finally:
            self.repair()
            exchange(self.guests, self.hosts[1:])

    @contextlib.contextmanager
    def clean_logs(self):
        """Fails if a kernel warns or an agent panics."""
        offsets = {path: path.stat().st_size for path in self.dir.glob("[gm]?/*.log")}
        yield
        for path, offset in offsets.items():
            text = path.read_bytes()[offset:].decode(errors="replace")
            found = ALARMS.search(text)
            assert not found, f"{path}: {text[found.start():][:3000]}"

    def describe(self):
        with contextlib.suppress(OSError):
            print(self.ctl("status", check=False), self.ctl("volume ls --all-nodes", check=False))
        for guest in self.guests:
            with contextlib.suppress(OSError):
                print(f"--- {guest}", *(guest.dir / "agent.log").read_text().splitlines()[-15:], sep="\n")
                # Only the console shows why a guest did not boot.
                print(*(guest.dir / "console.log").read_text(errors="replace").splitlines()[-15:], sep="\n")
                print(guest.sh("grep cs: /proc/drbd; dmesg | tail", check=False, timeout=5), flush=True)
