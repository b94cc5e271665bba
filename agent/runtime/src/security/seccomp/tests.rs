//! Runs compiled filters in a BPF interpreter for each syscall and architecture, and compares the
//! results with a direct evaluation of the profile.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::*;

const ALLOW: u32 = 0x7fff_0000;
const KILL: u32 = 0;
const ADMIN: u64 = 1 << 21;

/// Runs a classic BPF program over `struct seccomp_data`, as the kernel does.
fn run(program: &Program, abi: Abi, number: u32, args: [u64; 6]) -> u32 {
    let mut data = [0u8; 64];
    data[0..4].copy_from_slice(&number.to_ne_bytes());
    data[4..8].copy_from_slice(&abi.audit().to_ne_bytes());
    for (index, arg) in args.iter().enumerate() {
        // The kernel truncates the arguments of 32-bit ABIs.
        let arg = if matches!(abi, Abi::X86 | Abi::Arm) { arg & 0xffff_ffff } else { *arg };
        data[16 + index * 8..24 + index * 8].copy_from_slice(&arg.to_ne_bytes());
    }
    let mut at = 0;
    let mut register = 0u32;
    loop {
        let (code, jt, jf, k) = program.code[at];
        at += 1;
        let mut jump = |yes: bool| at += usize::from(if yes { jt } else { jf });
        match code {
            0x20 => {
                let offset = k as usize;
                register = u32::from_ne_bytes(data[offset..offset + 4].try_into().unwrap());
            }
            0x54 => register &= k,
            0x15 => jump(register == k),
            0x25 => jump(register > k),
            0x35 => jump(register >= k),
            0x05 => at += k as usize,
            0x06 => return k,
            other => panic!("unknown instruction {other:#x}"),
        }
    }
}

fn errno(number: i32) -> u32 {
    0x0005_0000 | number as u32
}

/// Returns a reference evaluator that computes the profile's verdict for syscall `name` from its
/// arguments.
fn reference_verdict<'a>(
    profile: &'a Value,
    host: &Host,
    name: &str,
) -> impl Fn(&dyn Fn(u64) -> u64) -> u32 + use<'a> {
    let verdict = |action: &Value, errno_ret: &Value| match action.as_str().unwrap() {
        "SCMP_ACT_ALLOW" => ALLOW,
        "SCMP_ACT_ERRNO" => errno(errno_ret.as_i64().unwrap_or(1) as i32),
        other => panic!("{other}"),
    };
    let facts = |condition: &Value| {
        let mut facts = Vec::new();
        for cap in condition["caps"].as_array().into_iter().flatten() {
            let bit = crate::security::capability::bit(cap.as_str().unwrap()).unwrap();
            facts.push(host.capabilities & (1 << bit) != 0);
        }
        if let Some(arches) = condition["arches"].as_array() {
            facts.push(arches.iter().any(|arch| arch == host.native.short_name()));
        }
        if let Some(min) = condition["minKernel"].as_str() {
            let (major, minor) = min.split_once('.').unwrap();
            facts.push(host.kernel >= (major.parse().unwrap(), minor.parse().unwrap()));
        }
        facts
    };
    let default = verdict(&profile["defaultAction"], &profile["defaultErrnoRet"]);
    let rules = profile["syscalls"].as_array().unwrap().iter().filter(|rule| {
        rule["names"].as_array().unwrap().iter().any(|known| known == name)
            && !facts(&rule["includes"]).contains(&false)
            && !facts(&rule["excludes"]).contains(&true)
    });
    let rules: Vec<(Option<&Vec<Value>>, u32)> = rules
        .map(|rule| (rule["args"].as_array(), verdict(&rule["action"], &rule["errnoRet"])))
        .collect();
    move |arg| {
        let holds = |wanted: &Value| {
            let number = |key: &str| wanted[key].as_u64().unwrap_or(0);
            let (is, value) = (arg(number("index")), number("value"));
            match wanted["op"].as_str().unwrap() {
                "SCMP_CMP_EQ" => is == value,
                "SCMP_CMP_NE" => is != value,
                "SCMP_CMP_LT" => is < value,
                "SCMP_CMP_LE" => is <= value,
                "SCMP_CMP_GT" => is > value,
                "SCMP_CMP_GE" => is >= value,
                "SCMP_CMP_MASKED_EQ" => is & value == number("valueTwo"),
                other => panic!("{other}"),
            }
        };
        let always = rules.iter().find(|(args, _)| args.is_none());
        let first = || rules.iter().find(|(args, _)| args.unwrap().iter().all(holds));
        always.or_else(first).map_or(default, |(_, verdict)| *verdict)
    }
}

