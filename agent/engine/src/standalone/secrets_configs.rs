//! Secrets and configs for a standalone container modeled on a service's first task (`run --like`).
//!
//! They are never written to disk. Each start takes them from a local task, the local manager or
//! the request that created the container. They are never fetched from other nodes, so a compromised
//! worker cannot obtain the secrets of services that run elsewhere.

use anyhow::anyhow;
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount;
use shoal_image::Snapshot;
use shoal_proto::v1::{ContainerSpec, Payload, PayloadKind, PayloadReference, Task, TaskSpec};
use shoal_runtime::Namespaces;

use super::{StandaloneContainer, StandaloneContainers, StandaloneError, lock};
use crate::container;
use crate::task::{file_images, secrets_configs};

/// Slot number of a service's first task.
const SLOT: u64 = 1;

impl StandaloneContainers {
    /// Checks at creation that all referenced secrets and configs are available on this node or
    /// in `sent`.
    pub(super) fn check_payloads(
        &self,
        spec: &ContainerSpec,
        sent: &[Payload],
    ) -> Result<(), StandaloneError> {
        for used in spec.payloads.iter().filter(|used| !used.merge) {
            self.payload(used, sent)
                .map_err(|error| StandaloneError::Conflict(error.to_string()))?;
        }
        Ok(())
    }

    fn payload(&self, used: &PayloadReference, sent: &[Payload]) -> anyhow::Result<Payload> {
        let id = &used.payload_id;
        let found = self.node().payloads.get(id).or_else(|| (self.shared.manager_payload)(id));
        let found = found.or_else(|| sent.iter().find(|payload| payload.id == *id).cloned());
        let is_allowed = |payload: &Payload| {
            let kind = payload.spec.as_ref().map(|spec| spec.kind());
            // Registry credentials and other payload kinds must never be exposed to containers.
            matches!(kind, Some(PayloadKind::Secret | PayloadKind::Config | PayloadKind::Files))
        };
        found.filter(is_allowed).ok_or_else(|| {
            anyhow!(
                "{} {} is not available on this node: no local task or manager has this version; \
                 recreate the container on a manager",
                used.kind(),
                used.name
            )
        })
    }

    /// Prepares the secrets and configs of a starting container. See [`secrets_configs::inject`].
    pub(super) async fn inject_payloads(
        &self,
        standalone: &StandaloneContainer,
        spec: &mut ContainerSpec,
        image: &ImageConfiguration,
        snapshot: &Snapshot,
        namespaces: &Namespaces,
    ) -> anyhow::Result<Vec<Mount>> {
        if spec.payloads.is_empty() {
            return Ok(Vec::new());
        }

        let node = self.node();
        let record = standalone.record();
        let range = container::id_mapping(node, &record.id, spec, namespaces)?;
        let user = secrets_configs::user(node, spec, image, snapshot).await;
        let config = record.config.clone().unwrap_or_default();
        let task = Task {
            id: record.id.clone(),
            service_id: config.service_id,
            service_name: config.service_name,
            slot: SLOT,
            image_limits: record.image_limits.clone(),
            spec: Some(TaskSpec { container: Some(spec.clone()), ..TaskSpec::default() }),
            ..Task::default()
        };
        file_images::create_copies(node, &task, &spec.payloads, user, range).await?;

        let sent = lock(&standalone.sent_payloads).clone();
        secrets_configs::inject(node, &task, spec, user, range, &|used| self.payload(used, &sent))
    }
}
