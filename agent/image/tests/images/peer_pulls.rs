//! Tests for pulling images from peers, including malicious peers.

use std::time::{Duration, Instant};

use shoal_image::{ImageError, ImportOptions, PruneOptions, RegistryCredentials};

use crate::image_fixtures::{LayerCompression, big, image, layer, tar};
use crate::mock_registry::Server;
use crate::peer_fixture::{Network, Node, PeerBehavior};
use crate::{reference, skip_without_root};

/// Creates a node with an imported image that no registry has. Returns the node and the image's
/// pinned reference.
async fn node_with_local_image(
    network: &Network,
    server: &Server,
) -> (Node, shoal_image::Reference) {
    let node = network.node(1).await;
    let tag = reference(&server.name("made:1"));
    let file = "0123456789".repeat(300_000);
    let archive = tar(&[("file", &file)]);
    node.store.import(&archive[..], ImportOptions::new(tag.clone())).await.unwrap();
    let digest = node.store.pin(&tag, &RegistryCredentials::default()).await.unwrap().digest;
    network.announce(&node, std::slice::from_ref(&digest));
    (node, reference(&format!("{tag}@{digest}")))
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_locally_created_image_from_peer() {
    if skip_without_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let (origin, name) = node_with_local_image(&network, &server).await;
    let other = network.node(2).await;
    let id = other.pull(&name).await.unwrap();
    assert!(origin.store.resolve(id.as_str()).await.unwrap().is_some());
    assert!(server.authorizations().is_empty(), "the registry should receive no requests");
    // The tag resolves on the second node although the registry does not have it.
    other.store.adopt_tag(&name).await.unwrap();
    let tag = name.without_digest().unwrap();
    let pinned = other.store.pin(&tag, &RegistryCredentials::default()).await.unwrap();
    assert_eq!(Some(&pinned.digest), name.digest());

    network.disconnect(origin.id);
    network.disconnect(other.id);
    let alone = network.node(3).await.pull(&name).await.unwrap_err();
    assert!(matches!(alone, ImageError::Unavailable(_)), "{alone}");
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_serves_layer_in_its_stored_compression() {
    if skip_without_root() {
        return;
    }
    // The blob digest of an uncompressed layer equals its diff ID.
    for forms in [
        [LayerCompression::Zstd, LayerCompression::Gzip],
        [LayerCompression::Gzip, LayerCompression::Plain],
    ] {
        let (server, network) = (Server::start().await, Network::new());
        let [earlier, wanted] = forms.map(|packed| image(&[layer(&[("file", "text")], packed)]));
        server.push("earlier", "1", &earlier);
        server.push("app", "1", &wanted);
        let name = reference(&format!("{}@{}", server.name("app"), wanted.digest()));
        let first = network.node(1).await;
        first.pull(&reference(&server.name("earlier:1"))).await.unwrap();
        first.pull(&name).await.unwrap();
        network.announce(&first, &[wanted.digest()]);
        let named = shoal_image::Digest::of(&wanted.layers[0].blob);
        let served = first
            .store
            .serve_part(&first.store.resolve_peer_blob(named, false), 0, 1, async {})
            .await;
        assert!(
            served.unwrap().is_none(),
            "a request for an exact blob must not return a different blob"
        );
        drop(server);
        let second = network.node(2).await;
        assert_eq!(second.pull(&name).await.unwrap(), wanted.id());
        assert_eq!(second.store.verify(None).await.unwrap(), []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_keeps_service_images_and_reports_removals() {
    if skip_without_root() {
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
    let reported = network.removed();
    let reported: Vec<_> =
        reported.iter().map(|image| (&image.id, &image.untagged[..], image.is_deleted)).collect();
    let names = ["other:1".to_owned(), "spare:1".to_owned()];
    assert_eq!(reported, [(&other, &names[..1], true), (&spare, &names[1..], true)]);

    // Without a manager, prune cannot know which images are in use. Removal by name still works.
    drop(network);
    let refused = node.store.prune(all).await.unwrap_err();
    assert!(matches!(refused, ImageError::NoManager), "{refused}");
    node.store.remove("needed:1", false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn malicious_peers_only_delay_pull() {
    if skip_without_root() {
        return;
    }
    // Each stalled peer adds a 10-second timeout.
    for (behavior, count) in
        [(PeerBehavior::Corrupt, 3), (PeerBehavior::Oversized, 3), (PeerBehavior::Stalled, 1)]
    {
        let (server, network) = (Server::start().await, Network::new());
        let (origin, name) = node_with_local_image(&network, &server).await;
        let digest = name.digest().unwrap().clone();
        let mut bad_peers = Vec::new();
        for number in 2..2 + count {
            let bad_peer = network.node(number).await;
            bad_peer.pull(&name).await.unwrap();
            network.announce(&bad_peer, std::slice::from_ref(&digest));
            bad_peers.push(bad_peer);
        }
        bad_peers.iter().for_each(|bad_peer| network.set_behavior(bad_peer, behavior));
        let began = Instant::now();
        let node = network.node(9).await;
        let id = node.pull(&name).await.expect("an honest peer has the image");
        assert!(origin.store.resolve(id.as_str()).await.unwrap().is_some());
        assert!(began.elapsed() < Duration::from_secs(45), "{behavior:?}: {:?}", began.elapsed());
        assert_eq!(node.store.verify(None).await.unwrap(), []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn falls_back_to_registry_when_all_peers_are_malicious() {
    if skip_without_root() {
        return;
    }
    for behavior in [PeerBehavior::Corrupt, PeerBehavior::Truncated] {
        let (server, network) = (Server::start().await, Network::new());
        let built = image(&[big(1, 2 << 20)]);
        let small = image(&[layer(&[("file", "text")], LayerCompression::Gzip)]);
        let bad_peer = network.node(1).await;
        let mut names = Vec::new();
        for image in [&built, &small] {
            server.push("app", "1", image);
            let name = reference(&server.name(&format!("app@{}", image.digest())));
            bad_peer.pull(&name).await.unwrap();
            names.push(name);
        }
        network.announce(&bad_peer, &[built.digest(), small.digest()]);
        network.set_behavior(&bad_peer, behavior);
        let node = network.node(2).await;
        let pull = tokio::time::timeout(Duration::from_secs(25), node.pull(&names[0]));
        assert_eq!(
            pull.await.expect("the pull should not wait for the malicious peer").unwrap(),
            built.id()
        );
        assert_eq!(node.store.verify(None).await.unwrap(), []);
        // The malicious peer is still used if it is the only source.
        drop(server);
        assert_eq!(node.pull(&names[1]).await.unwrap(), small.id());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_hub_is_not_queried_for_a_locally_built_image() {
    let network = Network::new();
    let node = network.node(1).await;
    let name = crate::reference(&format!("app:1@{}", shoal_image::Digest::of(b"lost")));
    let credentials =
        RegistryCredentials::default().for_origin(shoal_proto::v1::ImageOrigin::Local);
    let error = node.store.pull(&name, &crate::amd64(), &credentials, |_| ()).await.unwrap_err();
    assert!(matches!(error, ImageError::NoReplica(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_continues_from_another_peer_after_a_crash() {
    if skip_without_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let (_origin, name) = node_with_local_image(&network, &server).await;
    let crashing = network.node(2).await;
    let id = crashing.pull(&name).await.unwrap();
    network.set_behavior(&crashing, PeerBehavior::Crashing);
    let node = network.node(3).await;
    assert_eq!(node.pull(&name).await.unwrap(), id);
    assert!(node.store.verify(None).await.unwrap().is_empty());
}
