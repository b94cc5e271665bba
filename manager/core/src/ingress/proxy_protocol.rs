//! The rules for changing the ingress's PROXY protocol setting.

use shoal_proto::v1::IngressSettings;

use super::{IngressError, settings};
use crate::store::Store;

/// Returns the settings to store for an update. An unset value keeps the current value. "Off" is
/// stored as unset.
pub(super) fn merge(store: &Store, new: IngressSettings) -> Result<IngressSettings, IngressError> {
    let was_on = settings(store).proxy_protocol();
    let is_on = new.proxy_protocol.unwrap_or(was_on);
    if is_on && !was_on && new.trusted_proxies.is_empty() {
        return Err(IngressError::NoTrustedProxy);
    }
    Ok(IngressSettings { proxy_protocol: is_on.then_some(true), ..new })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ClusterState, IngressState};

    use super::*;
    use crate::store::{self, Meta};
    use crate::testing::Cluster;

    #[test]
    fn survives_older_clients() {
        let with = |proxy_protocol| IngressSettings {
            proxy_protocol,
            trusted_proxies: vec!["192.0.2.1".to_owned()],
            ..IngressSettings::default()
        };
        for (old, new, expected) in [
            (None, Some(false), None),
            (None, Some(true), Some(true)),
            (Some(true), None, Some(true)),
            (Some(true), Some(false), None),
        ] {
            let ingress = Some(IngressState { settings: Some(with(old)), ..Default::default() });
            let state = ClusterState { ingress, ..ClusterState::default() };
            let mut cluster = Cluster::default();
            cluster.put(store::Cluster { meta: Meta::default(), state });
            assert_eq!(merge(&cluster.store, with(new)), Ok(with(expected)));
        }
    }
}