/// Returns the syscall names of all supported architectures.
fn all_names() -> BTreeSet<String> {
    let mut names: BTreeSet<String> =
        ["newfstatat", "cacheflush", "set_tls", "listns"].map(str::to_owned).into_iter().collect();
    for number in 0..1000 {
        names.extend(syscalls::x86_64::Sysno::new(number).map(|call| call.to_string()));
        names.extend(syscalls::x86::Sysno::new(number).map(|call| call.to_string()));
        names.extend(syscalls::aarch64::Sysno::new(number).map(|call| call.to_string()));
        names.extend(syscalls::arm::Sysno::new(number).map(|call| call.to_string()));
    }
    names.remove("fstatat");
    names
}

fn hosts() -> impl Iterator<Item = (Host, &'static [Abi])> {
    let default = crate::security::capability::set(&[], &[]).unwrap();
    let machines: [(Abi, &[Abi]); 2] = [
        (Abi::X86_64, &[Abi::X86_64, Abi::X86, Abi::X32]),
        (Abi::Aarch64, &[Abi::Aarch64, Abi::Arm]),
    ];
    machines.into_iter().flat_map(move |(native, abis)| {
        let single = (0..41).map(|bit| 1 << bit);
        let sets = single.chain([0, default, default | ADMIN, u64::MAX]);
        sets.map(move |capabilities| (Host { native, kernel: (6, 1), capabilities }, abis))
    })
}

const VALUES: [u64; 19] = [
    0,
    1,
    8,
    16,
    37,
    38,
    39,
    40,
    41,
    0x0002_0000,
    0x0002_0008,
    0x1000_0011,
    0x7e02_0000,
    0xffff_ffff,
    1 << 32,
    1 << 32 | 38,
    1 << 32 | 40,
    0x1000_0000 << 32,
    u64::MAX,
];

#[test]
fn compiled_default_profile_matches_reference() {
    let profile: Value = serde_json::from_str(DEFAULT).unwrap();
    let names = all_names();
    for (host, abis) in hosts() {
        let program = read(DEFAULT, &host).unwrap().unwrap();
        for &abi in abis {
            let calls: BTreeMap<u32, &String> =
                names.iter().filter_map(|name| Some((abi.number(name)?, name))).collect();
            let last = Abi::number(abi, "removexattrat").unwrap();
            for number in abi.first()..abi.first() + 600 {
                let name = calls.get(&number).map_or("", |name| name);
                let meaning = reference_verdict(&profile, &host, name);
                for value in VALUES {
                    // Every argument that the default profile compares is 32 bits wide.
                    let reference = meaning(&|_| value & 0xffff_ffff);
                    let newer = number > last && reference != ALLOW;
                    let expected = if newer { errno(libc::ENOSYS) } else { reference };
                    let found = run(&program, abi, number, [value; 6]);
                    assert_eq!(found, expected, "{host:?} {abi:?} {number} {name} {value:#x}");
                }
            }
        }
        let foreign = if host.native == Abi::X86_64 { Abi::Arm } else { Abi::X86 };
        assert_eq!(run(&program, foreign, 4, [0; 6]), KILL);
    }
}

/// Covers past regressions and behavior that Docker users rely on.
#[test]
fn default_profile_handles_well_known_syscalls() {
    let capabilities = crate::security::capability::set(&[], &[]).unwrap();
    let host = Host { native: Abi::X86_64, kernel: (6, 1), capabilities };
    let program = read(DEFAULT, &host).unwrap().unwrap();
    let call = |abi: Abi, name: &str, first| {
        run(&program, abi, abi.number(name).unwrap(), [first, 0, 0, 0, 0, 0])
    };
    let both = [Abi::X86_64, Abi::X86];
    for abi in both {
        for allowed in ["read", "execve", "io_pgetevents", "vmsplice", "ptrace", "socketpair"] {
            assert_eq!(call(abi, allowed, 0), ALLOW, "{allowed}");
        }
        for refused in ["mount", "unshare", "bpf", "mbind", "get_mempolicy", "io_uring_setup"] {
            assert_eq!(call(abi, refused, 0), errno(libc::EPERM), "{refused}");
        }
        assert_eq!(call(abi, "clone3", 0), errno(libc::ENOSYS));
        assert_eq!(call(abi, "file_getattr", 0), errno(libc::ENOSYS));
        assert_eq!(call(abi, "clone", libc::SIGCHLD as u64), ALLOW);
        assert_eq!(call(abi, "clone", libc::CLONE_NEWUSER as u64), errno(libc::EPERM));
        assert_eq!(call(abi, "socket", libc::AF_INET6 as u64), ALLOW);
        assert_eq!(call(abi, "socket", libc::AF_ALG as u64), errno(libc::EPERM));
        assert_eq!(call(abi, "socket", libc::AF_VSOCK as u64), errno(libc::EPERM));
        assert_eq!(call(abi, "socket", 1 << 32 | libc::AF_VSOCK as u64), errno(libc::EPERM));
    }
}

