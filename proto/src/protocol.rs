//! The protocol version, which covers everything that two releases share: messages between nodes,
//! the Raft log, backups and the data directory. See docs/internals/changing-formats.md.

use siphasher::sip::SipHasher13;

/// Protocol version of this build. A release that changes any format increments it by one.
pub const PROTOCOL_VERSION: u32 = 12;
/// Oldest protocol version whose data directories and backups this build reads. Lower numbers
/// belong to development builds before the first release.
pub const OLDEST_DATA_VERSION: u32 = 9;
/// Oldest protocol version of a node that can share a cluster with this build.
pub const OLDEST_NODE_PROTOCOL: u32 = PROTOCOL_VERSION - 1;

/// Hashes `bytes` for a name that outlives the process. Unlike the standard library's hashers, the
/// result is the same for every release, compiler and architecture. It is not collision-resistant.
#[must_use]
pub fn stable_hash(bytes: impl AsRef<[u8]>) -> u64 {
    SipHasher13::new().hash(&[bytes.as_ref(), &[0xff]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_hash_never_changes() {
        assert_eq!(stable_hash("shoal"), 0x01c0_4124_a785_8d26);
    }
}
