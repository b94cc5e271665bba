//! Prepares the standby of a mirror for a failover: pulls and pins the images of the volume's
//! users, and reports what would keep them from starting.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use shoal_findings::{Finding, HostCheck};
use shoal_proto::backoff::Backoff;
use shoal_proto::v1::{MountType, Task};
use tokio_util::task::AbortOnDropHandle;

use super::prefetch;
use crate::node::Node;

/// Prefix of the empty snapshots that keep the images from being evicted or pruned.
const PIN_PREFIX: &str = "standby-";
/// First delay after a failure. It doubles up to [`MAX_RETRY_INTERVAL`].
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(120);

/// The task templates of this node, and the work on them.
#[derive(Default)]
pub(super) struct Standby {
    templates: Arc<[Task]>,
    work: Option<AbortOnDropHandle<()>>,
}

impl Standby {
    /// Starts over in the background if the templates have changed.
    pub(super) fn assign(&mut self, node: &Node, templates: &Arc<[Task]>) {
        if self.templates != *templates {
            self.templates = Arc::clone(templates);
            drop(self.work.take());
            let work = shoal_spawn::task(run(node.clone(), Arc::clone(templates)));
            self.work = Some(AbortOnDropHandle::new(work));
        }
    }
}

/// Retries until all templates are prepared, and unpins the images that none of them uses.
async fn run(node: Node, templates: Arc<[Task]>) {
    let mut pending = templates.to_vec();
    let mut pins = BTreeSet::new();
    let mut backoff = Backoff::new(RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    loop {
        let mut findings = Vec::new();
        for task in std::mem::take(&mut pending) {
            if let Err(error) = prepare(&node, &task, &mut pins).await {
                let finding = HostCheck::Container.warning(
                    format!("{} could not start here after a failover: {error}", task.service_name),
                    "make its images and host paths available on this node, the mirror's standby",
                );
                findings.push(Finding { standby_service: task.service_name.clone(), ..finding });
                pending.push(task);
            }
        }
        shoal_findings::set("standby-tasks", findings);

        for pin in node.images.snapshots_with_prefix(PIN_PREFIX) {
            if !pins.contains(&pin)
                && let Err(error) = node.images.remove_snapshot(&pin).await
            {
                tracing::warn!(pin, %error, "cannot unpin the image of a former standby");
            }
        }
        if pending.is_empty() {
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Pulls and pins the task's images, adds them to `pins`, and checks that its host paths exist.
async fn prepare(node: &Node, task: &Task, pins: &mut BTreeSet<String>) -> anyhow::Result<()> {
    for image in &prefetch::pull_images(node, task).await? {
        let pin = format!("{PIN_PREFIX}{}", image.id.short());
        node.images.prepare_snapshot(&pin, image).await?;
        pins.insert(pin);
    }

    for mount in &task.spec().container().mounts {
        // A template can only be expanded for a real task.
        if mount.r#type() == MountType::Bind && !mount.source.contains("{{") {
            let path = mount.source.clone();
            let exists = shoal_spawn::blocking(move || std::fs::exists(path)).await??;
            ensure!(exists, "the host path {} does not exist", mount.source);
        }
    }
    Ok(())
}
