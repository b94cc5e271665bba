//! Creates, removes and prunes networks, and finds their users.

pub mod local;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::NetworkId;
use shoal_proto::api::time::system_time;
use shoal_proto::net::dual_stack::{self, AddressPairs, DualStackError};
use shoal_proto::net::{bridge, ip_range, lan, mtu};
use shoal_proto::spec::label::matches_labels;
use shoal_proto::v1::{NetworkSpec, PruneNetworksRequest};

use crate::allocator;
use crate::clock_random::Context;
use crate::rules::encryption::{self, EncryptionError};
use crate::rules::name::{NAME_RULE, is_name};
use crate::rules::revision;
use crate::store::{Changes, Key, Network, Object, Stack, Store, is_implicit};

/// An invalid field in a network spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The name belongs to a predefined network.
    #[error("the name is reserved for a predefined network; choose another name")]
    ReservedName,
    /// A cluster network names a node.
    #[error("node_id: only CreateNodeNetwork creates local networks")]
    NodeId,
    /// The node has too many local networks, or the spec is too large.
    #[error(
        "a node can have {} local networks with up to {} bytes of settings each; remove unused \
         networks with \"docker network prune\"",
        local::MAX_PER_NODE,
        local::MAX_SPEC_BYTES
    )]
    LocalQuota,
    /// The MTU is invalid.
    #[error("mtu: {0}")]
    Mtu(#[source] mtu::MtuError),
    /// The network requires encryption, which is off.
    #[error("encrypted: {0}")]
    Encryption(#[source] EncryptionError),
    /// A network on a LAN requires encryption.
    #[error("encrypted: macvlan and ipvlan networks cannot be encrypted; remove the option")]
    EncryptedLan,
    /// The macvlan or ipvlan settings are invalid.
    #[error(transparent)]
    Lan(lan::LanError),
    /// The allocation range is invalid.
    #[error("ip_range: {0}")]
    IpRange(#[source] ip_range::IpRangeError),
    /// The IPv4 and IPv6 address pairs are invalid.
    #[error("pairs: {0}")]
    Pairs(#[source] DualStackError),
    /// The IPv6 gateway, range or an auxiliary IPv6 address is invalid.
    #[error(transparent)]
    Ipv6(DualStackError),
    /// The bridge options are invalid.
    #[error(transparent)]
    Bridge(bridge::BridgeError),
    /// An auxiliary address is invalid.
    #[error("aux_addresses: {name}: {source}")]
    AuxAddress {
        /// The name of the address.
        name: String,
        /// The cause.
        source: ip_range::IpRangeError,
    },
}

/// Error returned when a network cannot be created or removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// The name is invalid.
    #[error("network {name:?}: {}", NAME_RULE)]
    Name {
        /// The invalid name.
        name: String,
    },
    /// A network with this name already exists.
    #[error("network {name} already exists")]
    AlreadyExists {
        /// The network name.
        name: String,
    },
    /// A field of the spec is invalid.
    #[error("network {name}: {rule}")]
    Field {
        /// The network name.
        name: String,
        /// The invalid field and the violated rule.
        rule: FieldError,
    },
    /// No subnet could be allocated.
    #[error("{reason}")]
    Addresses {
        /// The reason why allocation failed.
        reason: String,
    },
    /// The network belongs to a stack.
    #[error("network {name} belongs to stack {stack}; remove the stack instead")]
    OwnedByStack {
        /// The network name.
        name: String,
        /// The stack's name.
        stack: String,
    },
    /// The network is in use by services or containers.
    #[error("the network {name} is used by {}; remove them first", users.join(", "))]
    InUse {
        /// The network name.
        name: String,
        /// Full service names, and containers as described by [`Store::describe_container`].
        users: Vec<String>,
    },
}

/// Records the change that creates a network and allocates its subnets.
///
/// # Errors
///
/// Returns an error if the spec is invalid or its name or subnet is unavailable.
pub fn create(
    store: &Store,
    spec: NetworkSpec,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<NetworkId, NetworkError> {
    check_new(store, &spec)?;
    require_encryption(store, &spec, changes)?;
    let id = NetworkId::from_random(context.bits());
    create_all(store, vec![Network::new(id, spec, None)], context, changes)?;
    Ok(id)
}

/// Fails if the network requires encryption and would not be encrypted.
pub(crate) fn require_encryption(
    store: &Store,
    spec: &NetworkSpec,
    changes: &mut Changes,
) -> Result<(), NetworkError> {
    if !spec.encrypted {
        return Ok(());
    }

    let invalid = |rule| NetworkError::Field { name: spec.name.clone(), rule };
    if spec.lan.is_some() {
        return Err(invalid(FieldError::EncryptedLan));
    }
    let Some(cluster) = store.cluster().filter(|_| encryption::is_on(store)) else {
        return Err(invalid(FieldError::Encryption(EncryptionError::Off)));
    };

    let was_encrypted = store.network_by_name(&spec.name).is_some_and(|old| old.spec.encrypted);
    if !was_encrypted {
        // Conflict with a concurrent change that turns encryption off.
        changes.expect(&Object::Cluster(Arc::clone(cluster)));
    }
    Ok(())
}

/// Validates the spec of a new network, whose name no cluster network may have.
fn check_new(store: &Store, spec: &NetworkSpec) -> Result<(), NetworkError> {
    if !is_name(&spec.name) {
        return Err(NetworkError::Name { name: spec.name.clone() });
    }
    // These names have a special meaning for `--network`.
    if ["bridge", "default", "host", "none"].contains(&spec.name.as_str()) {
        return Err(NetworkError::Field {
            name: spec.name.clone(),
            rule: FieldError::ReservedName,
        });
    }

    if let Err(rule) = check_fields(spec) {
        return Err(NetworkError::Field { name: spec.name.clone(), rule });
    }
    if store.network_by_name(&spec.name).is_some() {
        return Err(NetworkError::AlreadyExists { name: spec.name.clone() });
    }
    Ok(())
}

/// Records the creation of `networks` with their subnets allocated, so that the commit claims the
/// subnets. Existing networks among them are to be recreated later: their new subnets are only
/// checked, and avoided by the other networks.
///
/// # Errors
///
/// Returns an error if a subnet is invalid or overlaps a network or host route, a gateway is
/// outside its subnet, or the pool is exhausted.
pub(crate) fn create_all(
    store: &Store,
    mut networks: Vec<Network>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), NetworkError> {
    // Allocate explicit subnets first, so that automatic allocation avoids them.
    networks.sort_by_key(|network| network.spec.subnet.is_empty());
    // A scratch copy in which each allocation sees the subnets of the earlier ones.
    let mut view = store.clone();
    for network in networks {
        let allocation = allocator::choose_subnets(&view, &network.spec);
        let network = allocation
            .map_err(|reason| NetworkError::Addresses { reason: reason.to_string() })?
            .apply_to(network);

        // Omit the stack, which may not exist in the view yet.
        let mut staged = Changes::default();
        let mut claim = Network { stack: None, ..network.clone() };
        let exists = store.network(network.id).is_some();
        if exists {
            // A task may still hold the address of the new gateway.
            claim.gateway = None;
            staged.update(context, claim);
        } else {
            staged.create(context, claim);
        }

        // Any conflict here also fails the real commit.
        let _ = view.apply(view.version(), staged.into_vec());
        if !exists {
            changes.create(context, network);
        }
    }
    Ok(())
}

/// Validates the parts of a spec that do not depend on cluster state. The error names the invalid
/// field.
pub(crate) fn check_fields(spec: &NetworkSpec) -> Result<(), FieldError> {
    if !spec.node_id.is_empty() {
        return Err(FieldError::NodeId);
    }
    mtu::check(spec).map_err(FieldError::Mtu)?;
    if let Some(lan) = &spec.lan {
        lan.parse().map_err(FieldError::Lan)?;
    }
    ip_range::range(spec).map_err(FieldError::IpRange)?;
    bridge::check(spec).map_err(FieldError::Bridge)?;

    dual_stack::range(spec).map_err(FieldError::Ipv6)?;
    let gateway6 = Some(&spec.gateway6).filter(|text| !text.is_empty());
    for text in spec.aux_addresses6.values().chain(gateway6) {
        dual_stack::host_address(spec, text).map_err(FieldError::Ipv6)?;
    }
    AddressPairs::from_spec(spec).map_err(FieldError::Pairs)?;
    for (name, address) in &spec.aux_addresses {
        ip_range::reserved(spec, address)
            .map_err(|source| FieldError::AuxAddress { name: name.clone(), source })?;
    }
    Ok(())
}

/// Returns the full names of the services that need the network, and descriptions of the attached
/// containers.
#[must_use]
pub fn users(store: &Store, network: &Network) -> Vec<String> {
    let key = Key::Network(network.id);
    let mut users = revision::needed_by(store, key);
    let containers = store.users(key).filter_map(|user| match user {
        Key::Container(id) => store.container(id),
        _ => None,
    });
    users.extend(containers.map(|container| store.describe_container(container)));
    users.into_iter().collect()
}

/// Records the removal of a network and of the old service revisions that reference it.
///
/// # Errors
///
/// Returns an error if the network belongs to a stack or is in use.
pub fn remove(
    store: &Store,
    network: &Arc<Network>,
    changes: &mut Changes,
) -> Result<(), NetworkError> {
    check_removable(store, network)?;
    revision::delete_referencing(store, &BTreeSet::from([Key::Network(network.id)]), changes);
    changes.delete(&Object::Network(Arc::clone(network)));
    Ok(())
}

/// Returns the stack of `network` if that stack has no other network, service, secret or config.
#[must_use]
pub fn emptied_stack<'a>(store: &'a Store, network: &Network) -> Option<&'a Arc<Stack>> {
    let has_other_members = store.users(Key::Stack(network.stack?)).any(|member| match member {
        Key::Service(_) => true,
        Key::Network(id) => id != network.id,
        Key::Payload(id) => store.payload(id).is_some_and(|payload| !is_implicit(payload.kind())),
        _ => false,
    });
    store.stack(network.stack?).filter(|_| !has_other_members)
}

/// Checks that an operator may remove the network.
fn check_removable(store: &Store, network: &Network) -> Result<(), NetworkError> {
    let name = network.spec.name.clone();
    let stack = network.stack.and_then(|stack| store.stack(stack));
    // A network that its stack no longer declares is only kept for rollbacks and may be removed.
    // `docker stack rm` removes a stack's services and then its networks.
    if let Some(stack) = stack.filter(|stack| stack.declares(network))
        && store.stack_services(stack.id).any(|service| !service.removing)
    {
        return Err(NetworkError::OwnedByStack { name, stack: stack.spec.name.clone() });
    }
    let users = users(store, network);
    match users.is_empty() {
        true => Ok(()),
        false => Err(NetworkError::InUse { name, users }),
    }
}

/// Records the removal of the unused networks that match `request`, and returns their names.
pub fn prune(store: &Store, request: &PruneNetworksRequest, changes: &mut Changes) -> Vec<String> {
    // Keep stack networks for rollbacks, and the default network for future services.
    let is_prunable = |network: &&Arc<Network>| {
        network.stack.is_none()
            && network.spec.name != allocator::DEFAULT_NETWORK
            && check_removable(store, network).is_ok()
    };
    let is_selected = |network: &&Arc<Network>| matches_filters(request, network);
    let pruned: Vec<_> = store.cluster_networks().filter(is_selected).filter(is_prunable).collect();

    revision::delete_referencing(
        store,
        &pruned.iter().map(|network| Key::Network(network.id)).collect(),
        changes,
    );
    for network in &pruned {
        changes.delete(&Object::Network(Arc::clone(network)));
    }
    pruned.into_iter().map(|network| network.spec.name.clone()).collect()
}

/// Returns whether the network matches the request's filters.
fn matches_filters(request: &PruneNetworksRequest, network: &Network) -> bool {
    let PruneNetworksRequest { until, labels, without_labels } = request;
    let created = system_time(&network.meta.created_at);
    until.as_ref().is_none_or(|until| created < system_time(until))
        && matches_labels(&network.spec.labels, labels, without_labels)
}

#[cfg(test)]
mod tests {
    use shoal_proto::Timestamp;

    use super::*;
    use crate::testing::{
        Cluster, attached, dual_stack, ip, network, node, service, service_spec, task_spec_of,
    };

    fn spec(name: &str, subnet: &str, gateway: &str) -> NetworkSpec {
        let text = str::to_owned;
        NetworkSpec { gateway: text(gateway), ..(*network(1, name, subnet).spec).clone() }
    }

    #[test]
    fn create_rejects_invalid_networks() {
        let mut cluster = Cluster::default();
        let mut host = node(1);
        host.description.host_routes = vec!["192.168.5.0/24".to_owned()];
        cluster.put(host);
        let mut there = network(1, "there", "10.1.0.0/16");
        there.subnet = Some("10.1.0.0/16".parse().unwrap());
        cluster.put(there);
        for (name, subnet, gateway, expected) in [
            ("new", "10.2.0.0/24", "10.2.0.9", ""),
            ("there", "", "", "network there already exists"),
            ("a b", "", "", "invalid name: expected up to 128"),
            ("new", "10.1.4.0/24", "", "overlaps network there"),
            ("new", "192.168.0.0/16", "", "overlaps"),
            (
                "new",
                "10.2.0.0/24",
                "10.3.0.1",
                "gateway \"10.3.0.1\" is not a host address in 10.2.0.0/24",
            ),
            ("new", "10.2.0.0/24", "10.2.0.255", "is not a host address in 10.2.0.0/24"),
            ("new", "ten", "", "is not a subnet"),
        ] {
            let (created, _) = cluster.propose(|store, context, changes| {
                create(store, spec(name, subnet, gateway), context, changes)
            });
            let message = created.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{name}: {message}"
            );
        }
    }

    #[test]
    fn labeled_network_may_share_only_an_equal_host_route() {
        let (mut cluster, mut host) = (Cluster::default(), node(1));
        host.description.host_routes = vec!["172.20.0.0/16".to_owned()];
        cluster.put(host);
        for (subnet, label, is_allowed) in [
            ("172.20.0.0/16", "true", true),
            ("172.20.0.0/16", "false", false),
            ("172.20.0.0/24", "true", false),
        ] {
            let mut spec = spec("app", subnet, "");
            spec.labels
                .insert(shoal_proto::spec::label::SHARED_SUBNET_LABEL.to_owned(), label.to_owned());
            let (created, _) =
                cluster.propose(|store, context, changes| create(store, spec, context, changes));
            assert_eq!(created.is_ok(), is_allowed, "{subnet} {label}");
        }
    }

    #[test]
    fn create_allocates_or_rejects_ipv6_subnet() {
        let mut cluster = Cluster::default();
        for (name, subnet, subnet6, expected) in [
            ("a", "", "fd00:1::/64", ""),
            ("b", "10.2.0.0/24", "", ""),
            ("c", "", "fd00:1::/112", "subnet6: fd00:1::/112 overlaps network a (fd00:1::/64)"),
            (
                "c",
                "",
                "fe80::/64",
                "network c: subnet6: subnet fe80::/64 includes link-local addresses",
            ),
            ("c", "fd00:3::/64", "", "network c: \"fd00:3::/64\" is not a subnet such as 10."),
        ] {
            let wanted = dual_stack(network(9, name, subnet), subnet6);
            let created = cluster.commit(|store, context, changes| {
                create(store, (*wanted.spec).clone(), context, changes)
            });
            let message = created.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{name}: {message}"
            );
        }
        let b = cluster.store.network_by_name("b").unwrap();
        let base = b.subnet6.unwrap().network();
        let second = b.ipv6_for(ip("10.2.0.9")).unwrap();
        assert_eq!(u128::from(second) - u128::from(base), 9);
        assert_eq!(b.ipv6_for(ip("10.3.0.9")), None);
    }

    #[test]
    fn error_names_invalid_field_and_rule() {
        type Edit = fn(&mut NetworkSpec);
        let cases: [(&str, Edit); 6] = [
            ("network new: mtu: 100 must be between 576 and 65535", |spec| spec.mtu = 100),
            ("network new: mtu: 65536 must be between 576 and 65535", |spec| spec.mtu = 65_536),
            ("network new: mtu: 1000 is too small for IPv6, which needs 1280", |spec| {
                (spec.mtu, spec.enable_ipv6) = (1000, true);
            }),
            ("network new: ip_range: 10.3.0.0/28 is not in the subnet 10.2.0.0/24", |spec| {
                spec.ip_range = "10.3.0.0/28".to_owned();
            }),
            ("network new: ip_range: 10.2.0.0/28 needs an IPv4 subnet that contains it", |spec| {
                spec.subnet.clear();
                spec.ip_range = "10.2.0.0/28".to_owned();
            }),
            ("network new: aux_addresses: router: 10.2.0.1 is the gateway address", |spec| {
                spec.aux_addresses.insert("router".to_owned(), "10.2.0.1".to_owned());
            }),
        ];
        for (expected, edit) in cases {
            let mut spec = spec("new", "10.2.0.0/24", "");
            edit(&mut spec);
            let (created, _) = Cluster::default()
                .propose(|store, context, changes| create(store, spec.clone(), context, changes));
            let message = created.unwrap_err().to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }

    #[test]
    fn prunes_only_unused_networks() {
        let mut cluster = Cluster::default();
        let used = network(1, "used", "");
        let mut web = service(1, "web", 1);
        task_spec_of(&mut web).networks = vec![attached(&used)];
        cluster.put(used);
        cluster.put(network(2, "unused", ""));
        cluster.put(network(3, allocator::DEFAULT_NETWORK, ""));
        cluster.put(web);
        let used = cluster.store.network_by_name("used").unwrap().clone();
        let (refused, _) = cluster.propose(|store, _, changes| remove(store, &used, changes));
        assert_eq!(
            refused.unwrap_err().to_string(),
            "the network used is used by web; remove them first"
        );
        let mut prune = |request: PruneNetworksRequest| {
            cluster.commit(|store, _, changes| prune(store, &request, changes))
        };
        let team = || vec!["team".to_owned()];
        let epoch = Some(Timestamp::default());
        for others in [
            PruneNetworksRequest { labels: team(), ..PruneNetworksRequest::default() },
            PruneNetworksRequest { until: epoch, ..PruneNetworksRequest::default() },
        ] {
            assert!(prune(others.clone()).is_empty(), "{others:?}");
        }
        let rest = PruneNetworksRequest { without_labels: team(), ..Default::default() };
        assert_eq!(prune(rest), ["unused"]);
        let left: Vec<&str> =
            cluster.store.networks().map(|network| network.spec.name.as_str()).collect();
        assert_eq!(left, ["used", allocator::DEFAULT_NETWORK]);
    }

    #[test]
    fn prunes_networks_of_same_old_revision_together() {
        let mut cluster = Cluster::default();
        let networks = [network(1, "one", ""), network(2, "two", "")];
        let mut spec = service_spec("web", 1);
        spec.task.as_mut().unwrap().networks = networks.iter().map(attached).collect();
        networks.into_iter().for_each(|network| drop(cluster.put(network)));
        let id = shoal_proto::ServiceId::from_bits(1);
        cluster.commit(|store, context, changes| {
            revision::initial(id, spec, None, "created", context).put(store, context, changes);
        });
        let web = cluster.store.service(id).unwrap().clone();
        cluster.commit(|store, context, changes| {
            let mut spec = (*web.spec).clone();
            spec.task.as_mut().unwrap().networks.clear();
            revision::with_spec(store, &web, spec, "updated", context).put(store, context, changes);
        });
        let mut done = (**cluster.store.service(id).unwrap()).clone();
        done.update.set_state(shoal_proto::v1::UpdateState::Completed);
        cluster.put(done);
        let all = PruneNetworksRequest::default();
        let gone = cluster.commit(|store, _, changes| prune(store, &all, changes));
        assert_eq!(gone, ["one", "two"]);
    }
}
