//! The writes that put a project's files in place before its stack changes.
//!
//! A plan describes the same list that a deploy runs. The commit may still fail after a step, so no
//! step replaces or deletes data that a service or a revision uses.

#[cfg(test)]
mod tests;

use std::time::Duration;

use shoal_compose::Stack;
use shoal_proto::v1::{
    ClusterVolume, ClusterVolumeRequest, DeployStep, DeployStepKind, GetDeployStateResponse,
    StackSpec, VolumeRequest,
};
use shoal_rpc::client::Client;

use super::host_paths::HostPath;
use super::images::FileImage;
use super::merge::Merge;
use super::{Merges, ResolvedMounts, Seed, service_of};
use crate::admission::Admission;
use crate::stored_source::relative;
use crate::{DeployError, Event, EventSink, ProjectSource};

/// How long a deploy waits for the deletion of an expired volume.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);

/// One write of a deploy. See [`DeployStepKind`] for what each does.
pub(crate) enum Step<'a> {
    StoreFiles(&'a FileImage),
    /// The merges include those that mount the new volume.
    FillVolume(&'a Seed, &'a Merges),
    RecordChanges(&'a Merge),
    RecordCommit(&'a HostPath),
    ForgetPath(&'a ClusterVolume),
    DeleteVolume(&'a ClusterVolume),
}

/// What a [`Step`] needs in order to run.
pub(crate) struct StepContext<'a, S> {
    pub(crate) source: &'a S,
    pub(crate) stack: &'a Stack,
    pub(crate) admission: &'a Admission,
    /// The ID of the node for a new volume that the admission has not placed.
    pub(crate) default_node: &'a str,
    pub(crate) events: EventSink<'a>,
}

impl ResolvedMounts {
    /// Returns the steps that deploy `spec`. The uploads come first, so that the steps on existing
    /// volumes are close to the commit.
    pub(crate) fn steps<'a>(
        &'a self,
        spec: &StackSpec,
        state: &'a GetDeployStateResponse,
    ) -> Vec<Step<'a>> {
        let merges = &self.merges;
        let changed =
            merges.volumes.iter().filter(|merge| merge.has_updates() && !merge.copies.is_empty());
        let committed =
            merges.on_hosts.iter().filter(|path| path.files.is_some() && !path.nodes.is_empty());
        let expired = state.volumes.iter().filter(|record| {
            let is_needed = spec.volumes.iter().any(|volume| volume.name == record.name);
            !is_needed && state.expired_volumes.contains(&record.name)
        });

        let mut steps = Vec::from_iter(self.images.changed().map(Step::StoreFiles));
        steps.extend(self.seeds.iter().map(|seed| Step::FillVolume(seed, merges)));
        steps.extend(changed.map(Step::RecordChanges));
        steps.extend(committed.map(Step::RecordCommit));
        steps.extend(self.deleted.iter().map(Step::ForgetPath));
        steps.extend(expired.map(Step::DeleteVolume));
        steps
    }
}

/// Describes `steps` for the plan of the project in `dir`. A path that several services mount appears
/// once.
pub(crate) fn describe(steps: &[Step<'_>], dir: &str) -> Vec<DeployStep> {
    let mut described = Vec::new();
    for step in steps.iter().map(|step| step.describe(dir)) {
        if !described.contains(&step) {
            described.push(step);
        }
    }
    described
}

impl Step<'_> {
    fn describe(&self, dir: &str) -> DeployStep {
        use DeployStepKind as Kind;

        let (kind, path, volume) = match self {
            Self::StoreFiles(image) => (Kind::StoreFiles, Some(&image.path), None),
            Self::FillVolume(seed, _) => (Kind::FillVolume, Some(&seed.path), Some(&seed.volume)),
            Self::RecordChanges(merge) => {
                (Kind::RecordChanges, Some(&merge.path.path), Some(&merge.request.name))
            }
            Self::RecordCommit(on_host) => (Kind::RecordCommit, Some(&on_host.path.path), None),
            Self::ForgetPath(record) => (Kind::ForgetPath, Some(&record.name), None),
            Self::DeleteVolume(record) => (Kind::DeleteVolume, None, Some(&record.name)),
        };
        DeployStep {
            kind: kind.into(),
            path: path.map(|path| relative(dir, path)).unwrap_or_default(),
            volume: volume.cloned().unwrap_or_default(),
        }
    }

    /// Returns the full name of the service whose existing data the step concerns, if any.
    pub(crate) fn service(&self, spec: &StackSpec) -> Option<String> {
        let path = match self {
            Self::RecordChanges(merge) => &merge.path,
            Self::RecordCommit(on_host) => &on_host.path,
            Self::StoreFiles(_)
            | Self::FillVolume(..)
            | Self::ForgetPath(_)
            | Self::DeleteVolume(_) => return None,
        };
        service_of(spec, path).map(|service| service.name.clone())
    }

    /// Makes the write, and adds its result to the `spec` to commit.
    pub(crate) async fn run(
        &self,
        client: &mut Client,
        context: StepContext<'_, impl ProjectSource>,
        spec: &mut StackSpec,
    ) -> Result<(), DeployError> {
        let StepContext { source, stack, admission, default_node, events } = context;
        match self {
            Self::StoreFiles(image) => image.store(client, source, stack, spec, events).await?,
            Self::FillVolume(seed, merges) => {
                // A volume pins its services, so it must be created where the scheduler would put them.
                let node =
                    admission.volume_nodes.get(&seed.volume).map_or(default_node, String::as_str);
                seed.import(client, source, stack, node, events).await?;
                merges.record_seed(client, &seed.volume, node).await?;
            }
            Self::RecordChanges(merge) => merge.record_choices(client).await?,
            Self::RecordCommit(on_host) => on_host.record(client).await?,
            Self::ForgetPath(record) => forget_path(client, record, events).await,
            Self::DeleteVolume(record) => delete_volume(client, record).await,
        }
        Ok(())
    }
}

/// Removes the record of a path. If that fails, the tasks report the missing path and its remedy.
async fn forget_path(client: &mut Client, record: &ClusterVolume, events: EventSink<'_>) {
    let request = ClusterVolumeRequest { volume: record.id.clone() };
    if client.control.remove_cluster_volume(request).await.is_ok() {
        events(Event::PathDeleted { path: record.name.clone() });
    }
}

/// Deletes an expired volume. The next deploy repeats a deletion that fails.
async fn delete_volume(client: &Client, record: &ClusterVolume) {
    let mut node = client.for_node(&record.node_id);
    let request = VolumeRequest { name: record.name.clone(), ..VolumeRequest::default() };
    drop(tokio::time::timeout(DELETION_TIMEOUT, node.volumes.remove_volume(request)).await);
}
