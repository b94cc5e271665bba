//! Measures the named volumes in the background, because walking a large volume takes minutes.

use std::time::{Duration, Instant};

use crate::node::Node;

const MIN_INTERVAL: Duration = Duration::from_secs(60);
const MAX_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Length of the pause after a measurement, relative to its duration.
const PAUSE_FACTOR: u32 = 500;

/// The size of a named volume on the node's own disk.
#[derive(Debug)]
pub struct VolumeSize {
    pub name: String,
    pub bytes: u64,
    /// Full names of the services that use this copy.
    pub(super) services: Vec<String>,
}

/// Passes the result of each measurement to `publish`. Never returns.
pub(super) async fn watch(node: &Node, publish: impl Fn(Vec<VolumeSize>)) {
    loop {
        let (node, started) = (node.clone(), Instant::now());
        if let Ok(Some(sizes)) = shoal_spawn::blocking(move || measure(&node)).await {
            publish(sizes);
        }
        let pause = started.elapsed() * PAUSE_FACTOR;
        tokio::time::sleep(pause.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
    }
}

fn measure(node: &Node) -> Option<Vec<VolumeSize>> {
    let volumes = node.volumes.all().ok()?.into_iter();
    let local = volumes.filter(|volume| !volume.is_anonymous && volume.options.is_empty());
    let sizes = local.map(|volume| VolumeSize {
        bytes: node.volumes.size(&volume.name, || true),
        name: volume.name,
        services: volume.services,
    });
    Some(sizes.collect())
}