#[test]
fn syscall_numbers_match_kernel_headers() {
    let of = |abi: Abi, name: &str| abi.number(name).unwrap();
    assert_eq!(of(Abi::NATIVE, "openat2"), libc::SYS_openat2 as u32);
    assert_eq!((of(Abi::X86, "getpid"), of(Abi::X86, "chown32")), (20, 212));
    assert_eq!((of(Abi::X32, "execve"), of(Abi::X32, "getpid")), (0x4000_0208, 0x4000_0027));
    assert_eq!((of(Abi::X32, "pwritev2"), of(Abi::X32, "openat")), (0x4000_0223, 0x4000_0101));
    assert_eq!((of(Abi::Aarch64, "newfstatat"), of(Abi::Arm, "set_tls")), (79, 0x000f_0005));
}

#[test]
fn arguments_are_compared_as_the_kernel_reads_them() {
    let host = Host { native: Abi::X86_64, kernel: (6, 1), capabilities: 0 };
    let operators = ["EQ", "NE", "LT", "LE", "GT", "GE", "MASKED_EQ"];
    // The length of `munmap` is pointer-sized, while a socket family has 32 bits.
    for (name, index, wide) in [("munmap", 1, true), ("socket", 0, false)] {
        for (operator, value) in
            operators.iter().flat_map(|operator| VALUES.map(|value| (operator, value)))
        {
            let value_two = value & 0x7e02_0008;
            let args = json!([
                { "index": index, "op": format!("SCMP_CMP_{operator}"),
                  "value": value, "valueTwo": value_two }
            ]);
            let profile = json!({
                "defaultAction": "SCMP_ACT_ERRNO",
                "architectures": ["SCMP_ARCH_X86"],
                "syscalls": [{ "names": [name], "action": "SCMP_ACT_ALLOW", "args": args }],
            });
            let program = read(&profile.to_string(), &host).unwrap().unwrap();
            for (abi, is) in VALUES.iter().flat_map(|is| [(Abi::X86_64, *is), (Abi::X86, *is)]) {
                let wide = wide && abi == Abi::X86_64;
                let read = if wide { is } else { is & 0xffff_ffff };
                if !wide && value == u64::MAX {
                    continue; // -1, which is 0xffff_ffff here
                }
                let expected = reference_verdict(&profile, &host, name)(&|_| read);
                let found = run(&program, abi, abi.number(name).unwrap(), [is; 6]);
                assert_eq!(found, expected, "{abi:?} {name} {is:#x} {operator} {value:#x}");
            }
        }
    }
}

