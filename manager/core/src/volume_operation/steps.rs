//! Describes running operations to the nodes that take part in them.

use shoal_proto::NodeId;
use shoal_proto::v1::{
    BackupJob, BackupRepository, BackupSecrets, PullPolicy, VolumeStep, VolumeSteps,
};

use super::{by_operation, group, ready_node};
use crate::backup_policy;
use crate::store::Store;

/// Returns the running operations of which `node` is the source or the target.
#[must_use]
pub fn for_node(store: &Store, node: NodeId) -> VolumeSteps {
    let volumes = store.node_volumes(node).filter(|volume| {
        volume.running_operation().is_some_and(|operation| {
            [&operation.source_node_id, &operation.target_node_id].contains(&&node.to_string())
        })
    });

    let steps = by_operation(volumes).into_iter().map(|(operation, volumes)| {
        let source = ready_node(store, &operation.source_node_id);
        let pulled = group::services(store, &volumes).filter(|service| {
            service.spec.task.iter().any(|spec| spec.pull() != PullPolicy::Never)
        });
        let secrets = |job: &BackupJob| {
            let repository = job.policy.as_ref()?.repository.as_ref()?;
            (operation.target_node_id == node.to_string())
                .then(|| secrets_for(store, &operation.batch, repository))
        };

        let jobs = operation.jobs.iter();
        VolumeStep {
            operation: Some(operation.clone()),
            job_secrets: jobs
                .filter_map(|(name, job)| Some((name.clone(), secrets(job)?)))
                .collect(),
            volumes: volumes
                .iter()
                .map(|volume| (volume.name.clone(), volume.copy_id.clone()))
                .collect(),
            source_address: source.map(|node| node.status.address.clone()).unwrap_or_default(),
            loaders: super::loader::for_step(store, (operation, &volumes), &node.to_string()),
            // The agents of the previous release read these during a rolling upgrade.
            report_capture: true,
            report_snapshots: true,
            images: pulled.map(|service| service.image_to_prefetch()).collect(),
        }
    });
    VolumeSteps { steps: steps.collect(), ..VolumeSteps::default() }
}

/// Returns a repository's secrets. Those of a removed stack exist only in the plan of its restore.
fn secrets_for(store: &Store, batch: &str, repository: &BackupRepository) -> BackupSecrets {
    let spec = store.restore_plan(batch).and_then(|plan| plan.spec.as_ref());
    let or_planned = |stored: Vec<u8>, name: &str| {
        let mut payloads = spec.iter().flat_map(|spec| &spec.payloads);
        let planned =
            payloads.find(|payload| stored.is_empty() && payload.own_secret() == Some(name));
        planned.map_or(stored, |secret| secret.data.clone())
    };

    let BackupSecrets { password, credentials, earlier } =
        backup_policy::secrets(store, repository);
    BackupSecrets {
        password: or_planned(password, &repository.password_secret),
        credentials: or_planned(credentials, &repository.credentials_secret),
        earlier,
    }
}
