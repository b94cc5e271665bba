#!/usr/bin/env python3
"""check-binary.py TARGET FILE...: checks that cross-built programs can load on their platform.

TARGET is a Rust target. For glibc, it ends in the oldest supported version, such as `.2.28`.
"""

import hashlib
import re
import struct
import subprocess
import sys
from pathlib import Path

GLIBC_LIBRARY = re.compile(r"(lib(c|m|dl|pthread|rt|util)|ld-linux-.*)\.so\.\d")
OLDEST_MACOS = 13
LC_LOAD_DYLIB, LC_CODE_SIGNATURE, LC_BUILD_VERSION = 0xC, 0x1D, 0x32


def elf_problems(path, is_arm, glibc_minor):
    text = subprocess.run(["readelf", "-hldSVW", path], check=True, text=True, stdout=subprocess.PIPE).stdout
    if ("AArch64" if is_arm else "X86-64") not in text:
        yield "is for another architecture"
    for library in re.findall(r"\(NEEDED\).*\[(.*)\]", text):
        if not (glibc_minor and GLIBC_LIBRARY.fullmatch(library)):
            yield f"needs {library}"
    if not glibc_minor and " INTERP " in text:
        yield "is not static"
    if " SYMTAB " in text:
        yield "is not stripped"
    newest = max(map(int, re.findall(r"GLIBC_2\.(\d+)", text)), default=0)
    if newest > glibc_minor:
        yield f"needs glibc 2.{newest}"
    alignment = min(int(value, 16) for value in re.findall(r"^ *LOAD .* (0x\w+)$", text, re.MULTILINE))
    if is_arm and alignment < 64 << 10:
        yield "is not aligned for 64 KB pages"


def is_signature_valid(data, start):
    """Compares the page hashes in the code directory, the signature's first blob, with the file."""
    directory = start + struct.unpack_from(">I", data, start + 16)[0]
    offset, limit, page_bits = struct.unpack_from(">I12xI3xB", data, directory + 16)
    size = 1 << page_bits
    hashes = b"".join(hashlib.sha256(data[at:min(at + size, limit)]).digest() for at in range(0, limit, size))
    return limit == start and data.startswith(hashes, directory + offset)


def mach_o_problems(path, is_arm):
    data = Path(path).read_bytes()
    magic, cpu, commands = struct.unpack_from("<II8xI", data)
    if (magic, cpu) != (0xFEEDFACF, 0x100000C if is_arm else 0x1000007):
        yield "is for another platform"
        return
    at, is_signed = 32, False
    for _ in range(commands):
        command, size, first, second = struct.unpack_from("<4I", data, at)
        if command == LC_LOAD_DYLIB and not data.startswith(b"/usr/lib/", at + first):
            yield "needs a library that is not part of macOS"
        if command == LC_BUILD_VERSION and second > OLDEST_MACOS << 16:
            yield f"needs macOS {second >> 16}"
        if command == LC_CODE_SIGNATURE:
            is_signed = is_signature_valid(data, first)
        at += size
    if is_arm and not is_signed:
        yield "has no valid ad hoc signature, so macOS would kill it"


def main(target, *paths):
    is_arm, glibc_minor = target.startswith("aarch64"), int(target.partition(".2.")[2] or 0)
    for path in paths:
        for problem in mach_o_problems(path, is_arm) if "darwin" in target else elf_problems(path, is_arm, glibc_minor):
            sys.exit(f"error: {path} {problem}")


main(*sys.argv[1:])