#[test]
fn profile_semantics_match_docker() {
    let host = Host { native: Abi::X86_64, kernel: (6, 1), capabilities: 0 };
    let of = |profile: Value| read(&profile.to_string(), &host).unwrap().unwrap();
    let call = |program: &Program, abi: Abi, name: &str, first| {
        run(program, abi, abi.number(name).unwrap(), [first, 0, 0, 0, 0, 0])
    };
    let equal = |value| json!([{ "index": 0, "op": "SCMP_CMP_EQ", "value": value }]);
    let open = of(json!({
        "defaultAction": "SCMP_ACT_ALLOW", "defaultErrnoRet": null, "flags": [],
        "archMap": [{ "architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"] },
                    { "architecture": "SCMP_ARCH_S390X", "subArchitectures": null }],
        "syscalls": [
            { "name": "mkdir", "action": "SCMP_ACT_ERRNO",
              "args": null, "comment": "", "includes": {} },
            { "names": ["socket"], "action": "SCMP_ACT_ERRNO", "errnoRet": 97, "args": equal(40) },
            { "names": ["chdir"], "action": "SCMP_ACT_ERRNO", "args": equal(1) },
            { "names": ["chdir"], "action": "SCMP_ACT_KILL_PROCESS" },
            { "names": ["sync"], "action": "SCMP_ACT_ERRNO", "includes": { "minKernel": "6.2" } },
            { "names": ["no_such_call"], "action": "SCMP_ACT_ERRNO" },
        ],
    }));
    assert_eq!(open.flags, 0);
    assert_eq!(call(&open, Abi::X86_64, "mkdir", 0), errno(libc::EPERM));
    assert_eq!(call(&open, Abi::X86_64, "socket", 40), errno(97));
    assert_eq!(call(&open, Abi::X86_64, "socket", 2), ALLOW);
    assert_eq!(call(&open, Abi::X86_64, "sync", 0), ALLOW);
    assert_eq!(call(&open, Abi::X86_64, "listns", 0), ALLOW);
    // An unconditional rule overrides conditional rules.
    assert_eq!(call(&open, Abi::X86_64, "chdir", 1), 0x8000_0000);
    // 32-bit binaries can call socket(2) through `socketcall`, where the filter cannot see the
    // family.
    assert_eq!(call(&open, Abi::X86, "socketcall", 1), errno(97));
    assert_eq!(call(&open, Abi::X86, "socketcall", 2), ALLOW);
    // Syscalls from ABIs that the profile does not list are killed.
    let native = of(json!({ "defaultAction": "SCMP_ACT_ALLOW" }));
    assert_eq!(call(&native, Abi::X86, "read", 0), KILL);
    assert_eq!(call(&native, Abi::X32, "read", 0), KILL);
    let either = json!([{ "index": 0, "op": "SCMP_CMP_EQ", "value": 1 },
                        { "index": 0, "op": "SCMP_CMP_EQ", "value": 2 }]);
    let closed = of(json!({
        "defaultAction": "SCMP_ACT_KILL", "architectures": ["SCMP_ARCH_X86"],
        "syscalls": [{ "names": ["kill", "semget"], "action": "SCMP_ACT_ALLOW", "args": either }],
    }));
    for (first, expected) in [(0, KILL), (1, ALLOW), (2, ALLOW), (3, KILL)] {
        assert_eq!(call(&closed, Abi::X86_64, "kill", first), expected);
    }
    assert_eq!(call(&closed, Abi::X86, "ipc", 2), KILL);
    assert_eq!(call(&closed, Abi::X86_64, "openat2", 0), errno(libc::ENOSYS));
    assert!(read("{}", &host).unwrap().is_none());
}

