//! Seccomp rules evaluated before the default profile. They deny operations that the kernel
//! authorizes by ownership alone, where a container's root would pass as the owner of host
//! resources.

use rustix::thread::CapabilitySet;

use super::abi::Abi;
use super::bpf::{JUMP_EQ, LOAD, RETURN, jump, op};
use super::compile::{OFFSET_ARCH, OFFSET_NR, errno};
use crate::sys::SockFilter;

/// Offset in `seccomp_data` of the low 32 bits of the first argument. The kernel reads only that
/// half for these calls.
const OFFSET_ARGUMENTS: u32 = 16;
/// Offset of the low 32 bits of the second argument.
const OFFSET_REQUEST: u32 = OFFSET_ARGUMENTS + 8;

/// `F_SETLEASE` and `F_SETDELEG`, which block each `open` of the file for 45 s. Older kernels (6.1)
/// allow leases on the cgroup files used to kill the container, and on namespace files shared with
/// the host.
const LEASES: [u32; 2] = [1024, 1040];

/// Ioctls that modify network interfaces (linux/sockios.h).
///
/// An accepted socket belongs to the client's network namespace. If a user namespace owns that, any
/// outside process with its creator's UID controls it (user_namespaces(7)), and a container's root
/// can assume any UID. For the container's own interfaces the kernel would return `EPERM` anyway.
const INTERFACES: [u32; 20] = [
    0x8914, // SIOCSIFFLAGS
    0x8922, // SIOCSIFMTU
    0x8923, // SIOCSIFNAME
    0x8924, // SIOCSIFHWADDR
    0x8931, // SIOCADDMULTI
    0x8932, // SIOCDELMULTI
    0x8937, // SIOCSIFHWBROADCAST
    0x8940, // SIOCGIFBR, which can also create bridges
    0x8941, // SIOCSIFBR
    0x8943, // SIOCSIFTXQLEN
    0x894c, // SIOCGSKNS
    0x8982, // SIOCGIFVLAN, which can also create VLANs
    0x8983, // SIOCSIFVLAN
    0x8990, // SIOCBONDENSLAVE
    0x8991, // SIOCBONDRELEASE
    0x89a0, // SIOCBRADDBR
    0x89a1, // SIOCBRDELBR
    0x89a2, // SIOCBRADDIF
    0x89a3, // SIOCBRDELIF
    0x89b0, // SIOCSHWTSTAMP
];

/// Ioctls that create, modify or delete Btrfs subvolumes (linux/btrfs.h). A snapshot exposes files
/// hidden by mounts, and a read-only snapshot outlives its volume. Any host subvolume can be
/// deleted by ID through any file on the filesystem.
const SUBVOLUMES: [u32; 9] = [
    0x5000_9401, // BTRFS_IOC_SNAP_CREATE
    0x5000_940e, // BTRFS_IOC_SUBVOL_CREATE
    0x5000_940f, // BTRFS_IOC_SNAP_DESTROY
    0x5000_9417, // BTRFS_IOC_SNAP_CREATE_V2
    0x5000_9418, // BTRFS_IOC_SUBVOL_CREATE_V2
    0x4008_941a, // BTRFS_IOC_SUBVOL_SETFLAGS
    0xc0c8_9425, // BTRFS_IOC_SET_RECEIVED_SUBVOL
    0xc0c0_9425, // BTRFS_IOC_SET_RECEIVED_SUBVOL, 32-bit
    0x5000_943f, // BTRFS_IOC_SNAP_DESTROY_V2
];

/// Ioctls that grow an ext4 filesystem (linux/ext4.h). With `SYS_RESOURCE`, they resize the host's
/// filesystem through any file on it, such as `/etc/hosts`.
const EXT4_RESIZE: [u32; 5] = [
    0x4008_6607, // EXT4_IOC_GROUP_EXTEND
    0x4004_6607, // EXT4_IOC_GROUP_EXTEND, 32-bit
    0x4028_6608, // EXT4_IOC_GROUP_ADD
    0x4024_6608, // EXT4_IOC_GROUP_ADD, 32-bit
    0x4008_6610, // EXT4_IOC_RESIZE_FS
];

/// Ioctls that manage directory encryption (linux/fscrypt.h). A key belongs to the UID that added
/// it, so a container's root could remove the host root's keys through any file on the filesystem.
const FSCRYPT: [u32; 3] = [
    0x800c_6613, // FS_IOC_SET_ENCRYPTION_POLICY
    0xc050_6617, // FS_IOC_ADD_ENCRYPTION_KEY
    0xc040_6618, // FS_IOC_REMOVE_ENCRYPTION_KEY
];

/// Level and name of the `NETLINK_LISTEN_ALL_NSID` socket option, the only thing that
/// `NET_BROADCAST` grants. It reveals socket and route events of peer network namespaces, including
/// the host's.
const LISTEN_ALL_NSID: [u32; 2] = [270, 8];
/// The `socketcall` number of `setsockopt`. A filter cannot inspect its other arguments.
const SYS_SETSOCKOPT: u32 = 14;

