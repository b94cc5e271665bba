//! Images that only other nodes have, and nodes of bad faith among them.

use std::time::{Duration, Instant};

use shoal_image::{ImageError, ImportOptions, Logins, PruneOptions};

use crate::image_fixtures::{Packed, big, image, layer, tar};
use crate::mock_registry::Server;
use crate::peer_fixture::{Faith, Network, Node};
use crate::{no_root, reference};

/// A node with an image that was made there, and the name that others know it by. No registry has it.
async fn made(network: &Network, server: &Server) -> (Node, shoal_image::Reference) {
    let node = network.node(1).await;
    let tag = reference(&server.name("made:1"));
    let file = "0123456789".repeat(300_000);
    let archive = tar(&[("file", &file)]);
    node.store.import(&archive[..], ImportOptions::new(tag.clone())).await.unwrap();
    let digest = node.store.pin(&tag, &Logins::default()).await.unwrap().digest;
    network.tell(&node, std::slice::from_ref(&digest));
    (node, reference(&format!("{tag}@{digest}")))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_was_made_on_a_node_comes_from_there() {
    if no_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let (maker, name) = made(&network, &server).await;
    let other = network.node(2).await;
    let id = other.pull(&name).await.unwrap();
    assert!(maker.store.resolve(id.as_str()).await.unwrap().is_some());
    assert!(server.authorizations().is_empty(), "no registry is asked");
    // Known there by its tag, though its registry does not have it.
    other.store.adopt_tag(&name).await.unwrap();
    let tag = name.without_digest().unwrap();
    let pinned = other.store.pin(&tag, &Logins::default()).await.unwrap();
    assert_eq!(Some(&pinned.digest), name.digest());

    network.lose(maker.id);
    network.lose(other.id);
    let alone = network.node(3).await.pull(&name).await.unwrap_err();
    assert!(matches!(alone, ImageError::Nowhere(_)), "{alone}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_is_passed_on_in_the_form_that_a_node_has_it_in() {
    if no_root() {
        return;
    }
    // A plain layer's blob has the layer's own digest.
    for forms in [[Packed::Zstd, Packed::Gzip], [Packed::Gzip, Packed::Plain]] {
        let (server, network) = (Server::start().await, Network::new());
        let [earlier, wanted] = forms.map(|packed| image(&[layer(&[("file", "text")], packed)]));
        server.push("earlier", "1", &earlier);
        server.push("app", "1", &wanted);
        let name = reference(&format!("{}@{}", server.name("app"), wanted.digest()));
        let first = network.node(1).await;
        first.pull(&reference(&server.name("earlier:1"))).await.unwrap();
        first.pull(&name).await.unwrap();
        network.tell(&first, &[wanted.digest()]);
        let named = shoal_image::Digest::of(&wanted.layers[0].blob);
        let given =
            first.store.give_part(&first.store.meant_blob(named, false), 0, 1, async {}).await;
        assert!(given.unwrap().is_none(), "who names a blob gets no other");
        drop(server);
        let second = network.node(2).await;
        assert_eq!(second.pull(&name).await.unwrap(), wanted.id());
        assert_eq!(second.store.verify(None).await.unwrap(), []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_services_need_is_not_pruned_and_what_goes_is_told() {
    if no_root() {
        return;
    }
    let network = Network::new();
    let node = network.node(1).await;
    for name in ["needed:1", "spare:1", "other:1"] {
        let archive = tar(&[("file", name)]);
        node.store.import(&archive[..], ImportOptions::new(reference(name))).await.unwrap();
    }
    let id = async |name: &str| node.store.resolve(name).await.unwrap().unwrap().id;
    let (needed, spare, other) = (id("needed:1").await, id("spare:1").await, id("other:1").await);
    network.need(&reference("needed:1"));
    node.store.remove("other:1", false).await.unwrap();
    let all = PruneOptions { all: true, ..PruneOptions::default() };
    let pruned = node.store.prune(all.clone()).await.unwrap();
    assert_eq!(
        (&pruned.removed.deleted[..], &pruned.needed[..]),
        (&[spare.clone()][..], &[needed][..])
    );
    let told = network.removed();
    let told: Vec<_> =
        told.iter().map(|one| (&one.id, &one.untagged[..], one.is_deleted)).collect();
    let names = ["other:1".to_owned(), "spare:1".to_owned()];
    assert_eq!(told, [(&other, &names[..1], true), (&spare, &names[1..], true)]);

    // Nobody can say any more what is needed. By its name it goes all the same.
    drop(network);
    let refused = node.store.prune(all).await.unwrap_err();
    assert!(matches!(refused, ImageError::NoManager), "{refused}");
    node.store.remove("needed:1", false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_bad_faith_cost_time_and_no_image() {
    if no_root() {
        return;
    }
    // One that says nothing costs ten seconds.
    for (faith, count) in [(Faith::Wrong, 3), (Faith::Endless, 3), (Faith::Stalled, 1)] {
        let (server, network) = (Server::start().await, Network::new());
        let (maker, name) = made(&network, &server).await;
        let digest = name.digest().unwrap().clone();
        let mut liars = Vec::new();
        for number in 2..2 + count {
            let liar = network.node(number).await;
            liar.pull(&name).await.unwrap();
            network.tell(&liar, std::slice::from_ref(&digest));
            liars.push(liar);
        }
        liars.iter().for_each(|liar| network.set(liar, faith));
        let began = Instant::now();
        let node = network.node(9).await;
        let id = node.pull(&name).await.expect("one has it");
        assert!(maker.store.resolve(id.as_str()).await.unwrap().is_some());
        assert!(began.elapsed() < Duration::from_secs(45), "{faith:?}: {:?}", began.elapsed());
        assert_eq!(node.store.verify(None).await.unwrap(), []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn when_all_others_lie_the_registry_is_there() {
    if no_root() {
        return;
    }
    for faith in [Faith::Wrong, Faith::Short] {
        let (server, network) = (Server::start().await, Network::new());
        let built = image(&[big(1, 2 << 20)]);
        let small = image(&[layer(&[("file", "text")], Packed::Gzip)]);
        let liar = network.node(1).await;
        let mut names = Vec::new();
        for image in [&built, &small] {
            server.push("app", "1", image);
            let name = reference(&server.name(&format!("app@{}", image.digest())));
            liar.pull(&name).await.unwrap();
            names.push(name);
        }
        network.tell(&liar, &[built.digest(), small.digest()]);
        network.set(&liar, faith);
        let node = network.node(2).await;
        let pull = tokio::time::timeout(Duration::from_secs(25), node.pull(&names[0]));
        assert_eq!(pull.await.expect("it is not waited for").unwrap(), built.id());
        assert_eq!(node.store.verify(None).await.unwrap(), []);
        // What nobody else has comes from the liar all the same.
        drop(server);
        assert_eq!(node.pull(&names[1]).await.unwrap(), small.id());
    }
}
