"""Nodes and their faults. All state is in the lab's directory, so any process can drive them."""

import contextlib
import os
import select
import shlex
import signal
import socket
import subprocess
import time
from pathlib import Path

# Without priority, a node misses its heartbeats on a busy host.
NICENESS = os.environ.get("SHOAL_NODE_NICENESS", "-12")
# A guest's disks apart from its system: one for the volumes, and one for the rest of the data directory.
DATA_DISKS = "volumes", "data"
BLOCK_BYTES = 4096
SECTOR_BYTES = 512


class Failure(AssertionError):
    """A command failed, or a condition was not met in time."""


def run(*command, check=True, timeout=300, **options):
    """Runs a command, and returns its output and errors."""
    if "input" not in options:
        options["stdin"] = subprocess.DEVNULL
    command = list(map(str, command))
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          timeout=timeout, **options)
    if check and done.returncode:
        raise Failure(f"{shlex.join(command)}: {done.stdout}")
    return done.stdout


def until(what, observe, holds=bool, timeout=180, interval=0.5, progress=lambda seen: 0):
    """Polls until an observation satisfies `holds`, and returns it.

    The timeout starts again whenever `progress` reaches a new maximum.
    """
    deadline, furthest = time.monotonic() + timeout, 0
    while True:
        try:
            seen = observe()
            if holds(seen):
                return seen
            if progress(seen) > furthest:
                deadline, furthest = time.monotonic() + timeout, progress(seen)
        except (Failure, OSError) as error:
            seen = error
        if time.monotonic() > deadline:
            raise Failure(f"timed out until {what}; last seen: {seen}")
        time.sleep(interval)


class Node:
    """A machine on the lab's switch. Killing one process of the host cuts its power."""

    def __init__(self, lab, name, number):
        self.lab, self.name, self.number = lab, name, number
        self.address = f"192.0.2.{number}"
        self.dir = lab / name

    def __repr__(self):
        return self.name

    def spawn(self, *command):
        with open(self.dir / "console.log", "a") as log:
            process = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL,
                                       stdout=log, stderr=log, start_new_session=True)
        (self.dir / "pid").write_text(str(process.pid))
        with contextlib.suppress(OSError):
            Path(f"/proc/{process.pid}/autogroup").write_text(NICENESS)

    def pid(self):
        """Returns the machine's process, or None if it is off."""
        with contextlib.suppress(OSError):
            pid = int((self.dir / "pid").read_text())
            if str(self.dir) in Path(f"/proc/{pid}/cmdline").read_text():
                return pid

    def cut_power(self):
        if pid := self.pid():
            # The process loses its command line before its last thread has released the tap devices.
            with contextlib.suppress(ProcessLookupError), open(os.pidfd_open(pid)) as process:
                os.kill(pid, signal.SIGKILL)
                until(f"{self} is off", lambda: select.select([process], [], [], 0)[0], interval=0.05)

    def boot(self):
        self.power_on()
        self.start_agent()

    def isolate(self):
        """Drops all frames, while the node's link stays up."""
        run("ip", "link", "set", self.name, "nomaster")

    def reconnect(self):
        run("ip", "link", "set", self.name, "master", "lan")

    def start_agent(self, *flags):
        """Starts the agent unless it is running."""
        flags = shlex.join(["--name", self.name, "--advertise", self.address, *self.flags(), *flags])
        start = f"setsid agent {flags} </dev/null >>{self.log} 2>&1 & echo $! >/run/agent.pid"
        self.sh(f"echo {shlex.quote(start)} >/run/start-agent; kill -0 $(cat /run/agent.pid) || sh /run/start-agent")

    def kill_agent(self, name="KILL"):
        """Sends a signal to the agent, and waits until it has exited."""
        self.sh(f"""pid=$(cat /run/agent.pid) && kill -{name} $pid || exit 0
            while [ -e /proc/$pid ]; do sleep 0.1; done; rm /run/agent.pid""")


