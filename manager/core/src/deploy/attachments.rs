//! The networks that a service's tasks are on, each once.

use shoal_proto::v1::NetworkAttachmentSpec;

/// Makes one place of several on a network, with the names of all: two keys of a file may stand for one that is
/// external.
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
