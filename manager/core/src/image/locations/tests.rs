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

/// Nodes from 1 on, ten to a subnet.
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
fn of_a_crowd_one_is_sent_to_nobody_and_the_work_is_spread() {
    let (mut holders, _) = cluster(100);
    let mut given = BTreeMap::<u128, usize>::new();
    for number in 1..=100 {
        let sources = holders.seek(node(number), &blob(9), number * 0x9e37_79b9_7f4a_7c15, NOW);
        assert_eq!(sources.is_empty(), number == 1, "{number}");
        for source in ids(&sources) {
            assert!(source < number, "{number} waits for {source}, who came later");
            *given.entry(source).or_default() += 1;
        }
    }
    let most = given.values().max().copied().unwrap();
    assert!(most <= 4 * SOURCES, "one has to serve {most}");

    // The first is lost: those behind it rely on the next, in whatever order they find out.
    let told = holders.nodes[&node(1)].told;
    holders.end(node(1), told);
    let without = (2..=100)
        .rev()
        .filter(|number| holders.seek(node(*number), &avoiding(&[1]), number * 77, NOW).is_empty());
    assert_eq!(without.collect::<Vec<_>>(), [2]);
}

#[test]
fn who_has_the_image_is_asked_for_all_its_blobs_the_neighbour_first() {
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

    // One that has it no more, and one whose session is another by now.
    holders.note(node(25), told[24], std::iter::empty(), [key(1)].into_iter());
    holders.begin(node(28), "");
    holders.note(node(28), told[27], [key(1)].into_iter(), std::iter::empty());
    holders.end(node(28), told[27]);
    assert_eq!(ids(&holders.seek(node(21), &blob(9), 5, NOW)), [12]);
    assert!(holders.nodes.contains_key(&node(28)));
}

#[test]
fn who_has_got_a_blob_is_asked_for_it_for_a_while_and_nothing_is_left_of_it() {
    let (mut holders, told) = cluster(3);
    assert!(holders.seek(node(1), &blob(9), 0, NOW).is_empty());
    assert_eq!(ids(&holders.seek(node(2), &blob(9), 0, NOW)), [1]);
    holders.ended(node(2), key(9), true, NOW);
    assert_eq!(
        ids(&holders.seek(node(1), &blob(9), 0, NOW)),
        [2],
        "it has it, though it came later"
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
fn whom_the_registry_fails_is_sent_to_those_behind_it() {
    let (mut holders, _) = cluster(3);
    assert!(holders.seek(node(1), &blob(9), 0, NOW).is_empty());
    assert_eq!(ids(&holders.seek(node(2), &blob(9), 0, NOW)), [1]);
    let last = Wanted { is_last: true, ..blob(9) };
    assert_eq!(ids(&holders.seek(node(1), &last, 0, NOW)), [2]);
    assert!(holders.seek(node(2), &avoiding(&[1]), 0, NOW).is_empty(), "now it is the first");
}

#[test]
fn two_nodes_keep_an_image_that_a_kept_revision_is_pinned_to() {
    let digest = |number: u8| format!("sha256:{number:064x}");
    // All differ in their beginning alone.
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
    // Each node has its own of that name.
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
    assert!(needs(3, 1) && needs(2, 1), "one may be lost");
    assert!(needs(1, 1) && needs(2, 1) && !needs(3, 1));
    assert!(!needs(3, 3), "no service needs it");
    let is_needed = |name: &str| {
        holders.is_needed(node(3), &[key(3)], &[format!("docker.io/team/{name}")], &needed)
    };
    assert!(is_needed("tools:latest") && !is_needed("tools:2"));

    let mut removed = (**cluster_store.store.service(id).unwrap()).clone();
    removed.removing = true;
    cluster_store.put(removed);
    assert_eq!(Needed::of(&cluster_store.store), Needed::default(), "nobody goes back to it");
}

#[test]
fn keys_are_read_as_they_were_packed() {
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
