use std::sync::Arc;

use shoal_proto::ServiceId;

use super::*;
use crate::rules::revision::{initial, with_spec};
use crate::testing::{Cluster, service_spec};

const NOW: Instant = Duration::ZERO;

fn node(number: u128) -> NodeId {
    NodeId::from_bits(number)
}

fn key(number: u128) -> ContentKey {
    ContentKey(number)
}

fn blob(number: u128) -> BlobQuery {
    BlobQuery {
        blob: key(number),
        manifest: Some(key(1)),
        avoid: BTreeSet::new(),
        registry_failed: false,
    }
}

fn avoiding(nodes: &[u128]) -> BlobQuery {
    BlobQuery { avoid: nodes.iter().copied().map(node).collect(), ..blob(9) }
}

/// Registers nodes numbered from 1, ten per subnet.
fn cluster(nodes: u128) -> (ImageLocations, Vec<SessionToken>) {
    let mut holders = ImageLocations::default();
    let begin =
        |number| holders.begin_session(node(number), &format!("10.0.{}.1:2377", number / 10));
    let sessions = (1..=nodes).map(begin).collect();
    (holders, sessions)
}

fn ids(sources: &[Source]) -> Vec<u128> {
    sources.iter().map(|source| source.node.bits()).collect()
}

#[test]
fn only_first_node_uses_registry_and_load_is_spread() {
    let (mut holders, _) = cluster(100);
    let mut load = BTreeMap::<u128, usize>::new();
    for number in 1..=100 {
        let sources =
            holders.find_sources(node(number), &blob(9), number * 0x9e37_79b9_7f4a_7c15, NOW);
        assert_eq!(sources.is_empty(), number == 1, "{number}");
        for source in ids(&sources) {
            assert!(source < number, "{number} waits for later node {source}");
            *load.entry(source).or_default() += 1;
        }
    }
    let max_load = load.values().max().copied().unwrap();
    assert!(max_load <= 4 * MAX_SOURCES, "one node serves {max_load} downloads");

    // If the first node is lost, the second takes over, regardless of the order in which nodes
    // retry.
    let sessions = holders.nodes[&node(1)].session;
    holders.end_session(node(1), sessions);
    let without = (2..=100).rev().filter(|number| {
        holders.find_sources(node(*number), &avoiding(&[1]), number * 77, NOW).is_empty()
    });
    assert_eq!(without.collect::<Vec<_>>(), [2]);
}

#[test]
fn image_holders_serve_all_blobs_nearest_first() {
    let (mut holders, sessions) = cluster(30);
    for number in [12, 25, 28] {
        let sessions = sessions[number as usize - 1];
        holders.record_images(node(number), sessions, [key(1)].into_iter(), std::iter::empty());
    }
    let sources = holders.find_sources(node(21), &blob(9), 5, NOW);
    let mut near = ids(&sources[..2]);
    near.sort_unstable();
    assert_eq!((near, sources[2].node), (vec![25, 28], node(12)));
    assert_eq!(sources[2].address, "10.0.1.1:2377");
    assert_eq!(ids(&holders.find_sources(node(21), &avoiding(&[25, 28]), 5, NOW)), [12]);

    // Node 25 removes the image, and node 28 reports from a stale session.
    holders.record_images(node(25), sessions[24], std::iter::empty(), [key(1)].into_iter());
    holders.begin_session(node(28), "");
    holders.record_images(node(28), sessions[27], [key(1)].into_iter(), std::iter::empty());
    holders.end_session(node(28), sessions[27]);
    assert_eq!(ids(&holders.find_sources(node(21), &blob(9), 5, NOW)), [12]);
    assert!(holders.nodes.contains_key(&node(28)));
}

#[test]
fn completed_download_is_source_until_expiry() {
    let (mut holders, sessions) = cluster(3);
    assert!(holders.find_sources(node(1), &blob(9), 0, NOW).is_empty());
    assert_eq!(ids(&holders.find_sources(node(2), &blob(9), 0, NOW)), [1]);
    holders.end_search(node(2), key(9), true, NOW);
    assert_eq!(
        ids(&holders.find_sources(node(1), &blob(9), 0, NOW)),
        [2],
        "a later node with the complete blob is a valid source"
    );
    holders.end_search(node(1), key(9), false, NOW);
    assert_eq!(ids(&holders.find_sources(node(3), &blob(9), 0, BLOB_SOURCE_TTL / 2)), [2]);
    holders.end_search(node(3), key(9), false, BLOB_SOURCE_TTL / 2);
    assert!(holders.find_sources(node(3), &blob(9), 0, BLOB_SOURCE_TTL).is_empty());
    holders.end_session(node(3), sessions[2]);
    assert!(holders.queues.is_empty() && holders.done.is_empty());
    assert!(
        holders
            .nodes
            .values()
            .all(|member| member.active_uploads == 0 && member.positions.is_empty())
    );
}