class Host(Node):
    """A node in namespaces of the host. It cannot hold a copy of a mirror."""

    @property
    def log(self):
        return self.dir / "agent.log"

    def flags(self):
        return ["--data-dir", f"{self.dir}/data", "--run-dir", f"{self.dir}/run"]

    def create(self):
        self.dir.mkdir()

    def erase(self):
        """Empties the data directory of a node that is off."""
        run("rm", "-rf", self.dir / "data")
        run(self.lab / "bin/agent", *self.flags(), "--forget-data-dir")

    def power_on(self):
        run("ip", "link", "del", self.name, check=False)
        run("rm", "-rf", self.dir / "run")
        self.spawn("unshare", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c",
                   "mount -t tmpfs -o mode=755 run /run; touch /run/booted; sleep infinity & wait", self.dir)
        # A command that entered the PID namespace first would become its init process, and end it.
        until(f"{self} has booted", lambda: Path(f"/proc/{self.pid()}/root/run/booted").exists(), interval=0.05)
        run("ip", "link", "add", self.name, "up", "master", "lan", "type", "veth",
            "peer", "name", "eth0", "address", f"52:54:00:00:00:{self.number:02}", "netns", self.pid())
        self.sh(f"""ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0
            ip route add default via 192.0.2.254""")

    def sh(self, script, **options):
        pid = self.pid()
        return run("nsenter", "-t", pid, "-n", "-m", f"--pid=/proc/{pid}/ns/pid_for_children",
                   "env", f"PATH={self.lab}/bin:{os.environ['PATH']}", "sh", "-c", script, **options)


