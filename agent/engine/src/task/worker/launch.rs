//! Takes a task from its assignment to a started container.
//!
//! The agent can stop at any point, so every step before the start of the command must be safe to
//! repeat.

use std::time::{Duration, Instant, SystemTime};

use shoal_image::Image;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{TaskActivity, TaskState};
use shoal_runtime::ContainerState;

use super::{StopReason, TaskError, Worker};
use crate::container::{hook, host_mounts, mirrored_volumes};
use crate::task::{
    cleanup, container, orphaned, preflight, start_marker, storage_reuse, volume_files, writers,
};

/// How long a job retry waits for the managers to learn that the job completed while this node was
/// unreachable.
const JOB_RETRY_DELAY: Duration = Duration::from_secs(30);

impl Worker {
    /// Prepares, starts and supervises the container of a task whose command has never run.
    pub(super) async fn launch(&mut self) -> Result<StopReason, TaskError> {
        let mut were_volumes_used = true;
        let mut failures_on_full_disk = 0;
        let end = loop {
            let began = Instant::now();
            let was_disk_full = self.is_disk_full();
            match self.try_launch(&mut were_volumes_used).await {
                Err(TaskError::Rejected(error))
                    if self.was_mirror_unavailable(began) && !self.may_have_run().await =>
                {
                    tracing::info!(task.id = self.task.id, error, "repeating the start");
                }
                Err(TaskError::Rejected(error))
                    if self.has_started_without_space() && !self.may_have_run().await =>
                {
                    tracing::info!(task.id = self.task.id, error, "the disk is full; waiting");
                    if let Err(end) = self.until_worth_retrying(failures_on_full_disk).await {
                        break Err(end);
                    }
                    failures_on_full_disk += 1;
                }
                // The filesystem may also need a moment to free the layer that was just deleted.
                Err(TaskError::NoSpace(_)) if was_disk_full && !self.may_have_run().await => {
                    if let Err(end) = self.until_disk_recovers().await {
                        break Err(end);
                    }
                }
                end => break end,
            }
        };

        // Unused volumes must not pin the slot to a node that cannot start it.
        if end.is_err() && !were_volumes_used {
            self.status.anonymous_volumes.clear();
        }
        end
    }

    /// Returns whether one of the task's mirrors has refused access since `began`. A mirror pauses
    /// whenever its standby leaves, which must not fail a task that is starting.
    pub(super) fn was_mirror_unavailable(&self, began: Instant) -> bool {
        let node = &self.node;
        let node_id = node.id.to_string();
        container::effective_spec(node, &self.task).is_ok_and(|spec| {
            spec.mounts.iter().any(|mount| node.volumes.was_refused(&node_id, &mount.source, began))
        })
    }

