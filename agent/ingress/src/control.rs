//! The control frames that the agent sends to the proxy, in addition to those of
//! [`shoal_proxy_process::protocol`].

use std::collections::BTreeMap;

use shoal_proto::v1::ProxyUpdate;
use shoal_proxy_process::{INGRESS_PROXY_ID, Profile};

/// The seccomp profile forbids opening files, exec, bind and listen, and allows only TCP sockets.
pub(crate) const PROFILE: Profile = Profile {
    name: "shoal-ingress",
    id: INGRESS_PROXY_ID,
    seccomp: include_str!("seccomp.json"),
    // Remote clients determine its size, so tasks must not be killed in its place.
    is_oom_protected: false,
    configures_network: false,
};

/// Applies an encoded [`ProxyUpdate`]. The response describes the entries that were rejected.
pub(crate) const UPDATE: u8 = b'U';
/// Replaces the HTTP listener with the descriptor sent before, or closes it if there is none.
pub(crate) const SET_HTTP: u8 = b'P';
/// Replaces the HTTPS listener with the descriptor sent before, or closes it if there is none.
pub(crate) const SET_HTTPS: u8 = b'T';
/// Replaces the access log with the descriptor sent before.
pub(crate) const SET_ACCESS_LOG: u8 = b'L';
/// Sends the lines of the request logs to the stream socket sent before, as JSON.
pub(crate) const SET_REQUEST_LOG: u8 = b'Q';
/// Sets why health checks fail, as JSON. The response tells whether a load balancer sends any.
pub(crate) const SET_HEALTH: u8 = b'Y';
/// Requests the counters of all routes as JSON.
pub(crate) const GET_STATS: u8 = b'C';
/// Applies an encoded `TrafficWatch` and requests its `TrafficReport`, both by service name.
pub(crate) const GET_TRAFFIC: u8 = b'R';

/// Returns the update that turns one full configuration into another.
pub(crate) fn difference(old: &ProxyUpdate, new: &ProxyUpdate) -> ProxyUpdate {
    ProxyUpdate {
        full: false,
        settings: new.settings.clone().filter(|_| old.settings != new.settings),
        cluster_addresses: new
            .cluster_addresses
            .clone()
            .filter(|_| old.cluster_addresses != new.cluster_addresses),
        routes: changed(&old.routes, &new.routes),
        system_roots: if old.system_roots.is_empty() {
            new.system_roots.clone()
        } else {
            Vec::new()
        },
        endpoints: changed(&old.endpoints, &new.endpoints),
        certificates: changed(&old.certificates, &new.certificates),
    }
}

/// Returns the entries that were added or changed. A removed key gets the default value, which the
/// proxy treats as a removal.
fn changed<T: Clone + Default + PartialEq>(
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
) -> BTreeMap<String, T> {
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(*value));
    let changed = changed.map(|(key, value)| (key.clone(), value.clone()));
    changed.chain(removed.map(|key| (key.clone(), T::default()))).collect()
}
