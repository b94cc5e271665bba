//! Tests in which 100 nodes pull the same image at once, using the agent's source selection and
//! transfer code on real blobs.

use std::sync::Arc;

use futures_util::future::join_all;
use shoal_image::{Digest, Reference};

use crate::image_fixtures::{TestImage, big, image};
use crate::mock_registry::{Fault, Server};
use crate::peer_fixture::{Network, Node};
use crate::{reference, skip_without_root, wait};

const NODES: u128 = 100;

/// Pushes an image with two layers. The larger layer is transferred in several chunks.
fn app(server: &Server) -> (TestImage, Digest, Reference) {
    let built = image(&[big(1, 3 << 20), big(2, 100_000)]);
    server.push("app", "1", &built);
    let name = reference(&server.name(&format!("app:1@{}", built.digest())));
    let layer = Digest::of(&built.layers[0].blob);
    (built, layer, name)
}

async fn nodes(network: &Network) -> Vec<Arc<Node>> {
    join_all((1..=NODES).map(|number| async move { Arc::new(network.node(number).await) })).await
}

fn max_request_count(server: &Server, built: &TestImage) -> usize {
    let mut paths: Vec<_> =
        built.blobs().map(|blob| format!("app/blobs/{}", Digest::of(blob))).collect();
    paths.push(format!("app/manifests/{}", built.digest()));
    paths.iter().map(|path| server.request_count(path)).max().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_serves_each_blob_once_to_concurrent_nodes() {
    if skip_without_root() {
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
    let all_wait = || network.requesters(&layer).len() as u128 == NODES;
    wait(all_wait, || {
        format!("{} nodes are waiting for the layer", network.requesters(&layer).len())
    })
    .await;
    server.release();
    for pull in pulls {
        assert_eq!(pull.await.unwrap().unwrap(), built.id());
    }
    assert_eq!(max_request_count(&server, &built), 1);
    // About a thousand chunks are transferred. No node should serve far more than its share.
    assert!(
        network.max_chunks_served() < 400,
        "one node served {} requests",
        network.max_chunks_served()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_do_not_deadlock_when_registry_rejects_pull() {
    if skip_without_root() {
        return;
    }
    let (server, network) = (Server::start().await, Network::new());
    let name = reference(&server.name(&format!("app@{}", Digest::of(b"nowhere"))));
    let nodes = join_all((1..=3).map(|number| network.node(number))).await;
    let pulls = join_all(nodes.iter().map(|node| node.pull(&name)));
    // Deadlocked nodes would only fail after four timeouts of 10 seconds each.
    let pulled = tokio::time::timeout(std::time::Duration::from_secs(25), pulls).await;
    assert!(pulled.expect("nodes should not wait for each other").iter().all(Result::is_err));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_takes_over_when_downloader_is_lost() {
    if skip_without_root() {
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
    let all_wait = || network.requesters(&layer).len() as u128 == NODES;
    wait(all_wait, || {
        format!("{} nodes are waiting for the layer", network.requesters(&layer).len())
    })
    .await;
    let first = network.registry_fallbacks(&layer);
    assert_eq!(first.len(), 1);
    let at = pulls.iter().position(|(node, _)| *node == first[0]).unwrap();
    network.disconnect(first[0]);
    pulls.remove(at).1.abort();
    for (_, pull) in pulls {
        assert_eq!(pull.await.unwrap().unwrap(), built.id());
    }
    assert_eq!(
        max_request_count(&server, &built),
        2,
        "expected one request from the lost node and one from its replacement"
    );
}
