//! Tests the default seccomp filter with 64-bit and 32-bit binaries. Each binary makes one system
//! call and exits with its errno. The binaries are assembled here to avoid needing a 32-bit
//! compiler.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::libc;

const EPERM: i32 = libc::EPERM;
const ENOSYS: i32 = libc::ENOSYS;
/// Marks a call that the filter allows: it succeeds, or the kernel rejects its arguments.
const ALLOWED: i32 = 0;

const CALLS: [(&str, u32, u32, i32, i32); 13] = [
    // Name, 64-bit number, 32-bit number, first argument, expected errno.
    ("getppid", 110, 64, 0, ALLOWED),
    ("vmsplice", 278, 316, 99, ALLOWED),
    ("io_pgetevents", 333, 385, 0, ALLOWED),
    ("socket-inet", 41, 359, libc::AF_INET, ALLOWED),
    ("socket-vsock", 41, 359, libc::AF_VSOCK, EPERM),
    ("socket-alg", 41, 359, libc::AF_ALG, EPERM),
    ("mbind", 237, 274, 0, EPERM),
    ("get_mempolicy", 239, 275, 0, EPERM),
    ("unshare", 272, 310, libc::CLONE_NEWUSER, EPERM),
    ("personality-32", 135, 136, 8, ALLOWED),
    ("personality-odd", 135, 136, 4, EPERM),
    ("clone3", 435, 435, 0, ENOSYS),
    ("newer", 468, 468, 0, ENOSYS),
];

/// Shell script that runs every test binary and prints its exit code.
pub(super) const RUN_ALL_SCRIPT: &str = "cd /calls; for call in *; do ./$call; echo $call $?; done";

/// Writes the test binaries into the rootfs at `root`.
pub(super) fn write(root: &Path) {
    fs::create_dir_all(root.join("calls")).unwrap();
    for (name, wide, narrow, argument, _) in CALLS {
        for (bits, program) in
            [(64, program_64bit(wide, argument)), (32, program_32bit(narrow, argument))]
        {
            let path = root.join(format!("calls/{name}-{bits}bit"));
            fs::write(&path, program).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
    }
}

/// Checks the output of [`RUN_ALL_SCRIPT`] against the expected errnos.
pub(super) fn check(output: &str) {
    let expected = CALLS
        .map(|(name, .., errno)| [64, 32].map(|bits| (format!("{name}-{bits}bit"), errno)))
        .concat();
    let found: BTreeMap<&str, i32> = output
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(name, code)| (name, code.parse().unwrap()))
        .collect();
    assert_eq!(found.len(), expected.len(), "{output}");
    for (name, errno) in expected {
        let code = found[name.as_str()];
        // Exit code 126 means the kernel cannot execute the binary. Codes above 128 mean a signal
        // killed it.
        let filtered = [EPERM, ENOSYS, 126].contains(&code) || (129..160).contains(&code);
        assert!(if errno == ALLOWED { !filtered } else { code == errno }, "{name}: {code}");
    }
}

fn program_64bit(number: u32, argument: i32) -> Vec<u8> {
    let mut code = vec![0xb8]; // mov eax, number
    code.extend(number.to_le_bytes());
    code.push(0xbf); // mov edi, argument
    code.extend(argument.to_le_bytes());
    code.extend([0x31, 0xf6, 0x31, 0xd2]); // xor esi, esi; xor edx, edx
    code.extend([0x0f, 0x05]); // syscall
    code.extend([0x89, 0xc7, 0xf7, 0xdf]); // mov edi, eax; neg edi
    code.extend([0xb8, 60, 0, 0, 0, 0x0f, 0x05]); // exit
    elf(&code, true)
}

fn program_32bit(number: u32, argument: i32) -> Vec<u8> {
    let mut code = vec![0xb8]; // mov eax, number
    code.extend(number.to_le_bytes());
    code.push(0xbb); // mov ebx, argument
    code.extend(argument.to_le_bytes());
    code.extend([0x31, 0xc9, 0x31, 0xd2]); // xor ecx, ecx; xor edx, edx
    code.extend([0xcd, 0x80]); // int 0x80
    code.extend([0x89, 0xc3, 0xf7, 0xdb]); // mov ebx, eax; neg ebx
    code.extend([0xb8, 1, 0, 0, 0, 0xcd, 0x80]); // exit
    elf(&code, false)
}

/// Builds an ELF executable with a single segment (elf(5)).
fn elf(code: &[u8], wide: bool) -> Vec<u8> {
    const BASE: u32 = 0x0040_0000;
    let (header, entry) = if wide { (64u16, 56u16) } else { (52, 32) };
    let start = u32::from(header + entry);
    let length = start + code.len() as u32;
    let machine: u16 = if wide { 62 } else { 3 };
    let mut file = vec![0x7f, b'E', b'L', b'F', if wide { 2 } else { 1 }, 1, 1];
    file.resize(16, 0);
    // Appends a pointer-sized field.
    let word = |file: &mut Vec<u8>, value: u32| {
        file.extend(value.to_le_bytes());
        file.extend(wide.then_some([0; 4]).into_iter().flatten());
    };
    file.extend([2, 0].into_iter().chain(machine.to_le_bytes()).chain([1, 0, 0, 0]));
    word(&mut file, BASE + start);
    word(&mut file, header.into());
    word(&mut file, 0);
    file.extend([0; 4]);
    for half in [header, entry, 1, 0, 0, 0] {
        file.extend(half.to_le_bytes());
    }
    let readable_and_executable = 5u32.to_le_bytes();
    file.extend(1u32.to_le_bytes());
    if wide {
        file.extend(readable_and_executable);
    }
    for value in [0, BASE, BASE, length, length] {
        word(&mut file, value);
    }
    if !wide {
        file.extend(readable_and_executable);
    }
    word(&mut file, 0x1000);
    file.extend(code);
    file
}