class Guest(Node):
    """An emulated machine whose kernel has DRBD. Its volumes have their own disk."""

    # The host keeps what is written to this port, even after a power cut.
    log = "/dev/hvc0"

    def flags(self):
        return []

    def create(self):
        self.dir.mkdir()
        run("cp", "--sparse=always", self.lab / "disk", self.dir)
        self.copy_disks(self.lab, self.dir)
        for tap, bridge in (self.name, "lan"), (f"{self.name}c", "control"):
            run("ip", "tuntap", "add", tap, "mode", "tap")
            run("ip", "link", "set", tap, "up", "master", bridge)

    def erase(self):
        """Empties the data directory of a guest that is off."""
        self.copy_disks(self.lab, self.dir)
        self.power_on()
        self.sh("agent --forget-data-dir; sync")
        self.cut_power()

    def install(self, program):
        path = f"/usr/bin/{program.name}"
        self.sh(f"cat >{path}.new && chmod +x {path}.new && mv {path}.new {path} && busybox sync {path} /usr/bin",
                input=program.read_bytes())

    def power_on(self):
        devices = []
        for disk in "disk", *DATA_DISKS:
            devices += ["-drive", f"file={self.dir / disk},format=raw,if=virtio,cache=unsafe,discard=unmap"]
        for index, tap in enumerate([self.name, f"{self.name}c"]):
            devices += ["-netdev", f"tap,id={tap},ifname={tap},script=no,downscript=no", "-device",
                        f"virtio-net-pci,netdev={tap},romfile=,mac=52:54:00:00:0{index}:{self.number}"]
        # Before version 8.1, QEMU omits memory barriers unless a second CPU is possible. Without them, a
        # virtio queue can stall forever.
        self.spawn("qemu-system-x86_64", "-nodefaults", "-display", "none", "-no-reboot", "-accel", "tcg",
                   "-cpu", "qemu64,+rdrand", "-smp", "1,maxcpus=2", "-m", "1280", "-serial", "stdio", *devices,
                   "-chardev", f"file,id=log,path={self.dir}/agent.log,append=on",
                   "-device", "virtio-serial-pci", "-device", "virtconsole,chardev=log",
                   "-kernel", self.lab / "kernel", "-initrd", self.lab / "initrd.gz", "-append",
                   "console=ttyS0 panic=-1 quiet cgroup_no_v1=all no_timer_check mitigations=off apparmor=0 "
                   f"tsc=reliable cryptomgr.notests init_on_alloc=0 norandmaps node={self} number={self.number}")
        until(f"{self} has booted", lambda: self.sh("modprobe virtio_console; ls /dev/hvc0", timeout=5))
        self.sh(f"date -s @{round(time.time())}")

    def sh(self, script, check=True, timeout=300, input=b""):
        """Runs a script as root, also while the guest is isolated."""
        with socket.create_connection((f"198.51.100.{self.number}", 23), timeout) as connection:
            connection.sendall(f"{len(script.encode())}\n{script}".encode() + input)
            connection.shutdown(socket.SHUT_WR)
            reply = connection.makefile("rb").read().decode(errors="replace")
        output, _, code = reply.rpartition("\nexit=")
        if check and code.strip() != "0":
            raise Failure(f"{self}: {script}: {reply}")
        return output

    def drop(self, *matches: str) -> None:
        """Drops the incoming packets that match any of these nftables expressions, until the next call or boot."""
        rules = "".join(f"{match} drop;" for match in matches)
        self.sh("nft -f -", input=f"""table inet lab {{}}
            delete table inet lab
            table inet lab {{ chain input {{ type filter hook input priority 0; {rules} }}; }}
            """.encode())

    def cut_replication(self, records: list[dict]) -> None:
        """Drops the packets between the copies of these volumes. Clients are not affected."""
        ports = [record["mirror"]["standby"]["port"] for record in records]
        self.drop(*(f"tcp {side} {port}" for port in ports for side in ("sport", "dport")))

    def pause(self):
        os.kill(self.pid(), signal.SIGSTOP)

    def resume(self):
        os.kill(self.pid(), signal.SIGCONT)

    def shut_down(self):
        """Powers off in the normal way."""
        self.kill_agent("PWR")
        assert "drbd" not in self.sh("cat /proc/mounts")
        self.sh("sync")
        self.cut_power()

    @staticmethod
    def copy_disks(source, destination):
        run("cp", "--sparse=always", *(source / disk for disk in DATA_DISKS), destination)

    def snapshot(self):
        """Saves the data directory's disks at one instant, as a hypervisor does."""
        (self.dir / "snapshot").mkdir(exist_ok=True)
        # The pause lasts as long as the copy, so deleted blocks must not be part of it.
        self.sh("fstrim /var/lib/shoal; fstrim /var/lib/shoal/volumes")
        self.pause()
        try:
            self.copy_disks(self.dir, self.dir / "snapshot")
        finally:
            self.resume()

    def revert(self):
        """Cuts the power, and restores the last snapshot."""
        self.cut_power()
        self.copy_disks(self.dir / "snapshot", self.dir)

    @contextlib.contextmanager
    def stalled(self, disks=DATA_DISKS):
        """Lets disks complete no request, and return no error."""
        try:
            self.sh("; ".join(f"dmsetup --noudevsync suspend --nolockfs {disk}" for disk in disks))
            yield
        finally:
            self.sh("; ".join(f"dmsetup --noudevsync resume {disk}" for disk in disks))

    def slow_disk(self, milliseconds):
        """Delays each request to the disk that holds the volumes."""
        self.sh("modprobe dm_delay")
        return self.mapped(f"0 {self.sectors()} delay /dev/vdb 0 {milliseconds}")

    def bad_extents(self, extents: list[tuple[int, int]]) -> contextlib.AbstractContextManager:
        """Fails the requests for parts of the disk that holds the volumes: each a first block and a count."""
        table, end = [], 0
        for extent in sorted(extents):
            start, length = (blocks * BLOCK_BYTES // SECTOR_BYTES for blocks in extent)
            if start > end:
                table.append(f"{end} {start - end} linear /dev/vdb {end}")
            table.append(f"{start} {length} error")
            end = start + length
        return self.mapped(*table, f"{end} {self.sectors() - end} linear /dev/vdb {end}")

    def read_block(self, block: int) -> bytes:
        """Reads from the disk that holds the volumes."""
        with open(self.dir / "volumes", "rb") as disk:
            return os.pread(disk.fileno(), BLOCK_BYTES, block * BLOCK_BYTES)

    def write_block(self, block: int, contents: bytes) -> None:
        """Writes to the disk that holds the volumes, while the guest is off."""
        with open(self.dir / "volumes", "r+b") as disk:
            os.pwrite(disk.fileno(), contents, block * BLOCK_BYTES)

    def sectors(self):
        return (self.dir / "volumes").stat().st_size // SECTOR_BYTES

    @contextlib.contextmanager
    def mapped(self, *table):
        """Replaces the device mapper's table for the disk that holds the volumes."""
        load = "dmsetup load volumes && dmsetup --noudevsync resume --nolockfs volumes"
        self.sh(load, input="\n".join(table).encode())
        try:
            yield
        finally:
            self.sh(load, input=f"0 {self.sectors()} linear /dev/vdb 0".encode())

    def remove_disk(self):
        """Unplugs the disk that holds the volumes, until the next boot."""
        self.sh("echo 1 >/sys/block/vdb/device/../remove")
