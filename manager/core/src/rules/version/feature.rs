//! Keeps nodes and clients from losing the keys and flags that are newer than they are.
//!
//! Protobuf decoders drop unknown fields. An older manager would therefore lose a new setting, an older
//! worker would ignore it, and an older client would erase it when it sends an object back.

use shoal_proto::OLDEST_NODE_PROTOCOL;
use shoal_proto::spec::label::CLONE_OFFLINE_LABEL;
use shoal_proto::v1::{HttpRoute, ServiceSpec, TaskSpec};

use crate::store::{Node, Store, cluster_protocol};

/// A compose key, flag or setting that a protocol version has added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    /// The name by which users know it.
    pub name: &'static str,
    /// The first protocol version that has it.
    pub since: u32,
}

/// How to find a feature in a spec.
enum Usage {
    /// The agent that runs the task must know the feature.
    Task(fn(&TaskSpec) -> bool),
    Service(fn(&ServiceSpec) -> bool),
}

/// A container with this label uses a feature that only this build's protocol version has.
#[cfg(test)]
pub(crate) const TEST_LABEL: &str = "newest-feature";

/// The parts of a service's spec that the first release lacked. A row stays when all nodes have its
/// feature, because an API client may be of any release.
const SPEC_FEATURES: &[(Feature, Usage)] = &[
    (
        Feature { name: "backend TLS, forward auth, compression or a rate limit", since: 10 },
        Usage::Service(|spec| spec.routes.iter().any(has_later_option)),
    ),
    (
        Feature { name: "image updates", since: 10 },
        Usage::Service(|spec| spec.image_update.is_some()),
    ),
    (
        Feature { name: "project files in a volume", since: 10 },
        Usage::Task(|task| task.container().payloads.iter().any(|payload| payload.merge)),
    ),
    (
        Feature { name: "SELinux relabeling", since: 10 },
        Usage::Task(|task| task.container().mounts.iter().any(|mount| !mount.relabel.is_empty())),
    ),
    (
        Feature { name: "x-shoal-http", since: 11 },
        Usage::Task(|task| task.container().healthcheck.iter().any(|check| !check.http.is_empty())),
    ),
    (
        Feature { name: "project files in an image", since: 11 },
        Usage::Task(|task| task.container().file_images().next().is_some()),
    ),
    (
        Feature { name: "a job timeout", since: 11 },
        Usage::Service(|spec| spec.job_timeout.is_some()),
    ),
    (
        Feature { name: "x-shoal-cloud-metadata", since: 12 },
        Usage::Service(|spec| spec.cloud_metadata.is_some()),
    ),
    (
        Feature { name: "a clone without outbound connections", since: 12 },
        Usage::Task(|task| task.container().labels.contains_key(CLONE_OFFLINE_LABEL)),
    ),
    (
        Feature { name: "a disposable anonymous volume", since: 12 },
        Usage::Task(|task| {
            task.container().mounts.iter().any(|mount| mount.is_anonymous() && mount.disposable)
        }),
    ),
    (Feature { name: "x-shoal-fencing: false", since: 12 }, Usage::Service(|spec| spec.unfenced)),
    (
        Feature { name: "x-shoal-canary", since: 12 },
        Usage::Service(|spec| spec.update.is_some_and(|update| update.canary.is_some())),
    ),
    #[cfg(test)]
    (
        Feature { name: TEST_LABEL, since: shoal_proto::PROTOCOL_VERSION },
        Usage::Task(|task| task.container().labels.contains_key(TEST_LABEL)),
    ),
];

fn has_later_option(route: &HttpRoute) -> bool {
    route.backend_tls.is_some()
        || route.forward_auth.is_some()
        || route.compress
        || route.rate_limit.is_some()
}

/// Error returned when a request needs a [`Feature`] that part of the cluster lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeRequired {
    /// A manager would lose the named feature.
    #[error("{0}: not all managers support that yet; run \"ctl cluster upgrade\"")]
    Managers(&'static str),
    /// A node would ignore the feature.
    #[error("{feature}: the agent on {node} is too old; run \"ctl cluster upgrade\"")]
    Node {
        /// The feature's name.
        feature: &'static str,
        /// The node's name.
        node: String,
    },
}

/// Error returned when a request involves a [`Feature`] that its client does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this client is too old for {}, so nothing was changed; upgrade ctl, or the API client, to the \
     cluster's version (protocol {} or later)",
    .0.name,
    .0.since
)]
pub struct ClientTooOld(Feature);

impl Feature {
    /// Checks that all managers and the agents on all nodes support the feature.
    ///
    /// # Errors
    ///
    /// Returns an error that names the feature, and what must be upgraded.
    pub fn require(self, store: &Store) -> Result<(), UpgradeRequired> {
        if !includes(cluster_protocol(store), self.since) {
            return Err(UpgradeRequired::Managers(self.name));
        }

        // The nodes of the cluster that an isolated copy was restored from never connect to it.
        let mut nodes = store.nodes().filter(|node| !store.is_isolated_from(node.id));
        match nodes.find(|node| !supports(node, self.since)) {
            Some(node) => {
                Err(UpgradeRequired::Node { feature: self.name, node: node.spec.name.clone() })
            }
            None => Ok(()),
        }
    }

