//! What the process may do. It reads what containers and strangers send: should one of them take it over, there is
//! nothing of the host's that it could change, and no program that could.

use std::hash::{BuildHasher, RandomState};
use std::io;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// A group that nobody else is: neither Debian (policy, 9.2.2) nor systemd (UIDS-GIDS) gives it out, and it is there
/// also where only the lowest 65536 are.
const OWN: u32 = 65_530;
/// Nobody gives out numbers that begin so, whatever the last bits are (systemd: UIDS-GIDS).
const UNUSED: u32 = 0x7000_0000;
const LAST_BITS: u32 = 27;

/// The system calls that it makes, as a profile of Docker's. It starts no programs, makes no namespaces, and has
/// sockets of IP alone, beside those for its agent and for the kernel's list of devices. What it lacks it is told
/// the kernel has not, which libraries know how to go on without.
const CALLS: &str = include_str!("seccomp.json");

/// Another one each time, which no container has by chance. One may find it out and take it, and so use up what the kernel
/// counts for it: pages of pipes, descriptors on their way through sockets.
pub(super) fn unknown_user() -> Uid {
    let random = RandomState::new().hash_one(0) as u32;
    Uid::from_raw(UNUSED | (random >> (u32::BITS - LAST_BITS)))
}

/// For the only thread that there is; those that come later are like it. The capabilities go with the user
/// (capabilities(7)), and nobody else of that user may look into the process (`PR_SET_DUMPABLE` of prctl(2)).
pub(super) fn leave(confine: impl FnOnce(&str) -> io::Result<()>) -> io::Result<()> {
    let group = Gid::from_raw(OWN);
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    let become_user = |user: Uid| set_thread_res_uid(user, user, user);
    // A host that is a container itself may have only the lowest.
    become_user(unknown_user()).or_else(|_| become_user(Uid::from_raw(OWN)))?;
    set_no_new_privs(true)?;
    confine(CALLS)
}