#[test]
fn registry_failure_moves_node_to_end_of_queue() {
    let (mut holders, _) = cluster(3);
    assert!(holders.find_sources(node(1), &blob(9), 0, NOW).is_empty());
    assert_eq!(ids(&holders.find_sources(node(2), &blob(9), 0, NOW)), [1]);
    let last = BlobQuery { registry_failed: true, ..blob(9) };
    assert_eq!(ids(&holders.find_sources(node(1), &last, 0, NOW)), [2]);
    assert!(
        holders.find_sources(node(2), &avoiding(&[1]), 0, NOW).is_empty(),
        "node 2 is now first in the queue"
    );
}

#[test]
fn two_nodes_keep_images_of_retained_revisions() {
    let digest = |number: u8| format!("sha256:{number:064x}");
    // The digests differ only in their prefix.
    let digest = |number| digest(0).replacen("sha256:00", &format!("sha256:{number:02x}"), 1);
    let mut cluster_store = Cluster::default();
    let id = ServiceId::from_bits(1);
    let mut spec = service_spec("web", 1);
    let image = |spec: &mut shoal_proto::v1::ServiceSpec, name: String| {
        let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
        container.unwrap().image = name;
    };
    image(&mut spec, format!("app:1@{}", digest(1)));
    cluster_store.commit(|store, context, changes| {
        initial(id, spec.clone(), None, "web", context).put(store, context, changes);
    });
    image(&mut spec, format!("app:1@{}", digest(2)));
    cluster_store.commit(|store, context, changes| {
        let old = Arc::clone(store.service(id).unwrap());
        with_spec(store, &old, spec.clone(), "updated", context).put(store, context, changes);
    });
    // An unpinned name, which each node resolves locally.
    image(&mut spec, "team/tools".to_owned());
    cluster_store.commit(|store, context, changes| {
        let old = Arc::clone(store.service(id).unwrap());
        with_spec(store, &old, spec.clone(), "updated", context).put(store, context, changes);
    });
    let needed = RequiredImages::from_store(&cluster_store.store);
    let key = |number| ContentKey::from_digest(&digest(number)).unwrap();
    assert_eq!(needed.manifests, [key(1), key(2)].into());
    assert_eq!(needed.names, ["docker.io/team/tools:latest".to_owned()].into());

    let (mut holders, sessions) = cluster(3);
    let mut needs = |number: u128, image| {
        let has = holders.images.get(&key(image)).is_some_and(|all| all.contains(&node(number)));
        if !has {
            let sessions = sessions[number as usize - 1];
            holders.record_images(
                node(number),
                sessions,
                [key(image)].into_iter(),
                std::iter::empty(),
            );
        }
        holders.is_needed(node(number), &[key(image), key(7)], &[], &needed)
    };
    assert!(needs(3, 1) && needs(2, 1), "two copies are required");
    assert!(needs(1, 1) && needs(2, 1) && !needs(3, 1));
    assert!(!needs(3, 3), "no service needs it");
    let is_needed = |name: &str| {
        holders.is_needed(node(3), &[key(3)], &[format!("docker.io/team/{name}")], &needed)
    };
    assert!(is_needed("tools:latest") && !is_needed("tools:2"));

    let mut removed = (**cluster_store.store.service(id).unwrap()).clone();
    removed.removing = true;
    cluster_store.put(removed);
    assert_eq!(
        RequiredImages::from_store(&cluster_store.store),
        RequiredImages::default(),
        "a removed service needs no images"
    );
}

#[test]
fn keys_round_trip_through_pack() {
    let digest = "sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    let key = ContentKey::from_digest(digest).unwrap();
    let packed = ContentKey::pack([key, ContentKey(1)]);
    assert_eq!(packed[..2], [0x9f, 0x86]);
    let read: Vec<_> = ContentKey::unpack(&packed).collect();
    assert_eq!(read, [key, ContentKey(1)]);
    assert_eq!(ContentKey::unpack(&packed[..17]).count(), 1);
    for wrong in ["", "sha256:", "sha256:9f86", "9f86d081884c7d659a2feaa0c55ad015", "sha256:é"] {
        assert_eq!(ContentKey::from_digest(wrong), None, "{wrong}");
    }
}