/// System calls that reach outside the container's namespaces and return `ENOSYS` without
/// `SYS_ADMIN`. They are recent, so applications have fallbacks.
///
/// `pidfd_getfd` can steal descriptors from a socket peer (`SO_PEERPIDFD`). The others accept a
/// mount namespace ID.
const CROSS_NAMESPACE_CALLS: [&str; 3] = ["pidfd_getfd", "listmount", "statmount"];

/// Builds the BPF prefix for a container with `capabilities`. It either denies a call or falls
/// through to the next instruction.
pub(super) fn build(abis: &[Abi], capabilities: CapabilitySet) -> Vec<SockFilter> {
    // With `SYS_ADMIN`, the container can create its own network namespaces.
    let admin_caps = CapabilitySet::NET_ADMIN | CapabilitySet::SYS_ADMIN;
    // Each rule has a system call, its denied requests, and the capabilities that lift the rule.
    let rules: [(&str, &[u32], CapabilitySet); 6] = [
        ("ioctl", &SUBVOLUMES, CapabilitySet::SYS_ADMIN),
        ("ioctl", &EXT4_RESIZE, CapabilitySet::SYS_ADMIN),
        ("ioctl", &FSCRYPT, CapabilitySet::SYS_ADMIN),
        ("ioctl", &INTERFACES, admin_caps),
        ("fcntl", &LEASES, CapabilitySet::LEASE),
        ("fcntl64", &LEASES, CapabilitySet::LEASE),
    ];

    let mut code = Vec::new();
    for (name, requests, lifted_by) in rules {
        if !capabilities.intersects(lifted_by) {
            for (abi, call) in call_numbers(abis, name) {
                code.extend(deny_requests(abi, call, requests));
            }
        }
    }

    if !capabilities.contains(CapabilitySet::SYS_ADMIN) {
        for name in CROSS_NAMESPACE_CALLS {
            for (abi, call) in call_numbers(abis, name) {
                code.extend(return_enosys(abi, call));
            }
        }
    }

    if capabilities.contains(CapabilitySet::NET_BROADCAST) && !capabilities.intersects(admin_caps) {
        for (abi, call) in call_numbers(abis, "setsockopt") {
            code.extend(deny_arguments(abi, call, 1, &LISTEN_ALL_NSID));
        }
        for (abi, call) in call_numbers(abis, "socketcall") {
            code.extend(deny_arguments(abi, call, 0, &[SYS_SETSOCKOPT]));
        }
    }
    code
}

/// Returns the number of the system call `name` in each ABI that has it.
fn call_numbers(abis: &[Abi], name: &'static str) -> Vec<(Abi, u32)> {
    abis.iter().filter_map(|abi| Some((*abi, abi.number(name)?))).collect()
}

/// Returns instructions that fail `call` with `EPERM` if its arguments from index `first` equal
/// `values`.
fn deny_arguments(abi: Abi, call: u32, first: u32, values: &[u32]) -> Vec<SockFilter> {
    let arguments =
        (first..).map(|number| OFFSET_ARGUMENTS + 8 * number).zip(values.iter().copied());
    let tests: Vec<_> =
        [(OFFSET_ARCH, abi.audit()), (OFFSET_NR, call)].into_iter().chain(arguments).collect();
    let mut code = Vec::new();
    for ((offset, value), after) in tests.iter().zip((0..tests.len() as u8).rev()) {
        // A mismatch skips the later tests, of two instructions each, and the return.
        code.extend([op(LOAD, *offset), jump(JUMP_EQ, *value, 0, 2 * after + 1)]);
    }
    code.push(op(RETURN, errno(libc::EPERM as u16)));
    code
}

fn return_enosys(abi: Abi, call: u32) -> Vec<SockFilter> {
    vec![
        op(LOAD, OFFSET_ARCH),
        jump(JUMP_EQ, abi.audit(), 0, 3),
        op(LOAD, OFFSET_NR),
        jump(JUMP_EQ, call, 0, 1),
        op(RETURN, errno(libc::ENOSYS as u16)),
    ]
}

/// Returns instructions that fail `call` with `EPERM` if its second argument is in `requests`.
fn deny_requests(abi: Abi, call: u32, requests: &[u32]) -> Vec<SockFilter> {
    let count = requests.len() as u8;
    let mut code = vec![op(LOAD, OFFSET_ARCH), jump(JUMP_EQ, abi.audit(), 0, count + 4)];
    code.extend([op(LOAD, OFFSET_NR), jump(JUMP_EQ, call, 0, count + 2), op(LOAD, OFFSET_REQUEST)]);
    for (request, after) in requests.iter().zip((0..count).rev()) {
        // A match jumps to the return. A mismatch falls through, or skips the return if it is last.
        code.push(jump(JUMP_EQ, *request, after, u8::from(after == 0)));
    }
    code.push(op(RETURN, errno(libc::EPERM as u16)));
    code
}