    /// Makes one attempt. Clears `were_volumes_used` while no command has used the anonymous volumes.
    async fn try_launch(&mut self, were_volumes_used: &mut bool) -> Result<StopReason, TaskError> {
        if *self.desired.borrow() > TaskState::Running || self.is_host_stopping() {
            return Err(TaskError::Shutdown);
        }
        self.discard_attempt().await;
        self.until_synced().await?;
        self.report(TaskState::Accepted, "accepted");

        let image = match self.prepare().await {
            Err(TaskError::NoSpace(_)) if self.frees_space() => {
                // The image exists, and can only be stored in the space of the old task.
                self.report(TaskState::Ready, "ready");
                self.until_told_to_run().await?;
                Box::pin(self.make_room()).await?;
                Box::pin(self.prepare()).await?
            }
            prepared => prepared?,
        };
        self.report(TaskState::Ready, "ready");

        self.until_told_to_run().await?;
        self.until_earlier_tasks_settle().await?;
        self.until_sole_writer().await?;
        Box::pin(self.make_room()).await?;
        self.until_on_disk().await?;

        // Save the ports before starting, so that the task keeps them across an agent restart.
        self.status.ports = container::pick_ports(&self.node, &self.task).await?;
        self.begin_writing().await?;
        self.until_on_disk().await?;

        if self.status.container_id.is_empty() {
            Box::pin(crate::task::volume_claims::inherit(&self.node, &self.task, &self.desired))
                .await?;
            let inherited = storage_reuse::take_over(&self.node, &self.task, &image).await?;
            // From here on this task owns the storage, even if it fails.
            self.status.lineage = inherited.lineage;
            self.status.anonymous_volumes = inherited.anonymous_volumes;
            let written =
                crate::task::file_copies::written::inherited_volumes(&self.node, &self.task);
            self.add_anonymous_volumes(written);
            self.status.container_id.clone_from(&self.task.id);
            *were_volumes_used = inherited.were_volumes_used;
        }
        if self.inherits_stop() {
            return Box::pin(self.create_stopped(&image)).await;
        }

        start_marker::create(&self.node, &self.task.id);
        self.save();
        // Boxing frees the large state of a step when it ends, rather than when the task exits.
        self.status.pid = Box::pin(container::start(
            &self.node,
            &self.task,
            &self.networks,
            image,
            &self.desired,
        ))
        .await?;
        *were_volumes_used = true;

        let started_at = SystemTime::now();
        match self.post_start().await? {
            Some(end) => Ok(end),
            None => self.supervise(started_at).await,
        }
    }

    /// Removes what an earlier attempt has set up for the task, except for the storage that the task
    /// may have taken over from its predecessor.
    async fn discard_attempt(&self) {
        let node = &self.node;
        let id = &self.task.id;
        if self.status.state() == TaskState::Starting {
            // The container is removed below, and may be the only proof that the command has not
            // run. The marker takes over that role.
            start_marker::create(node, id);
        }
        if self.status.state() >= TaskState::Ready || node.runtime.exists(id) {
            cleanup::release_run(node, id).await;
        }
    }

    /// Waits until a manager has sent the assignments. Saved assignments are not enough: the task
    /// may have been replaced since, and it needs the managers for its secrets and to find its
    /// image.
    async fn until_synced(&mut self) -> Result<(), TaskError> {
        let mut is_synced = self.node.is_synced.subscribe();
        tokio::select! {
            biased;
            () = Self::until_shutdown(&mut self.desired) => Err(TaskError::Shutdown),
            _ = async { is_synced.wait_for(|is_synced| *is_synced).await.is_ok() } => Ok(()),
        }
    }

    /// Pulls the task's image, waits for its mounts, and checks that it can start.
    async fn prepare(&mut self) -> Result<Image, TaskError> {
        let name = self.spec().image;
        let shown = image_name::without_digest(&name);
        self.report_activity(
            TaskState::Preparing,
            TaskActivity::PullingImage,
            format!("pulling image {shown}"),
        );

        let mut desired = self.desired.clone();
        let image = tokio::select! {
            image = Box::pin(container::prepare(&self.node, &self.task)) => image?,
            () = Self::until_shutdown(&mut desired) => return Err(TaskError::Shutdown),
        };
        tracing::debug!(image = name, image.id = %image.id, "image ready");
        self.node.events.set_image_labels(&self.task.id, &image.config);

        Box::pin(self.until_mounted()).await?;
        // Check now, because an update stops the old task as soon as this task is ready.
        self.status.mount_warning = container::check_mounts(&self.node, &self.task, &image)?;
        let desired = *self.desired.borrow();
        Box::pin(preflight::check(&self.node, &self.task, &image, desired)).await?;
        volume_files::warn(&self.node, &self.task, &mut self.status.mount_warning).await;
        self.status.exclusive_mounts = writers::exclusive_targets(&self.node, &self.task, &image);
        Ok(image)
    }

