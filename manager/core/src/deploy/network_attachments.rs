//! Deduplicates a service's network attachments.

use shoal_proto::v1::NetworkAttachmentSpec;

/// Merges attachments to the same network, combining their aliases. Two keys in a compose file may
/// refer to the same external network.
pub(super) fn merge_duplicates(attached: &mut Vec<NetworkAttachmentSpec>) {
    let mut merged: Vec<NetworkAttachmentSpec> = Vec::with_capacity(attached.len());
    for attachment in attached.drain(..) {
        match merged.iter_mut().find(|other| other.network_id == attachment.network_id) {
            None => merged.push(attachment),
            Some(first) => {
                for alias in attachment.aliases {
                    if !first.aliases.contains(&alias) {
                        first.aliases.push(alias);
                    }
                }
                if first.address.is_empty() && first.address6.is_empty() {
                    (first.address, first.address6) = (attachment.address, attachment.address6);
                }
                first.interface = first.interface.take().or(attachment.interface);
            }
        }
    }
    *attached = merged;
}
