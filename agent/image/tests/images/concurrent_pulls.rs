//! A hundred nodes that need the same image in the same moment: with the choice of sources and the transfers of agents, over
//! real blobs.

use std::sync::Arc;

use futures_util::future::join_all;
use shoal_image::{Digest, Reference};

use crate::image_fixtures::{Built, big, image};
use crate::mock_registry::{Fault, Server};
use crate::peer_fixture::{Network, Node};
use crate::{no_root, reference, wait};

const NODES: u128 = 100;

/// An image of two layers, the larger one in several parts.
fn app(server: &Server) -> (Built, Digest, Reference) {
    let built = image(&[big(1, 3 << 20), big(2, 100_000)]);
    server.push("app", "1", &built);
    let name = reference(&server.name(&format!("app:1@{}", built.digest())));
    let layer = Digest::of(&built.layers[0].blob);
    (built, layer, name)
}

async fn nodes(network: &Network) -> Vec<Arc<Node>> {
    join_all((1..=NODES).map(|number| async move { Arc::new(network.node(number).await) })).await
}

fn most_asked(server: &Server, built: &Built) -> usize {
    let mut paths: Vec<_> =
        built.blobs().map(|blob| format!("app/blobs/{}", Digest::of(blob))).collect();
    paths.push(format!("app/manifests/{}", built.digest()));
    paths.iter().map(|path| server.asked(path)).max().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_serves_a_crowd_each_blob_once() {
    if no_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let (built, layer, name) = app(&server);
    server.fault(&format!("app/blobs/{layer}"), Fault::Hold);
    let nodes = nodes(&network).await;
    let pulls = nodes.iter().map(|node| {
        let (node, name) = (Arc::clone(node), name.clone());
        tokio::spawn(async move { node.pull(&name).await })
    });
    let pulls: Vec<_> = pulls.collect();
    let all_wait = || network.seekers(&layer).len() as u128 == NODES;
    wait(all_wait, || format!("{} nodes look for it", network.seekers(&layer).len())).await;
    server.release();
    for pull in pulls {
        assert_eq!(pull.await.unwrap().unwrap(), built.id());
    }
    assert_eq!(most_asked(&server, &built), 1);
    // Some thousand parts, of which nobody has given more than his share by far.
    assert!(network.most_given() < 400, "one node has been asked {} times", network.most_given());
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_the_registry_refuses_do_not_wait_for_each_other() {
    if no_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let name = reference(&server.name(&format!("app@{}", Digest::of(b"nowhere"))));
    let nodes = join_all((1..=3).map(|number| network.node(number))).await;
    let pulls = join_all(nodes.iter().map(|node| node.pull(&name)));
    // Who waits for each other gives up after ten seconds, four times.
    let pulled = tokio::time::timeout(std::time::Duration::from_secs(25), pulls).await;
    assert!(pulled.expect("they wait for each other").iter().all(Result::is_err));
}

#[tokio::test(flavor = "multi_thread")]
async fn when_the_node_is_lost_that_brings_a_layer_another_one_goes_on() {
    if no_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let (built, layer, name) = app(&server);
    server.fault(&format!("app/blobs/{layer}"), Fault::Hold);
    let nodes = nodes(&network).await;
    let mut pulls: Vec<_> = nodes
        .iter()
        .map(|node| {
            let (node, name) = (Arc::clone(node), name.clone());
            (node.id, tokio::spawn(async move { node.pull(&name).await }))
        })
        .collect();
    let all_wait = || network.seekers(&layer).len() as u128 == NODES;
    wait(all_wait, || format!("{} nodes look for it", network.seekers(&layer).len())).await;
    let first = network.sent_away(&layer);
    assert_eq!(first.len(), 1);
    let at = pulls.iter().position(|(node, _)| *node == first[0]).unwrap();
    network.lose(first[0]);
    pulls.remove(at).1.abort();
    for (_, pull) in pulls {
        assert_eq!(pull.await.unwrap().unwrap(), built.id());
    }
    assert_eq!(most_asked(&server, &built), 2, "once by the lost one, and once more");
}
