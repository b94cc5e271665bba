use std::sync::Arc;

use shoal_proto::ServiceId;

use super::*;
use crate::revision::{first, with_spec};
use crate::testing::{Cluster, service_spec};

const NOW: Instant = Duration::ZERO;

fn node(number: u128) -> NodeId {
    NodeId::from_bits(number)
}

fn key(number: u128) -> ContentKey {
    ContentKey(number)
}

fn blob(number: u128) -> Wanted {
    Wanted { blob: key(number), manifest: Some(key(1)), avoid: BTreeSet::new(), is_last: false }
}

fn avoiding(nodes: &[u128]) -> Wanted {
    Wanted { avoid: nodes.iter().copied().map(node).collect(), ..blob(9) }
}

/// Registers nodes numbered from 1, ten per subnet.
fn cluster(nodes: u128) -> (Holders, Vec<Told>) {
    let mut holders = Holders::default();
    let begin = |number| holders.begin(node(number), &format!("10.0.{}.1:2377", number / 10));
    let told = (1..=nodes).map(begin).collect();
    (holders, told)
}

fn ids(sources: &[Source]) -> Vec<u128> {
    sources.iter().map(|source| source.node.bits()).collect()
}

#[test]
fn only_first_node_uses_registry_and_load_is_spread() {
    let (mut holders, _) = cluster(100);
    let mut given = BTreeMap::<u128, usize>::new();
    for number in 1..=100 {
        let sources = holders.seek(node(number), &blob(9), number * 0x9e37_79b9_7f4a_7c15, NOW);
        assert_eq!(sources.is_empty(), number == 1, "{number}");
        for source in ids(&sources) {
            assert!(source < number, "{number} waits for later node {source}");
            *given.entry(source).or_default() += 1;
        }
    }
    let most = given.values().max().copied().unwrap();
    assert!(most <= 4 * SOURCES, "one node serves {most} downloads");

    // If the first node is lost, the second takes over, regardless of the order in which nodes
    // retry.
    let told = holders.nodes[&node(1)].told;
    holders.end(node(1), told);
    let without = (2..=100)
        .rev()
        .filter(|number| holders.seek(node(*number), &avoiding(&[1]), number * 77, NOW).is_empty());
    assert_eq!(without.collect::<Vec<_>>(), [2]);
}

#[test]
fn image_holders_serve_all_blobs_nearest_first() {
    let (mut holders, told) = cluster(30);
    for number in [12, 25, 28] {
        let told = told[number as usize - 1];
        holders.note(node(number), told, [key(1)].into_iter(), std::iter::empty());
    }
    let sources = holders.seek(node(21), &blob(9), 5, NOW);
    let mut near = ids(&sources[..2]);
    near.sort_unstable();
    assert_eq!((near, sources[2].node), (vec![25, 28], node(12)));
    assert_eq!(sources[2].address, "10.0.1.1:2377");
    assert_eq!(ids(&holders.seek(node(21), &avoiding(&[25, 28]), 5, NOW)), [12]);

    // Node 25 removes the image, and node 28 reports from a stale session.
    holders.note(node(25), told[24], std::iter::empty(), [key(1)].into_iter());
    holders.begin(node(28), "");
    holders.note(node(28), told[27], [key(1)].into_iter(), std::iter::empty());
    holders.end(node(28), told[27]);
    assert_eq!(ids(&holders.seek(node(21), &blob(9), 5, NOW)), [12]);
    assert!(holders.nodes.contains_key(&node(28)));
}

#[test]
fn completed_download_is_source_until_expiry() {
    let (mut holders, told) = cluster(3);
    assert!(holders.seek(node(1), &blob(9), 0, NOW).is_empty());
    assert_eq!(ids(&holders.seek(node(2), &blob(9), 0, NOW)), [1]);
    holders.ended(node(2), key(9), true, NOW);
    assert_eq!(
        ids(&holders.seek(node(1), &blob(9), 0, NOW)),
        [2],
        "a later node with the complete blob is a valid source"
    );
    holders.ended(node(1), key(9), false, NOW);
    assert_eq!(ids(&holders.seek(node(3), &blob(9), 0, REMEMBERED / 2)), [2]);
    holders.ended(node(3), key(9), false, REMEMBERED / 2);
    assert!(holders.seek(node(3), &blob(9), 0, REMEMBERED).is_empty());
    holders.end(node(3), told[2]);
    assert!(holders.lines.is_empty() && holders.done.is_empty());
    assert!(holders.nodes.values().all(|member| member.busy == 0 && member.places.is_empty()));
}

#[test]
fn registry_failure_moves_node_to_end_of_queue() {
    let (mut holders, _) = cluster(3);
    assert!(holders.seek(node(1), &blob(9), 0, NOW).is_empty());
    assert_eq!(ids(&holders.seek(node(2), &blob(9), 0, NOW)), [1]);
    let last = Wanted { is_last: true, ..blob(9) };
    assert_eq!(ids(&holders.seek(node(1), &last, 0, NOW)), [2]);
    assert!(holders.seek(node(2), &avoiding(&[1]), 0, NOW).is_empty(), "node 2 is now first in the queue");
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
        first(id, spec.clone(), None, "web", context).put(store, context, changes);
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
    let needed = Needed::of(&cluster_store.store);
    let key = |number| ContentKey::of(&digest(number)).unwrap();
    assert_eq!(needed.documents, [key(1), key(2)].into());
    assert_eq!(needed.names, ["docker.io/team/tools:latest".to_owned()].into());

    let (mut holders, told) = cluster(3);
    let mut needs = |number: u128, image| {
        let has = holders.images.get(&key(image)).is_some_and(|all| all.contains(&node(number)));
        if !has {
            let told = told[number as usize - 1];
            holders.note(node(number), told, [key(image)].into_iter(), std::iter::empty());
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
    assert_eq!(Needed::of(&cluster_store.store), Needed::default(), "a removed service needs no images");
}

#[test]
fn keys_round_trip_through_pack() {
    let digest = "sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    let key = ContentKey::of(digest).unwrap();
    let packed = ContentKey::pack([key, ContentKey(1)]);
    assert_eq!(packed[..2], [0x9f, 0x86]);
    let read: Vec<_> = ContentKey::unpack(&packed).collect();
    assert_eq!(read, [key, ContentKey(1)]);
    assert_eq!(ContentKey::unpack(&packed[..17]).count(), 1);
    for wrong in ["", "sha256:", "sha256:9f86", "9f86d081884c7d659a2feaa0c55ad015", "sha256:é"] {
        assert_eq!(ContentKey::of(wrong), None, "{wrong}");
    }
}
