//! What is refused before the default profile is asked: requests that the kernel grants to the owner of something, where a
//! container's root is the owner of what is not his.

use rustix::thread::CapabilitySet;

use super::abi::Abi;
use super::bpf::{JUMP_EQ, LOAD, RETURN, jump, op};
use super::compile::{OFFSET_ARCH, OFFSET_NR, errno};
use crate::sys::Filter;

/// The lower half of the first argument, which is all that the kernel reads of those here.
const OFFSET_ARGUMENTS: u32 = 16;
/// That of the second.
const OFFSET_REQUEST: u32 = OFFSET_ARGUMENTS + 8;

/// `F_SETLEASE` and `F_SETDELEG`: whoever opens the file waits then, for 45 s each time. Older kernels (6.1) grant that on the files of a
/// container's cgroups, by which it is killed, and on those of the namespaces that it shares with the host.
const LEASES: [u32; 2] = [1024, 1040];

/// What changes network interfaces, of linux/sockios.h. A socket that a server accepts is of its client's network namespace.
/// Where a user namespace owns that, so does everybody outside who has the number of its maker (user_namespaces(7)), and a
/// container's root can take any number. For its own interfaces the kernel gives the same answer.
const INTERFACES: [u32; 20] = [
    0x8914, // SIOCSIFFLAGS
    0x8922, // SIOCSIFMTU
    0x8923, // SIOCSIFNAME
    0x8924, // SIOCSIFHWADDR
    0x8931, // SIOCADDMULTI
    0x8932, // SIOCDELMULTI
    0x8937, // SIOCSIFHWBROADCAST
    0x8940, // SIOCGIFBR, which makes bridges too
    0x8941, // SIOCSIFBR
    0x8943, // SIOCSIFTXQLEN
    0x894c, // SIOCGSKNS
    0x8982, // SIOCGIFVLAN, which makes VLANs too
    0x8983, // SIOCSIFVLAN
    0x8990, // SIOCBONDENSLAVE
    0x8991, // SIOCBONDRELEASE
    0x89a0, // SIOCBRADDBR
    0x89a1, // SIOCBRDELBR
    0x89a2, // SIOCBRADDIF
    0x89a3, // SIOCBRDELIF
    0x89b0, // SIOCSHWTSTAMP
];

/// What makes, changes and deletes subvolumes, of linux/btrfs.h. A snapshot shows what mounts cover, one that is read-only outlasts
/// its volume, and by a number any of the host's is deleted, through any file on that disk.
const SUBVOLUMES: [u32; 9] = [
    0x5000_9401, // BTRFS_IOC_SNAP_CREATE
    0x5000_940e, // BTRFS_IOC_SUBVOL_CREATE
    0x5000_940f, // BTRFS_IOC_SNAP_DESTROY
    0x5000_9417, // BTRFS_IOC_SNAP_CREATE_V2
    0x5000_9418, // BTRFS_IOC_SUBVOL_CREATE_V2
    0x4008_941a, // BTRFS_IOC_SUBVOL_SETFLAGS
    0xc0c8_9425, // BTRFS_IOC_SET_RECEIVED_SUBVOL
    0xc0c0_9425, // the same of 32-bit programs
    0x5000_943f, // BTRFS_IOC_SNAP_DESTROY_V2
];

/// What lets ext4 grow, of linux/ext4.h: with `SYS_RESOURCE` that is the host's, through any file on it, `/etc/hosts` for one.
const GROWTH: [u32; 5] = [
    0x4008_6607, // EXT4_IOC_GROUP_EXTEND
    0x4004_6607, // the same of 32-bit programs
    0x4028_6608, // EXT4_IOC_GROUP_ADD
    0x4024_6608, // the same of 32-bit programs
    0x4008_6610, // EXT4_IOC_RESIZE_FS
];

/// What locks and unlocks encrypted folders, of linux/fscrypt.h. A key is of the user who has added it, the host's root, and is
/// removed through any file on that disk.
const DISK_KEYS: [u32; 3] = [
    0x800c_6613, // FS_IOC_SET_ENCRYPTION_POLICY
    0xc050_6617, // FS_IOC_ADD_ENCRYPTION_KEY
    0xc040_6618, // FS_IOC_REMOVE_ENCRYPTION_KEY
];

/// The level and name of `NETLINK_LISTEN_ALL_NSID`, which is all that `NET_BROADCAST` allows: to hear of the sockets and routes of
/// each namespace that an interface leads to, the host's for one.
const EAVESDROPPING: [u32; 2] = [270, 8];
/// Its first argument for `socketcall`, whose others no filter sees.
const SYS_SETSOCKOPT: u32 = 14;

