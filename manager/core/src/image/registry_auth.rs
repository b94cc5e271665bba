//! Registry credentials, stored as payloads. Cluster-wide credentials go to all nodes; a service's
//! credentials only go to nodes that run its tasks. They are not part of the spec, so changing them
//! does not replace tasks.

use prost::Message as _;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{PayloadKind, PayloadSpec, RegistryAuth};

use crate::clock_random::Context;
use crate::rules::payload_version;
use crate::store::{Changes, Service, Store};

/// Maximum size of encoded credentials in bytes. Some identity tokens are several kilobytes long.
pub(crate) const MAX_AUTH_BYTES: usize = 64 * 1024;

/// Returns whether `data` encodes credentials for `registry`, which must be a normalized name.
pub(crate) fn is_valid_for(registry: &str, data: &[u8]) -> bool {
    let login = RegistryAuth::decode(data);
    !registry.is_empty()
        && image_name::registry(registry) == registry
        && login.is_ok_and(|login| login.registry == registry)
}

/// Sets a service's registry credentials on top of any pending `changes`. `None` keeps the current
/// credentials.
pub fn set_for_service(
    store: &Store,
    service: &str,
    registry_auth: Option<&RegistryAuth>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let Some(registry_auth) = registry_auth else { return };
    let old = store.service_by_name(service);
    let next = changes.service_mut(service).map(|next| &*next).or(old.map(|old| &**old));
    let Some((id, current)) = next.map(|next| (next.id, next.registry_auth)) else { return };
    let data = registry_auth.encode_to_vec();
    if current
        .and_then(|current| store.payload(current))
        .is_some_and(|current| *current.data == *data)
    {
        return;
    }
    let mut spec = PayloadSpec { name: id.to_string(), ..PayloadSpec::default() };
    spec.set_kind(PayloadKind::ServiceLogin);
    let registry_auth = Some(payload_version::add(store, spec, &data, None, context, changes));
    match (changes.service_mut(service), old) {
        (Some(next), _) => next.registry_auth = registry_auth,
        (None, Some(old)) => changes.update(context, Service { registry_auth, ..(**old).clone() }),
        (None, None) => {}
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::NodeId;
    use shoal_proto::v1::TaskState;

    use super::*;
    use crate::deploy::create_service;
    use crate::secrets_configs::{self, PayloadError};
    use crate::testing::{Agent, Cluster, node, placed, service_spec, task};

    fn login(password: &str) -> RegistryAuth {
        RegistryAuth {
            registry: "registry.lan".to_owned(),
            username: "ann".to_owned(),
            password: password.to_owned(),
            ..RegistryAuth::default()
        }
    }

    /// Returns the passwords assigned to a node.
    fn passwords(cluster: &Cluster, number: u128) -> Vec<String> {
        let agent = Agent::expected(&cluster.store, NodeId::from_bits(number));
        let data = agent.payloads.into_values().map(|payload| payload.data);
        data.map(|data| RegistryAuth::decode(&*data).unwrap().password).collect()
    }

    fn set_web_password(cluster: &mut Cluster, password: &str) {
        let login = login(password);
        cluster.commit(|store, context, changes| {
            set_for_service(store, "web", Some(&login), context, changes);
        });
        cluster.commit(|store, _, changes| payload_version::collect(store, changes));
    }

    #[test]
    fn service_credentials_follow_tasks_and_rotate_without_update() {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        cluster.put(node(2));
        let first = login("one");
        cluster.commit(|store, context, changes| {
            create_service(store, service_spec("web", 1), context, changes).unwrap();
            set_for_service(store, "web", Some(&first), context, changes);
        });
        let web = cluster.store.service_by_name("web").unwrap().clone();
        cluster.put(placed(task(1, &web, 1), 1, TaskState::Preparing));
        assert_eq!(
            (passwords(&cluster, 1), passwords(&cluster, 2)),
            (vec!["one".to_owned()], vec![])
        );

        set_web_password(&mut cluster, "one");
        assert_eq!(
            cluster.store.service_by_name("web").unwrap().registry_auth,
            web.registry_auth,
            "identical credentials reuse the payload"
        );
        set_web_password(&mut cluster, "two");
        assert_eq!(passwords(&cluster, 1), ["two"]);
        let changed = cluster.store.service_by_name("web").unwrap().clone();
        assert_eq!((changed.spec_version, cluster.store.revisions(web.id).count()), (1, 1));
        assert_eq!(cluster.store.payloads().count(), 1, "the old credentials are deleted");

        cluster.report(task(1, &web, 1).id, TaskState::Failed);
        assert_eq!(passwords(&cluster, 1), [""; 0]);
        cluster.delete(crate::store::Key::Service(web.id));
        cluster.commit(|store, _, changes| payload_version::collect(store, changes));
        assert_eq!(cluster.store.payloads().count(), 0);
    }

    #[test]
    fn cluster_credentials_must_match_registry() {
        let mut cluster = Cluster::default();
        let mut make = |name: &str, data: &[u8]| {
            let mut spec = PayloadSpec { name: name.to_owned(), ..PayloadSpec::default() };
            spec.set_kind(PayloadKind::Login);
            cluster.commit(|store, context, changes| {
                secrets_configs::create(store, spec, data, context, changes).map(drop)
            })
        };
        let data = login("one").encode_to_vec();
        for (name, data) in [
            ("", &data[..]),
            ("https://registry.lan", &data),
            ("registry.lan/team", &data),
            ("other.lan", &data),
            ("registry.lan", b"text"),
        ] {
            assert!(matches!(make(name, data), Err(PayloadError::Login { .. })), "{name}");
        }
        make("registry.lan", &data).unwrap();
        assert_eq!(
            passwords(&cluster, 7),
            ["one"],
            "nodes that join later also get the credentials"
        );
    }
}