    /// Waits for the filesystems of the task's host paths.
    async fn until_mounted(&mut self) -> Result<(), TaskError> {
        let node = self.node.clone();
        let mut desired = self.desired.clone();
        let spec = container::effective_spec(&node, &self.task).unwrap_or_else(|_| self.spec());
        // A rejected task can move to another node that has the shared storage.
        let waits_for_repair = !spec.mounts.iter().any(|mount| mount.shared_storage);

        let mut report = |path: &str| {
            self.report(TaskState::Preparing, format!("waiting for {path} to be mounted"));
        };
        let wait = async {
            // No other node can use a mirror, even if the task also has shared storage.
            let waits_for_mirror_repair = true;
            mirrored_volumes::wait(&node, &spec, waits_for_mirror_repair, &mut report).await?;
            host_mounts::wait(&node, &spec, waits_for_repair, report).await
        };

        tokio::select! {
            mounted = wait => Ok(mounted?),
            () = Self::until_shutdown(&mut desired) => Err(TaskError::Shutdown),
        }
    }

    /// Waits until the managers want the ready task to run.
    async fn until_told_to_run(&mut self) -> Result<(), TaskError> {
        let go = self.desired.wait_for(|state| *state >= TaskState::Running).await;
        match go.map(|state| *state) {
            Ok(TaskState::Running) => Ok(()),
            Ok(_) => Err(TaskError::Shutdown),
            // The agent is stopping. The task resumes from here after a restart.
            Err(_) => std::future::pending().await,
        }
    }

    /// Waits for the task's orphaned predecessors, and delays the retry of a job that has already
    /// completed on this node.
    async fn until_earlier_tasks_settle(&self) -> Result<(), TaskError> {
        let mut desired = self.desired.clone();
        tokio::select! {
            () = orphaned::wait_for_orphans(&self.node, &self.task) => {}
            () = Self::until_shutdown(&mut desired) => return Err(TaskError::Shutdown),
        }

        if storage_reuse::completed_locally(&self.node, &self.task) {
            let shutdown = Self::until_shutdown(&mut desired);
            if tokio::time::timeout(JOB_RETRY_DELAY, shutdown).await.is_ok() {
                return Err(TaskError::Shutdown);
            }
        }
        Ok(())
    }

    /// Runs the post-start hooks before the task counts as running. Returns the stop reason if it
    /// is shut down meanwhile.
    pub(super) async fn post_start(&mut self) -> Result<Option<StopReason>, TaskError> {
        let hooks = self.spec().post_start;
        if hooks.is_empty() {
            return Ok(None);
        }

        self.report_activity(
            TaskState::Starting,
            TaskActivity::PostStartHooks,
            "executing post_start hooks",
        );
        let mut desired = self.desired.clone();
        let (node, id) = (self.node.clone(), self.task.id.clone());
        let mut running = Box::pin(hook::run(&node, &id, "post_start", &hooks, None));
        self.watch_oom_kills();
        let done = loop {
            tokio::select! {
                done = &mut running => break Some(done),
                () = Self::until_shutdown(&mut desired) => break None,
                step = self.oom_watch.next() => self.take_oom_step(&step),
                request = self.commands.next_stop() => {
                    drop(running);
                    return Ok(Box::pin(self.handle(request)).await);
                }
            }
        };
        drop(running);

        let error = match done {
            Some(Ok(())) => return Ok(None),
            Some(Err(error)) => error,
            None => {
                self.stop_container().await;
                return Ok(Some(StopReason::Shutdown));
            }
        };

        match self.state().await {
            Ok(ContainerState::Running { .. }) => {
                self.stop_container().await;
                // A failed start records no exit, but a kill may be why the hook has failed.
                let exit = node.runtime.wait(&id).await.unwrap_or_default();
                self.record_final_oom_kills(exit);
                Err(TaskError::Failed(error.to_string(), 1))
            }
            // The container's own exit is more informative than the resulting hook failure.
            _ => Ok(None),
        }
    }
}
