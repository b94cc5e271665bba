//! Measures the largest users of the data directory's filesystem.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{StatVfs, statvfs};
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{
    ContainerSpec, DiskHolder, DiskReport, DiskUser, DiskUserKind, MountType, TaskState,
};

use crate::directory_size::dir_allocation;
use crate::node::Node;
use crate::ops::{builds, disk_usage};
use crate::standalone::StandaloneContainers;
use crate::task;

/// Longest time spent on one directory tree, so that a huge volume does not hold up the report.
const DIR_TIMEOUT: Duration = Duration::from_secs(10);
/// Smaller users are left out, because their coming and going would cause new reports.
const MIN_BYTES: u64 = 4 << 20;
const MIN_FILES: u64 = 128;

/// A task or standalone container.
struct Container {
    id: String,
    holder: DiskHolder,
    /// Equal for the tasks of one slot, and unique otherwise.
    slot: (String, u64, u64),
    spec: ContainerSpec,
    /// Whether the container runs or has kept its writable layer.
    has_files: bool,
}

/// The users that have been measured so far.
struct Survey<'a> {
    node: &'a Node,
    /// The device of the data directory.
    device: u64,
    users: Vec<DiskUser>,
    /// Whether every directory was measured completely.
    is_complete: bool,
}

/// Measures the disk. Returns `None` if the data directory cannot be examined.
pub(super) async fn report(standalone: &StandaloneContainers) -> Option<DiskReport> {
    let image_store = image_store(standalone).await;
    let standalone = standalone.clone();
    let measure = move || {
        let node = standalone.node();
        let device = fs::metadata(&node.data_dir).ok()?.dev();
        let mut survey = Survey { node, device, users: Vec::new(), is_complete: true };

        let containers = containers(&standalone);
        survey.layers(&containers);
        survey.logs(&containers);
        survey.volumes(&containers);
        survey.own_files(image_store);
        Some(survey.finish(&statvfs(&node.data_dir).ok()?))
    };
    shoal_spawn::blocking(measure).await.ok().flatten()
}

fn user(kind: DiskUserKind) -> DiskUser {
    DiskUser { kind: kind.into(), ..DiskUser::default() }
}

/// Returns the images and the build cache, whose sizes the store knows.
async fn image_store(standalone: &StandaloneContainers) -> [DiskUser; 2] {
    let (_, images) = disk_usage::image_usage(standalone, &[]).await.unwrap_or_default();
    let entries = builds::cache_entries(standalone.node()).await.unwrap_or_default();
    let cache = entries.iter().filter(|entry| !entry.in_use).map(|entry| entry.size_bytes).sum();
    let sized =
        |kind, bytes, reclaimable_bytes| DiskUser { bytes, reclaimable_bytes, ..user(kind) };
    [
        sized(DiskUserKind::Images, images.size_bytes, images.reclaimable_bytes),
        sized(DiskUserKind::BuildCache, cache, cache),
    ]
}

/// Returns the node's containers: the running ones first, and then newer tasks before older ones.
fn containers(standalone: &StandaloneContainers) -> Vec<Container> {
    let node = standalone.node();
    let mut tasks = task::all(node);
    tasks.sort_by_key(|task| Reverse(task.meta.map(|meta| meta.created_version)));

    let mut all = Vec::new();
    for task in tasks {
        let status = node.statuses.status(&task.id).unwrap_or_default();
        if status.container_id.is_empty() {
            continue;
        }
        let holder = DiskHolder {
            name: format!("{}.{}", task.service_name, task.slot),
            task_id: task.id.clone(),
            running: status.state() == TaskState::Running && status.pid != 0,
            mount_path: String::new(),
        };
        all.push(Container {
            holder,
            spec: task::effective_spec(node, &task).unwrap_or_default(),
            has_files: node.images.has_snapshot(&task.id),
            slot: (task.service_id, task.slot, task.job_iteration),
            id: task.id,
        });
    }

    for container in standalone.all() {
        let (name, running) = (container.name(), container.is_up());
        all.push(Container {
            id: container.id.clone(),
            holder: DiskHolder { name, running, ..DiskHolder::default() },
            slot: (container.id.clone(), 0, 0),
            spec: container.record().config.unwrap_or_default().spec.unwrap_or_default(),
            has_files: true,
        });
    }
    all.sort_by_key(|container| !container.holder.running);
    all
}

impl Container {
    /// Returns this container's user of the given kind, without a size.
    fn user(&self, kind: DiskUserKind) -> DiskUser {
        DiskUser {
            name: self.holder.name.clone(),
            holders: vec![self.holder.clone()],
            ..user(kind)
        }
    }

    /// Returns the container as a holder of the named volume, if it mounts that volume.
    fn holder_of(&self, volume: &str) -> Option<DiskHolder> {
        let mut mounts = self.spec.mounts.iter().filter(|_| self.has_files);
        let mount =
            mounts.find(|mount| mount.r#type() == MountType::Volume && mount.source == volume)?;
        let mount_path = if mount.read_only { String::new() } else { mount.target.clone() };
        Some(DiskHolder { mount_path, ..self.holder.clone() })
    }
}

impl Survey<'_> {
    fn is_on_disk(&self, dir: &Path) -> bool {
        fs::metadata(dir).is_ok_and(|dir| dir.dev() == self.device)
    }

