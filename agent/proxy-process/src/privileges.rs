//! Drops the proxy's privileges. The proxy parses untrusted input from containers and external
//! clients, so a compromised proxy must not be able to modify the host or execute programs.

use std::hash::{BuildHasher, RandomState};
use std::io;

use rustix::process::{Gid, Uid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_keep_capabilities, set_no_new_privs,
    set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

/// GID and fallback UID of the DNS proxy. Neither Debian (policy 9.2.2) nor systemd (UIDS-GIDS)
/// allocates it, and it exists even if only 65536 IDs are mapped.
pub const DNS_PROXY_ID: u32 = 65_530;
/// GID and fallback UID of the HTTP ingress proxy. The firewall identifies its sockets by this GID.
pub const INGRESS_PROXY_ID: u32 = 65_531;
/// GID and fallback UID of the process that holds floating addresses.
pub const ADDRESS_KEEPER_ID: u32 = 65_529;
/// Start of a UID range that is never allocated (systemd's UIDS-GIDS).
const UNUSED_UID_BASE: u32 = 0x7000_0000;
const RANDOM_BITS: u32 = 27;

/// Returns a random unallocated UID, so that no container shares it by accident. A container that
/// discovers and assumes it can exhaust per-user limits such as pipe pages and in-flight
/// descriptors.
#[must_use]
pub fn random_uid() -> Uid {
    let random = RandomState::new().hash_one(0) as u32;
    Uid::from_raw(UNUSED_UID_BASE | (random >> (u32::BITS - RANDOM_BITS)))
}

/// Switches to an unprivileged user. Must be called while the process has a
/// single thread. Changing the UID clears all capabilities (capabilities(7)) and blocks ptrace by
/// the same user (`PR_SET_DUMPABLE` in prctl(2)).
pub(super) fn drop_privileges(id: u32) -> io::Result<()> {
    let group = Gid::from_raw(id);
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    let become_user = |user: Uid| set_thread_res_uid(user, user, user);
    // If the host is itself a container, only low UIDs may be mapped.
    become_user(random_uid()).or_else(|_| become_user(Uid::from_raw(id)))?;
    Ok(set_no_new_privs(true)?)
}

/// Like [`drop_privileges`], but keeps the capabilities to add addresses and to send ARP frames.
pub(super) fn keep_network_privileges(id: u32) -> io::Result<()> {
    set_keep_capabilities(true)?;
    drop_privileges(id)?;
    let kept = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW;
    let sets =
        CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    Ok(set_capabilities(None, sets)?)
}

/// Runs `open` so that firewall rules attribute the sockets that it creates to the group `id`.
/// A proxy could otherwise evade them by reusing a listening socket for an outbound connection.
pub fn with_group<T>(id: u32, open: impl FnOnce() -> T) -> T {
    // setfsgid(2) affects only the calling thread.
    let own = nix::unistd::setfsgid(id.into());
    let opened = open();
    nix::unistd::setfsgid(own);
    opened
}