#[test]
fn invalid_profiles_give_specific_errors() {
    let host = Host { native: Abi::X86_64, kernel: (6, 1), capabilities: 0 };
    let rule = |rule: Value| json!({ "defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule] });
    for (profile, fragment) in [
        (json!({ "defaultAction": "SCMP_ACT_MAYBE" }), "SCMP_ACT_MAYBE"),
        (
            json!({ "syscalls": [{ "names": ["read"], "action": "SCMP_ACT_ALLOW" }] }),
            "defaultAction",
        ),
        (json!({ "defaultAction": "SCMP_ACT_NOTIFY" }), "SCMP_ACT_NOTIFY"),
        (json!({ "defaultAction": "SCMP_ACT_ALLOW", "flags": ["FAST"] }), "FAST"),
        (json!({ "defaultAction": "SCMP_ACT_ALLOW", "architectures": ["x86"] }), "x86"),
        (
            json!({ "defaultAction": "SCMP_ACT_ALLOW", "architectures": ["SCMP_ARCH_X86"],
                    "archMap": [{ "architecture": "SCMP_ARCH_X86_64" }] }),
            "archMap",
        ),
        (rule(json!({ "name": "read", "names": ["write"], "action": "SCMP_ACT_LOG" })), "names"),
        (
            rule(json!({ "names": ["read"], "action": "SCMP_ACT_LOG",
                         "args": [{ "index": 6, "op": "SCMP_CMP_EQ", "value": 0 }] })),
            "argument index 6",
        ),
        (
            rule(json!({ "names": ["read"], "action": "SCMP_ACT_LOG",
                         "includes": { "minKernel": "6" } })),
            "\"6\"",
        ),
    ] {
        let error = read(&profile.to_string(), &host).unwrap_err().to_string();
        assert!(error.contains(fragment), "{profile}: {error}");
    }
}

#[test]
fn interface_ioctls_require_admin_capability() {
    const NET_ADMIN: u64 = 1 << 12;
    for (capabilities, result) in [(0, errno(libc::EPERM)), (NET_ADMIN, ALLOW), (ADMIN, ALLOW)] {
        let program = default_program(capabilities).unwrap().unwrap();
        for abi in Abi::NATIVE.family() {
            let call = |name, second| {
                run(&program, *abi, abi.number(name).unwrap(), [3, second, 0, 0, 0, 0])
            };
            for changes in [0x8914, 1 << 32 | 0x8922, 0x89b0] {
                assert_eq!((call("ioctl", changes), call("read", changes)), (result, ALLOW));
            }
            assert_eq!(call("ioctl", 0x8913), ALLOW, "SIOCGIFFLAGS");
        }
    }
}

#[test]
fn file_leases_require_cap_lease() {
    const LEASE: u64 = 1 << 28;
    for (capabilities, result) in [(0, errno(libc::EPERM)), (LEASE, ALLOW)] {
        let program = default_program(capabilities).unwrap().unwrap();
        for abi in Abi::NATIVE.family() {
            for number in ["fcntl", "fcntl64"].into_iter().filter_map(|name| abi.number(name)) {
                let call =
                    |command: i32| run(&program, *abi, number, [3, command as u64, 0, 0, 0, 0]);
                assert_eq!((call(libc::F_SETLEASE), call(libc::F_SETLK)), (result, ALLOW));
                assert_eq!(call(1040), result, "F_SETDELEG");
            }
        }
    }
}

#[test]
fn cap_sys_resource_cannot_resize_filesystem() {
    const SYS_RESOURCE: u64 = 1 << 24;
    const RESIZE_FS: u64 = 0x4008_6610;
    let program = default_program(SYS_RESOURCE).unwrap().unwrap();
    for abi in Abi::NATIVE.family() {
        let result = run(&program, *abi, abi.number("ioctl").unwrap(), [3, RESIZE_FS, 0, 0, 0, 0]);
        assert_eq!(result, errno(libc::EPERM));
    }
}

#[test]
fn denies_fscrypt_ioctls_and_listen_all_nsid() {
    const NET_BROADCAST: u64 = 1 << 11;
    let program = default_program(NET_BROADCAST).unwrap().unwrap();
    for abi in Abi::NATIVE.family() {
        let is_refused = |name, [a, b, c]: [u64; 3]| {
            Some(run(&program, *abi, abi.number(name)?, [a, b, c, 0, 0, 0]) == errno(libc::EPERM))
        };
        assert_eq!(is_refused("ioctl", [3, 0xc040_6618, 0]), Some(true));
        assert_eq!(is_refused("setsockopt", [3, 270, 8]), Some(true));
        assert_eq!(is_refused("setsockopt", [3, 270, 1]), Some(false));
        assert_eq!(is_refused("setsockopt", [3, 1, 8]), Some(false));
        assert_ne!(is_refused("socketcall", [14, 0, 0]), Some(false));
        assert_ne!(is_refused("socketcall", [3, 0, 0]), Some(true));
    }
}

#[test]
fn subvolume_and_cross_namespace_calls_require_sys_admin() {
    const SYS_PTRACE: u64 = 1 << 19;
    const SYS_ADMIN: u64 = 1 << 21;
    const SNAP_CREATE_V2: u64 = 0x5000_9417;
    const FICLONE: u64 = 0x4004_9409;
    for (capabilities, refused, missing) in [
        (SYS_PTRACE, errno(libc::EPERM), errno(libc::ENOSYS)),
        (SYS_PTRACE | SYS_ADMIN, ALLOW, ALLOW),
    ] {
        let program = default_program(capabilities).unwrap().unwrap();
        for abi in Abi::NATIVE.family() {
            let call = |name, request| {
                run(&program, *abi, abi.number(name).unwrap(), [3, request, 0, 0, 0, 0])
            };
            assert_eq!((call("ioctl", SNAP_CREATE_V2), call("ioctl", FICLONE)), (refused, ALLOW));
            for name in ["pidfd_getfd", "listmount", "statmount"] {
                assert_eq!(call(name, 0), missing, "{name}");
            }
        }
    }
}
