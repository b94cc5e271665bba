//! Secrets and configs of a container that is like a service's first task. They are never on this node's disk: at each start
//! they come from a task here that has them too, or from the manager here. No other node is asked for them: who has
//! taken over a worker is not to get what is for services that run elsewhere.

use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount;
use shoal_image::Snapshot;
use shoal_proto::v1::{
    ContainerRecord, ContainerSpec, Payload, PayloadKind, PayloadReference, Task, TaskSpec,
};
use shoal_runtime::Namespaces;

use super::{SingleError, Singles};
use crate::engine::container;
use crate::engine::task::payloads;

/// The first one's.
const SLOT: u64 = 1;

impl Singles {
    /// Before a container is made that could not start.
    pub(super) fn check_payloads(&self, spec: &ContainerSpec) -> Result<(), SingleError> {
        for used in &spec.payloads {
            self.payload(used).map_err(SingleError::Conflict)?;
        }
        Ok(())
    }

    fn payload(&self, used: &PayloadReference) -> Result<Payload, String> {
        let id = &used.payload_id;
        let found = self.node().payloads.get(id).or_else(|| self.shared.role.payload(id));
        let is_it = |payload: &Payload| {
            let kind = payload.spec.as_ref().map(|spec| spec.kind());
            // Logins and the like are kept as secrets are, and are not for containers.
            matches!(kind, Some(PayloadKind::Secret | PayloadKind::Config | PayloadKind::Files))
        };
        found.filter(is_it).ok_or_else(|| {
            format!(
                "{} {} can't be had on this node: no task here is given this version of it, nor does a manager here \
                 have it; make the container anew on a manager",
                used.kind(),
                used.name
            )
        })
    }

    /// Gives a container that starts what it is to have, as [`payloads::give`].
    pub(super) async fn give(
        &self,
        record: &ContainerRecord,
        spec: &mut ContainerSpec,
        image: &ImageConfiguration,
        snapshot: &Snapshot,
        namespaces: &Namespaces,
    ) -> Result<Vec<Mount>, String> {
        if spec.payloads.is_empty() {
            return Ok(Vec::new());
        }
        let node = self.node();
        let range = container::ids(node, &record.id, spec, namespaces)?;
        let user = payloads::user(node, spec, image, snapshot).await;
        let config = record.config.clone().unwrap_or_default();
        let task = Task {
            id: record.id.clone(),
            service_id: config.service_id,
            service_name: config.service_name,
            slot: SLOT,
            spec: Some(TaskSpec { container: Some(spec.clone()), ..TaskSpec::default() }),
            ..Task::default()
        };
        payloads::give(node, &task, spec, (user, range), &|used| self.payload(used))
    }
}
