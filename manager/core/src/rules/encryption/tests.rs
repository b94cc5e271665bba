use std::sync::Arc;

use shoal_proto::v1::ClusterState;

use super::*;
use crate::store::{self, Meta};
use crate::testing::{Cluster, network, node};

fn set(cluster: &mut Cluster, setting: ClusterEncryption) {
    let state = ClusterState { encryption: Some(setting), ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
}

fn verified(key: u8) -> NodeEncryption {
    NodeEncryption {
        mode: EncryptionMode::Verifying.into(),
        public_key: vec![key; KEY_LEN],
        key_generation: 2,
        verified: true,
        ..NodeEncryption::default()
    }
}

/// Returns a verifying cluster with a verified node, a node with `report` and a down node.
fn verifying(report: NodeEncryption) -> Cluster {
    let mut cluster = Cluster::default();
    set(&mut cluster, new_setting(EncryptionMode::Verifying, 2));
    let mut nodes = [1, 2, 3].map(node);
    nodes[0].status.encryption = Some(verified(1));
    nodes[1].status.encryption = Some(report);
    nodes[2].status.set_state(NodeState::Down);
    for node in nodes {
        cluster.put(node);
    }
    cluster
}

#[test]
fn turns_on_only_when_all_ready_nodes_are_verified() {
    let (on, off) = (Some(EncryptionMode::On), Some(EncryptionMode::Off));
    for (report, expected) in [
        (verified(2), [on, on]),
        (NodeEncryption { verified: false, ..verified(2) }, [None, off]),
        (NodeEncryption { key_generation: 1, ..verified(2) }, [None, off]),
        (NodeEncryption { error: "no module".to_owned(), ..verified(2) }, [off, off]),
    ] {
        let cluster = verifying(report.clone());
        let outcome = |has_timed_out| Some(conclude(&cluster.store, has_timed_out)?.mode());
        assert_eq!([false, true].map(outcome), expected, "{report:?}");
    }
}

#[test]
fn unchosen_mode_is_verified_again_until_an_admin_chooses() {
    let mut cluster = verifying(NodeEncryption { error: "no module".to_owned(), ..verified(2) });
    let put_node = |cluster: &mut Cluster, number, state| {
        let mut upgraded = (**cluster.store.node(node(number).id).unwrap()).clone();
        upgraded.description.protocol = shoal_proto::PROTOCOL_VERSION;
        upgraded.status.set_state(state);
        cluster.put(upgraded);
    };
    for (number, state) in [(1, NodeState::Ready), (2, NodeState::Ready), (3, NodeState::Down)] {
        put_node(&mut cluster, number, state);
    }
    set(&mut cluster, ClusterEncryption { automatic: true, ..new_setting(EncryptionMode::Off, 1) });
    let waiting = attempt(&cluster.store).unwrap();
    assert_eq!((waiting.mode(), &*waiting.failures[0].node), (EncryptionMode::Off, "node-3"));

    put_node(&mut cluster, 3, NodeState::Ready);
    let started = attempt(&cluster.store).unwrap();
    set(&mut cluster, started);
    let failed = conclude(&cluster.store, false).unwrap();
    assert_eq!(failed.failures[0].reason, "no module");
    set(&mut cluster, failed);
    assert_eq!(attempt(&cluster.store).unwrap().mode(), EncryptionMode::Verifying);

    let chosen = switch(&cluster.store, false).unwrap();
    set(&mut cluster, chosen);
    assert!(!is_overdue(&cluster.store) && attempt(&cluster.store).is_none());
}

#[test]
fn rejects_the_key_of_another_node() {
    let cluster = verifying(verified(2));
    let sender = cluster.store.node(node(2).id).unwrap();
    for (key, is_accepted) in [(1, false), (2, true), (9, true)] {
        let stored = sanitize(&cluster.store, sender, &verified(key)).unwrap();
        assert_eq!(stored.error.is_empty(), is_accepted);
        assert_eq!(stored.public_key.is_empty(), !is_accepted);
    }
}

#[test]
fn an_encrypted_network_keeps_encryption_on() {
    let mut cluster = Cluster::default();
    assert_eq!(rotate(&cluster.store), Err(EncryptionError::Off));
    set(&mut cluster, new_setting(EncryptionMode::On, 1));
    assert!(switch(&cluster.store, false).is_ok());
    let mut secure = network(1, "secure", "10.1.0.0/24");
    Arc::make_mut(&mut secure.spec).encrypted = true;
    cluster.put(secure);
    assert_eq!(switch(&cluster.store, false), Err(EncryptionError::Required("secure".to_owned())));
}
