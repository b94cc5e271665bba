//! Moves a cluster of release 0.3 or earlier towards the defaults of a new cluster, without stopping
//! what works.

use shoal_proto::v1::{ClusterState, EncryptionMode};

/// The first protocol version with these defaults.
const SINCE: u32 = 12;

/// Converts `state`, whose version is about to become `protocol`.
pub(super) fn convert(state: &mut ClusterState, protocol: u32) {
    if state.protocol >= SINCE || protocol < SINCE {
        return;
    }

    state.pending_metadata_block = !state.spec.is_some_and(|spec| spec.block_cloud_metadata);
    // A scheduled "ctl cluster backup" must neither fail nor use a key that nobody has.
    state.plaintext_backups = true;

    // Only an admin's request stores the mode "off" without failures.
    let is_unchosen = state.encryption.as_ref().is_none_or(|setting| {
        setting.mode() == EncryptionMode::Off && !setting.failures.is_empty()
    });
    if is_unchosen {
        let setting = state.encryption.get_or_insert_default();
        setting.automatic = true;
        setting.failures.clear();
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::ClusterSpec;

    use super::*;
    use crate::rules::encryption::new_setting;

    #[test]
    fn keeps_what_an_admin_has_chosen() {
        for (mode, is_blocked) in
            [(None, false), (Some(EncryptionMode::Off), true), (Some(EncryptionMode::On), false)]
        {
            let old = ClusterState {
                protocol: SINCE - 1,
                encryption: mode.map(|mode| new_setting(mode, 1)),
                spec: Some(ClusterSpec { block_cloud_metadata: is_blocked, ..Default::default() }),
                ..ClusterState::default()
            };
            let mut new = old.clone();
            convert(&mut new, SINCE - 1);
            assert_eq!(new, old, "an older manager would drop the new fields");

            convert(&mut new, SINCE);
            let setting = new.encryption.unwrap();
            assert_eq!(setting.automatic, mode.is_none());
            assert_eq!(setting.mode(), mode.unwrap_or(EncryptionMode::Off));
            assert_eq!(new.pending_metadata_block, !is_blocked);
        }
    }
}