    /// Adds `user` with the size of those of `dirs` that are on the data directory's filesystem.
    fn add(&mut self, mut user: DiskUser, dirs: impl IntoIterator<Item = PathBuf>) {
        for dir in dirs {
            if !self.is_on_disk(&dir) {
                continue;
            }
            let deadline = Instant::now() + DIR_TIMEOUT;
            let is_wanted = || Instant::now() < deadline && !self.node.stopping.is_cancelled();
            let allocation = dir_allocation(&dir, is_wanted);
            self.is_complete &= is_wanted();
            user.bytes += allocation.bytes;
            user.files += allocation.inodes;
        }
        self.users.push(user);
    }

    fn layers(&mut self, containers: &[Container]) {
        for container in containers {
            let layers = self.node.images.layers(&container.id).unwrap_or_default();
            self.add(container.user(DiskUserKind::WritableLayer), layers.into_iter().take(1));
        }
    }

    fn logs(&mut self, containers: &[Container]) {
        let node = self.node;
        let mut by_slot: BTreeMap<_, Vec<&Container>> = BTreeMap::new();
        for container in containers {
            by_slot.entry(&container.slot).or_default().push(container);
        }
        for slot in by_slot.values() {
            let dirs = slot.iter().map(|container| node.log_dir(&container.id));
            self.add(slot[0].user(DiskUserKind::Logs), dirs);
        }

        if self.is_on_disk(&node.data_dir.join("logs")) {
            let bytes = node.task_logs.retained_bytes();
            self.users.push(DiskUser { bytes, ..user(DiskUserKind::Logs) });
        }
    }

    fn volumes(&mut self, containers: &[Container]) {
        let volumes = &self.node.volumes;
        let anonymous = volumes.by_user().unwrap_or_default();
        // A volume with options has its data elsewhere.
        for volume in volumes.all().into_iter().flatten().filter(|all| all.options.is_empty()) {
            let name = volume.name;
            let holder = |container: &Container| {
                if !anonymous.get(&container.id).is_some_and(|names| names.contains(&name)) {
                    return container.holder_of(&name);
                }
                let mount_path = volumes.anonymous_target(&name).unwrap_or_default();
                Some(DiskHolder { mount_path, ..container.holder.clone() })
            };
            let holders = containers.iter().filter_map(holder).take(DiskReport::MAX_HOLDERS);
            let holders = holders.collect();
            // An anonymous volume gets its label only when its last task is unassigned.
            let stack_of_holder = || {
                let container = containers.iter().find(|container| holder(container).is_some())?;
                container.spec.labels.get(STACK_LABEL).cloned()
            };
            let stack = volumes.stack_of(&name).or_else(stack_of_holder).unwrap_or_default();

            if let Some(device) = volumes.device(&name) {
                self.mirror(DiskUser { name, stack, ..user(DiskUserKind::Mirror) }, &device);
                continue;
            }
            let kind =
                if volume.is_stale { DiskUserKind::StaleVolume } else { DiskUserKind::Volume };
            let dir = volumes.mountpoint(&name);
            self.add(DiskUser { name, stack, holders, ..user(kind) }, [dir]);
        }
    }

    /// Adds the backing files of a mirror, but not its filesystem, which is mounted beside them.
    fn mirror(&mut self, mut user: DiskUser, device: &str) {
        let entries = fs::read_dir(self.node.volumes.device_dir(device)).into_iter().flatten();
        let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
        let files = files.filter(|file| file.dev() == self.device);
        user.bytes = files.map(|file| file.blocks() * 512).sum();
        self.users.push(user);
    }

    fn own_files(&mut self, [images, build_cache]: [DiskUser; 2]) {
        let data_dir = &self.node.data_dir;
        self.add(user(DiskUserKind::ClusterState), [data_dir.join("raft")]);
        if self.is_on_disk(&data_dir.join("images")) {
            self.add(images, [data_dir.join("images/registry")]);
            self.users.push(build_cache);
        }
    }

    /// Adds what the users leave unexplained of `disk`, and keeps the largest.
    fn finish(mut self, disk: &StatVfs) -> DiskReport {
        // Filesystems without an inode limit report 0 of 0.
        let lacks_inodes = u128::from(disk.f_favail) * u128::from(disk.f_blocks)
            < u128::from(disk.f_bavail) * u128::from(disk.f_files);
        let unexplained = |used: u64, size: fn(&DiskUser) -> u64| {
            used.saturating_sub(self.users.iter().map(size).sum())
        };
        let used_blocks = disk.f_blocks.saturating_sub(disk.f_bfree);
        let other = DiskUser {
            bytes: unexplained(used_blocks.saturating_mul(disk.f_frsize), |user| user.bytes),
            files: unexplained(disk.f_files.saturating_sub(disk.f_ffree), |user| user.files),
            ..user(DiskUserKind::Other)
        };
        if self.is_complete {
            self.users.push(other);
        }

        let mut report = DiskReport { users: Vec::new(), lacks_inodes };
        let min_size = if lacks_inodes { MIN_FILES } else { MIN_BYTES };
        self.users.retain(|user| report.size_of(user) >= min_size);
        self.users.sort_by_key(|user| Reverse(report.size_of(user)));
        self.users.truncate(DiskReport::MAX_USERS);
        report.users = self.users;
        report
    }
}
