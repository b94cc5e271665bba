//! Asks the kernel which kinds of interface it supports.

use nix::libc::EOPNOTSUPP;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};

use crate::kernel::link;

/// Returns those of `kinds`, such as "vxlan", for which the kernel has no driver. The kernel loads
/// modules as needed. No interface is created.
pub async fn missing_drivers(kinds: &[&'static str]) -> Vec<&'static str> {
    let mut missing = Vec::new();
    let Ok(handle) = link::connect() else { return missing };
    for &kind in kinds {
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Other(kind.to_owned()))]),
            // A driver that exists rejects this address, or the lack of a parent interface.
            LinkAttribute::Address(vec![0; 6]),
        ];
        let added = handle.link().add(message).execute().await;
        if added.is_err_and(|error| link::errno(&error) == Some(EOPNOTSUPP)) {
            missing.push(kind);
        }
    }
    missing
}