    /// Checks that a client knows the feature. A client that names no `protocol` passes.
    ///
    /// # Errors
    ///
    /// Returns an error that names the feature and the upgrade.
    pub fn require_of_client(self, protocol: Option<u32>) -> Result<(), ClientTooOld> {
        if protocol.is_some_and(|protocol| protocol < self.since) {
            return Err(ClientTooOld(self));
        }
        Ok(())
    }
}

/// Returns whether a node or cluster that is recorded with the version `found` has that of `needed`.
fn includes(found: u32, needed: u32) -> bool {
    // A node with an older record, as in a restored backup, can only connect after its upgrade.
    found.max(OLDEST_NODE_PROTOCOL) >= needed
}

/// Returns whether the agent on `node` has all features of the version `protocol`.
pub(crate) fn supports(node: &Node, protocol: u32) -> bool {
    includes(node.description.protocol, protocol)
}

/// Returns the features that `spec` uses.
pub(crate) fn spec_features(spec: &ServiceSpec) -> impl Iterator<Item = Feature> {
    let used = SPEC_FEATURES.iter().filter(move |(_, usage)| match usage {
        Usage::Task(is_used) => is_used(spec.task()),
        Usage::Service(is_used) => is_used(spec),
    });
    used.map(|(feature, _)| *feature)
}

/// Returns the protocol version that an agent needs to run `task`.
pub(crate) fn task_protocol(task: &TaskSpec) -> u32 {
    let mut protocol = OLDEST_NODE_PROTOCOL;
    for (feature, usage) in SPEC_FEATURES {
        if let Usage::Task(is_used) = usage
            && feature.since > protocol
            && is_used(task)
        {
            protocol = feature.since;
        }
    }
    protocol
}

/// Checks that a client of `protocol` can send the `stored` spec back without erasing a part of it.
///
/// # Errors
///
/// Returns an error if the spec uses a feature that the client does not know.
pub fn check_update(stored: &ServiceSpec, protocol: Option<u32>) -> Result<(), ClientTooOld> {
    spec_features(stored).try_for_each(|feature| feature.require_of_client(protocol))
}

#[cfg(test)]
mod tests {
    use shoal_proto::PROTOCOL_VERSION;
    use shoal_proto::v1::{ContainerSpec, Mount, PayloadReference};

    use super::*;
    use crate::testing::service_spec;

    type Edit = fn(&mut ServiceSpec);

    fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
        spec.task.get_or_insert_default().container.get_or_insert_default()
    }

    fn route(spec: &mut ServiceSpec) -> &mut HttpRoute {
        spec.routes.push(HttpRoute::default());
        &mut spec.routes[0]
    }

    #[test]
    fn update_is_refused_only_if_the_client_would_erase_a_field() {
        let cases: [(u32, Edit); 13] = [
            (9, |spec| route(spec).access_log = true),
            (10, |spec| route(spec).backend_tls = Some(Default::default())),
            (10, |spec| route(spec).forward_auth = Some(Default::default())),
            (10, |spec| route(spec).compress = true),
            (10, |spec| route(spec).rate_limit = Some(Default::default())),
            (10, |spec| spec.image_update = Some(Default::default())),
            (10, |spec| {
                let payload = PayloadReference { merge: true, ..Default::default() };
                container(spec).payloads.push(payload);
            }),
            (10, |spec| {
                container(spec).mounts.push(Mount { relabel: "Z".into(), ..Default::default() });
            }),
            (11, |spec| container(spec).healthcheck.get_or_insert_default().http = "80/up".into()),
            (11, |spec| spec.job_timeout = Some(Default::default())),
            (11, |spec| {
                let payload = PayloadReference { image: "files".into(), ..Default::default() };
                container(spec).payloads.push(payload);
            }),
            (12, |spec| spec.update.get_or_insert_default().canary = Some(Default::default())),
            (PROTOCOL_VERSION, |spec| {
                container(spec).labels.insert(TEST_LABEL.into(), String::new());
            }),
        ];
        for (oldest, edit) in cases {
            let mut spec = service_spec("web", 1);
            edit(&mut spec);

            assert_eq!(check_update(&spec, None), Ok(()));
            for client in 9..=PROTOCOL_VERSION {
                let error = check_update(&spec, Some(client)).err().map(|error| error.to_string());
                assert_eq!(error.is_some(), client < oldest, "{client}: {spec:?}");
                assert!(error.is_none_or(|error| error.contains("upgrade ctl")));
            }
        }
    }
}
