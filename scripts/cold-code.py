#!/usr/bin/env python3
"""cold-code.py AGENT [FLAG...]: runs an agent until it exits, and writes agent/cold-code.ld.

The linker script moves the code that has not run out of the pages that every node maps
(docs/internals/compiling.md#cold-code). AGENT is an x86-64 release build with symbols. Each of its
functions gets a breakpoint, which is removed at its first hit.
"""

import ctypes
import os
import re
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

OUTPUT = Path(__file__).resolve().parent.parent / "agent/cold-code.ld"
# A pattern must save this many bytes.
MIN_SAVING = 2 << 10
# The bytes that the kernel maps around a function that runs after all (fault_around_bytes).
FAULT_COST = 64 << 10

# From ptrace(2), wait(2) and sys/user.h. The options follow forks, threads and exec.
TRACEME, CONT, GETREGS, SETREGS, DETACH, SETOPTIONS = 0, 7, 12, 13, 17, 0x4200
OPTIONS, EVENT_EXEC, WAIT_ALL = 0x10001E, 4, 0x40000000
REGISTER_COUNT, RIP, BREAKPOINT = 27, 16, b"\xcc"

ptrace = ctypes.CDLL(None).ptrace
ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


@dataclass
class Function:
    address: int
    size: int
    symbol: str


@dataclass
class Scope:
    """The functions whose symbols start with one path, such as a crate, a module or a generic."""

    saving: int = 0
    children: dict[str, "Scope"] = field(default_factory=dict)

    def select(self, prefix: str) -> tuple[int, list[str]]:
        """Returns the largest saving in bytes, and the symbol prefixes that achieve it."""
        selections = [child.select(prefix + name) for name, child in self.children.items()]
        saving = sum(saving for saving, _ in selections)
        if self.saving - MIN_SAVING > saving:
            return self.saving - MIN_SAVING, [prefix]
        return saving, [path for _, paths in selections for path in paths]


def read_functions(program: str) -> list[Function]:
    """Returns the functions with Rust's legacy mangling, one per address."""
    listing = subprocess.check_output(["nm", "-S", program], text=True)
    found = re.findall(r"^(\w+) (\w+) [tT] (_ZN\S+)$", listing, re.M)
    functions = (Function(int(address, 16), int(size, 16), symbol) for address, size, symbol in found)
    return list({function.address: function for function in functions}.values())


def split_path(symbol: str) -> list[str]:
    """Returns the mangled components of a symbol, without the hash, which differs between builds."""
    components, rest = [], symbol.removeprefix("_ZN")
    while length := re.match(r"\d+", rest):
        end = length.end() + int(length[0])
        components.append(rest[:end])
        rest = rest[end:]
    return components[:-1]


def patch(pid: int, code: dict[int, bytes]) -> dict[int, bytes]:
    """Writes one byte at each address of a process. Returns the previous bytes."""
    previous = {}
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        for address, byte in code.items():
            previous[address] = os.pread(memory.fileno(), 1, address)
            os.pwrite(memory.fileno(), byte, address)
    return previous


def trace(command: list[str], addresses: list[int]) -> set[int]:
    """Runs `command`, and returns those of the `addresses` that it has executed."""
    agent = os.fork()
    if agent == 0:
        ptrace(TRACEME, 0, None, None)
        os.execv(command[0], command)
    os.waitpid(agent, 0)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: os.kill(agent, signal.SIGTERM))
    ptrace(SETOPTIONS, agent, None, OPTIONS)
    original = patch(agent, dict.fromkeys(addresses, BREAKPOINT))
    ptrace(CONT, agent, None, None)

    executed: set[int] = set()
    registers = (ctypes.c_ulong * REGISTER_COUNT)()
    while True:
        pid, status = os.waitpid(-1, WAIT_ALL)
        if not os.WIFSTOPPED(status):
            if pid == agent:
                return executed
            continue

        stop, event = os.WSTOPSIG(status), status >> 16
        if stop == signal.SIGTRAP and not event:
            ptrace(GETREGS, pid, None, registers)
            registers[RIP] = address = registers[RIP] - len(BREAKPOINT)
            patch(pid, {address: original[address]})
            ptrace(SETREGS, pid, None, registers)
            executed.add(address)
        forwarded = None if stop in (signal.SIGTRAP, signal.SIGSTOP) else stop
        ptrace(DETACH if event == EVENT_EXEC else CONT, pid, None, forwarded)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    functions = read_functions(sys.argv[1])
    if not functions:
        sys.exit(f"{sys.argv[1]} has no symbols; see docs/internals/compiling.md#cold-code")
    executed = trace(sys.argv[1:], [function.address for function in functions])

    root = Scope()
    for function in functions:
        scope = root
        for component in split_path(function.symbol):
            scope = scope.children.setdefault(component, Scope())
            scope.saving += function.size - (FAULT_COST if function.address in executed else 0)

    patterns = "".join(f".text.{prefix}*\n" for prefix in sorted(root.select("_ZN")[1]))
    OUTPUT.write_text(
        "/* Generated by scripts/cold-code.py (docs/internals/compiling.md#cold-code). */\n"
        f"SECTIONS {{ .text.cold : {{ *(\n{patterns}) }} }} INSERT AFTER .text;\n"
    )


if __name__ == "__main__":
    main()
