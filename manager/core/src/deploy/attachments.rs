//! Deduplicates a service's network attachments.

use shoal_proto::v1::NetworkAttachmentSpec;

/// Merges attachments to the same network, combining their aliases. Two keys in a compose file may
/// refer to the same external network.
pub(super) fn unite(attached: &mut Vec<NetworkAttachmentSpec>) {
    let mut united: Vec<NetworkAttachmentSpec> = Vec::with_capacity(attached.len());
    for one in attached.drain(..) {
        match united.iter_mut().find(|other| other.network_id == one.network_id) {
            None => united.push(one),
            Some(first) => {
                for alias in one.aliases {
                    if !first.aliases.contains(&alias) {
                        first.aliases.push(alias);
                    }
                }
                if first.address.is_empty() && first.address6.is_empty() {
                    (first.address, first.address6) = (one.address, one.address6);
                }
                first.interface = first.interface.take().or(one.interface);
            }
        }
    }
    *attached = united;
}
