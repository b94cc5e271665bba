//! The source of a move: sends a volume to the target.

use futures_util::{StreamExt, stream};
use shoal_files::SafeDir;
use shoal_files::tree_sync::{self, Pass};
use shoal_proto::NodeId;
use shoal_proto::v1::{VolumeChunk, VolumeOperation, VolumeOperationKind, VolumePhase};

use super::chunks::{self, Chunks};
use super::{StepError, VolumeSteps, run};

impl VolumeSteps {
    /// Runs one pass over the volume that `header` names. The first chunk has the volume's labels.
    ///
    /// # Errors
    ///
    /// Fails unless `caller` is the target of a move of that volume from this node.
    pub(crate) async fn read_volume(
        &self,
        caller: NodeId,
        header: VolumeChunk,
        index: Chunks,
    ) -> Result<Chunks, StepError> {
        let VolumeChunk { operation_id, volume, .. } = header;
        let job = self.assigned_job(&operation_id).await?;
        if !may_read(&job.operation, self.node().id, caller) {
            return Err(StepError::NotAssigned);
        }
        job.mount_offline_copies().await?;

        let permit = self.reads.acquire(caller).await;
        let (root, first) = job
            .blocking(move |job| {
                // Report a standalone container now rather than after the copy.
                run::is_mounted(job)?;
                let root = SafeDir::from_path(&job.current_dir(&volume)?)?;
                let labels = job.node().volumes.find(&volume)?.labels;
                let delivered_files = job.node().volumes.delivered_files(&volume).into();
                Ok((root, VolumeChunk { labels, delivered_files, ..VolumeChunk::default() }))
            })
            .await?;

        let is_online = job.operation.phase() == VolumePhase::Online;
        let (mut index, feed) = chunks::reader(index);
        let changes = chunks::produce(move |output| {
            let _permit = permit;
            let pass = if is_online { Pass::online(&root)? } else { Pass::FINAL };
            tree_sync::send(&root, pass, &mut index, output)
        });

        let mut assigned = self.node().volume_steps.subscribe();
        let ended = async move {
            let _feed = feed;
            let wait =
                assigned.wait_for(|steps| steps.iter().any(|all| !all.contains_key(&operation_id)));
            // The sender lives as long as the node.
            let _ = wait.await;
        };
        let first = stream::iter([Ok(first)]);
        Ok(first.chain(changes).take_until(ended).boxed())
    }
}

fn may_read(operation: &VolumeOperation, source: NodeId, caller: NodeId) -> bool {
    operation.kind() == VolumeOperationKind::Move
        && operation.phase() < VolumePhase::Committed
        && operation.source_node_id == source.to_string()
        && operation.target_node_id == caller.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_target_of_an_uncommitted_move_may_read() {
        let [source, target, other] = [1, 2, 3].map(NodeId::from_bits);
        let operation = |kind: VolumeOperationKind, phase: VolumePhase| VolumeOperation {
            kind: kind.into(),
            phase: phase.into(),
            source_node_id: source.to_string(),
            target_node_id: target.to_string(),
            ..VolumeOperation::default()
        };
        let moving = operation(VolumeOperationKind::Move, VolumePhase::Online);
        assert!(may_read(&moving, source, target));
        assert!(!may_read(&moving, source, other) && !may_read(&moving, target, source));
        let restoring = operation(VolumeOperationKind::Restore, VolumePhase::Online);
        let moved = operation(VolumeOperationKind::Move, VolumePhase::Committed);
        assert!(!may_read(&restoring, source, target) && !may_read(&moved, source, target));
    }
}
