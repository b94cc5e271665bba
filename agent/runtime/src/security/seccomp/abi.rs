//! System call ABIs and their numbering. A 64-bit host also runs 32-bit binaries, which could
//! bypass a filter that covers only the native ABI.

use std::str::FromStr as _;

use super::ProfileError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Abi {
    X86_64,
    /// 32-bit x86.
    X86,
    /// x86-64 with 32-bit pointers. System call numbers have [`Abi::X32_BIT`] set.
    X32,
    Aarch64,
    Arm,
}

/// System calls that the `syscalls` crate lacks or names differently.
const COMMON_EXTRA: [(&str, u32); 2] = [("listns", 470), ("rseq_slice_yield", 471)];
const AARCH64_EXTRA: [(&str, u32); 1] = [("newfstatat", 79)];
const ARM_EXTRA: [(&str, u32); 6] = [
    ("breakpoint", ARM_PRIVATE + 1),
    ("cacheflush", ARM_PRIVATE + 2),
    ("usr26", ARM_PRIVATE + 3),
    ("usr32", ARM_PRIVATE + 4),
    ("set_tls", ARM_PRIVATE + 5),
    ("get_tls", ARM_PRIVATE + 6),
];
const ARM_PRIVATE: u32 = 0x000f_0000;
/// First x32-specific system call number (arch/x86/entry/syscalls/syscall_64.tbl). Lower numbers
/// are shared with x86-64.
const X32_FIRST: u32 = 512;
const X32_SPECIFIC: [&str; 36] = [
    "rt_sigaction",
    "rt_sigreturn",
    "ioctl",
    "readv",
    "writev",
    "recvfrom",
    "sendmsg",
    "recvmsg",
    "execve",
    "ptrace",
    "rt_sigpending",
    "rt_sigtimedwait",
    "rt_sigqueueinfo",
    "sigaltstack",
    "timer_create",
    "mq_notify",
    "kexec_load",
    "waitid",
    "set_robust_list",
    "get_robust_list",
    "vmsplice",
    "move_pages",
    "preadv",
    "pwritev",
    "rt_tgsigqueueinfo",
    "recvmmsg",
    "sendmmsg",
    "process_vm_readv",
    "process_vm_writev",
    "setsockopt",
    "getsockopt",
    "io_setup",
    "io_submit",
    "execveat",
    "preadv2",
    "pwritev2",
];

/// OCI architecture names that are valid but do not apply to supported hosts (runtime-spec,
/// `architectures`).
const FOREIGN: [&str; 15] = [
    "MIPS",
    "MIPS64",
    "MIPS64N32",
    "MIPSEL",
    "MIPSEL64",
    "MIPSEL64N32",
    "PPC",
    "PPC64",
    "PPC64LE",
    "S390",
    "S390X",
    "PARISC",
    "PARISC64",
    "RISCV64",
    "LOONGARCH64",
];

/// An operation of a multiplexed x86 system call, selected by the first argument (socketcall(2),
/// ipc(2)).
pub(super) struct Multiplexed {
    pub(super) number: u32,
    pub(super) operation: u64,
}

/// The x86 system call number of socketcall(2), and the numbers of its operations.
const SOCKETCALL: (u32, &[(&str, u64)]) = (
    102,
    &[
        ("socket", 1),
        ("bind", 2),
        ("connect", 3),
        ("listen", 4),
        ("accept", 5),
        ("getsockname", 6),
        ("getpeername", 7),
        ("socketpair", 8),
        ("send", 9),
        ("recv", 10),
        ("sendto", 11),
        ("recvfrom", 12),
        ("shutdown", 13),
        ("setsockopt", 14),
        ("getsockopt", 15),
        ("sendmsg", 16),
        ("recvmsg", 17),
        ("accept4", 18),
        ("recvmmsg", 19),
        ("sendmmsg", 20),
    ],
);
/// The x86 system call number of ipc(2), and the numbers of its operations.
const IPC: (u32, &[(&str, u64)]) = (
    117,
    &[
        ("semop", 1),
        ("semget", 2),
        ("semctl", 3),
        ("semtimedop", 4),
        ("msgsnd", 11),
        ("msgrcv", 12),
        ("msgget", 13),
        ("msgctl", 14),
        ("shmat", 21),
        ("shmdt", 22),
        ("shmget", 23),
        ("shmctl", 24),
    ],
);

