//! Pulls the images of an update before it reaches this node's tasks.

use shoal_image::Image;
use shoal_proto::v1::Task;
use tokio_util::task::AbortOnDropHandle;

use super::container::{credentials, image_with};
use super::file_images;
use crate::container::image_mounts;
use crate::node::Node;

/// The pulls for the node's upcoming tasks.
#[derive(Default)]
pub(super) struct Prefetch {
    pulls: Vec<Pull>,
}

struct Pull {
    template: Task,
    _work: AbortOnDropHandle<()>,
}

impl Prefetch {
    /// Starts one attempt for each new template, and cancels the pulls that are no longer needed.
    pub(super) fn assign(&mut self, node: &Node, templates: &[Task]) {
        self.pulls.retain(|pull| templates.contains(&pull.template));

        for template in templates {
            if !self.pulls.iter().any(|pull| pull.template == *template) {
                let work = shoal_spawn::task(attempt(node.clone(), template.clone()));
                let template = template.clone();
                self.pulls.push(Pull { template, _work: AbortOnDropHandle::new(work) });
            }
        }
    }
}

/// Pulls the template's images. A failure is left to the real task, which repeats the pull and
/// reports the error.
async fn attempt(node: Node, template: Task) {
    if let Err(error) = pull_images(&node, &template).await {
        tracing::debug!(service = template.service_name, %error, "cannot pull an image in advance");
    }
}

/// Returns the image of a task template and the images that it mounts, pulling them as needed.
pub(super) async fn pull_images(node: &Node, template: &Task) -> anyhow::Result<Vec<Image>> {
    let spec = template.spec().container();
    let mut images = vec![image_with(node, template, node.task_registry_auth(template)).await?];

    for name in image_mounts::mounted(spec) {
        images.push(image_mounts::ensure(node, name, &credentials(node, template, name)).await?);
    }
    for name in spec.file_images() {
        images.push(file_images::ensure(node, template, name).await?);
    }
    Ok(images)
}