/// Calls that reach beyond the container's namespaces, and are as missing without `SYS_ADMIN`; they are young, and programs do
/// without. The first takes descriptors of whoever listens at a socket (`SO_PEERPIDFD`); the others take a mount namespace's number.
const UNBOUNDED: [&str; 3] = ["pidfd_getfd", "listmount", "statmount"];

/// Instructions that refuse, or go on with what follows them, for a container with those capabilities.
pub(super) fn guard(abis: &[Abi], capabilities: CapabilitySet) -> Vec<Filter> {
    // With `SYS_ADMIN` it can make namespaces of its own.
    let administers = CapabilitySet::NET_ADMIN | CapabilitySet::SYS_ADMIN;
    let rules: [(&str, &[u32], CapabilitySet); 6] = [
        ("ioctl", &SUBVOLUMES, CapabilitySet::SYS_ADMIN),
        ("ioctl", &GROWTH, CapabilitySet::SYS_ADMIN),
        ("ioctl", &DISK_KEYS, CapabilitySet::SYS_ADMIN),
        ("ioctl", &INTERFACES, administers),
        ("fcntl", &LEASES, CapabilitySet::LEASE),
        ("fcntl64", &LEASES, CapabilitySet::LEASE),
    ];
    let rules = rules.into_iter().filter(|(.., unless)| !capabilities.intersects(*unless));
    let of_all = rules.flat_map(|(name, requests, _)| {
        abis.iter().filter_map(move |abi| Some(refuse(*abi, abi.number(name)?, requests)))
    });
    let missing = UNBOUNDED.iter().filter(|_| !capabilities.contains(CapabilitySet::SYS_ADMIN));
    let missing = missing.flat_map(|name| {
        abis.iter().filter_map(move |abi| Some(withhold(*abi, abi.number(name)?)))
    });
    let may_listen = capabilities.contains(CapabilitySet::NET_BROADCAST)
        && !capabilities.intersects(administers);
    let options = [("setsockopt", 1, &EAVESDROPPING[..]), ("socketcall", 0, &[SYS_SETSOCKOPT])];
    let options = options.into_iter().filter(|_| may_listen).flat_map(|(name, first, values)| {
        abis.iter().filter_map(move |abi| Some(refuse_with(*abi, abi.number(name)?, first, values)))
    });
    of_all.chain(missing).chain(options).flatten().collect()
}

/// A call whose arguments, from that one on, are all these values.
fn refuse_with(abi: Abi, call: u32, first: u32, values: &[u32]) -> Vec<Filter> {
    let arguments =
        (first..).map(|number| OFFSET_ARGUMENTS + 8 * number).zip(values.iter().copied());
    let tests: Vec<_> =
        [(OFFSET_ARCH, abi.audit()), (OFFSET_NR, call)].into_iter().chain(arguments).collect();
    let mut code = Vec::new();
    for ((offset, value), after) in tests.iter().zip((0..tests.len() as u8).rev()) {
        code.extend([op(LOAD, *offset), jump(JUMP_EQ, *value, 0, 2 * after + 1)]);
    }
    code.push(op(RETURN, errno(libc::EPERM as u16)));
    code
}

fn withhold(abi: Abi, call: u32) -> Vec<Filter> {
    vec![
        op(LOAD, OFFSET_ARCH),
        jump(JUMP_EQ, abi.audit(), 0, 3),
        op(LOAD, OFFSET_NR),
        jump(JUMP_EQ, call, 0, 1),
        op(RETURN, errno(libc::ENOSYS as u16)),
    ]
}

/// A call whose second argument is one of the requests.
fn refuse(abi: Abi, call: u32, requests: &[u32]) -> Vec<Filter> {
    let count = requests.len() as u8;
    let mut code = vec![op(LOAD, OFFSET_ARCH), jump(JUMP_EQ, abi.audit(), 0, count + 4)];
    code.extend([op(LOAD, OFFSET_NR), jump(JUMP_EQ, call, 0, count + 2), op(LOAD, OFFSET_REQUEST)]);
    for (request, after) in requests.iter().zip((0..count).rev()) {
        code.push(jump(JUMP_EQ, *request, after, u8::from(after == 0)));
    }
    code.push(op(RETURN, errno(libc::EPERM as u16)));
    code
}