impl Abi {
    /// Returns all ABIs in the same architecture family.
    pub(super) fn family(self) -> &'static [Self] {
        match self {
            Self::X86_64 | Self::X86 | Self::X32 => &[Self::X86_64, Self::X86, Self::X32],
            Self::Aarch64 | Self::Arm => &[Self::Aarch64, Self::Arm],
        }
    }

    pub(super) const NATIVE: Self =
        if cfg!(target_arch = "x86_64") { Self::X86_64 } else { Self::Aarch64 };

    pub(super) const X32_BIT: u32 = 0x4000_0000;

    /// Parses an OCI architecture name. Returns `None` for a valid but unsupported architecture.
    pub(super) fn by_name(name: &str) -> Result<Option<Self>, ProfileError> {
        match name.strip_prefix("SCMP_ARCH_").unwrap_or_default() {
            "X86_64" => Ok(Some(Self::X86_64)),
            "X86" => Ok(Some(Self::X86)),
            "X32" => Ok(Some(Self::X32)),
            "AARCH64" => Ok(Some(Self::Aarch64)),
            "ARM" => Ok(Some(Self::Arm)),
            other if FOREIGN.contains(&other) => Ok(None),
            _ => Err(ProfileError::Architecture(name.to_owned())),
        }
    }

    /// Returns the architecture name used in profile conditions.
    pub(super) fn short_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::X86 => "x86",
            Self::X32 => "x32",
            Self::Aarch64 => "arm64",
            Self::Arm => "arm",
        }
    }

    pub(super) fn runs_on(self, native: Self) -> bool {
        match self {
            Self::X86_64 | Self::X86 | Self::X32 => native == Self::X86_64,
            Self::Aarch64 | Self::Arm => native == Self::Aarch64,
        }
    }

    /// Returns the `seccomp_data.arch` value of this ABI (linux/audit.h).
    pub(super) fn audit(self) -> u32 {
        match self {
            Self::X86_64 | Self::X32 => 0xc000_003e,
            Self::X86 => 0x4000_0003,
            Self::Aarch64 => 0xc000_00b7,
            Self::Arm => 0x4000_0028,
        }
    }

    /// Returns whether system call arguments are 64 bits wide.
    pub(super) fn is_wide(self) -> bool {
        matches!(self, Self::X86_64 | Self::Aarch64)
    }

    /// Returns the lowest system call number of this ABI.
    pub(super) fn first(self) -> u32 {
        if self == Self::X32 { Self::X32_BIT } else { 0 }
    }

    /// Returns whether `number` is in the sequentially assigned range, rather than the ABI-specific
    /// range above it.
    pub(super) fn is_sequential(self, number: u32) -> bool {
        match self {
            Self::X32 => number < Self::X32_BIT + X32_FIRST,
            Self::Arm => number < ARM_PRIVATE,
            Self::X86_64 | Self::X86 | Self::Aarch64 => true,
        }
    }

    /// Returns the number of a system call, or `None` if this ABI does not have it.
    pub(super) fn number(self, name: &str) -> Option<u32> {
        let lookup = |list: &[(&str, u32)]| {
            list.iter().find(|(known, _)| *known == name).map(|&(_, number)| number)
        };
        let table = match self {
            Self::X86_64 => syscalls::x86_64::Sysno::from_str(name).map(|call| call.id()),
            Self::X86 => syscalls::x86::Sysno::from_str(name).map(|call| call.id()),
            Self::Aarch64 => syscalls::aarch64::Sysno::from_str(name).map(|call| call.id()),
            Self::Arm => syscalls::arm::Sysno::from_str(name).map(|call| call.id()),
            Self::X32 => {
                let position = X32_SPECIFIC.iter().position(|specific| *specific == name);
                let number = match position {
                    Some(position) => X32_FIRST + position as u32,
                    None => Self::X86_64.number(name)?,
                };
                return Some(Self::X32_BIT | number);
            }
        };
        let abi_extra = match self {
            Self::Aarch64 => lookup(&AARCH64_EXTRA),
            Self::Arm => lookup(&ARM_EXTRA),
            Self::X86_64 | Self::X86 | Self::X32 => None,
        };
        abi_extra.or(table.ok().map(i32::cast_unsigned)).or_else(|| lookup(&COMMON_EXTRA))
    }

    /// Returns the socketcall(2) or ipc(2) operation equivalent to system call `name`, if any.
    pub(super) fn multiplexed(self, name: &str) -> Option<Multiplexed> {
        let mut multiplexers = [SOCKETCALL, IPC].into_iter().filter(|_| self == Self::X86);
        multiplexers.find_map(|(number, operations)| {
            let (_, operation) = operations.iter().find(|(known, _)| *known == name)?;
            Some(Multiplexed { number, operation: *operation })
        })
    }
}
