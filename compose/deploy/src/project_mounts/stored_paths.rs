//! Prepares the delivery of the project paths that volumes or a node's checkout hold.

use std::collections::BTreeSet;

use shoal_compose::{ProjectPath, Stack};
use shoal_proto::v1::{CompareVolumeFilesRequest, SourceMount, VolumeFiles};

use super::contents::Packed;
use super::host_paths::HostPath;
use super::merge::{Merge, Unlisted};
use super::remote::is_in_use;
use super::volume_files::Purpose;
use super::{MountBuilder, is_global, service_of};
use crate::stored_source::{below, mounted};
use crate::{Event, ProjectSource};

impl<S: ProjectSource> MountBuilder<'_, S> {
    /// Adds a path that a volume holds to the paths to check, and sets the digest of `mount`. Returns
    /// the data of its payload, or `None` if the mount keeps the payload of the previous deploy.
    pub(super) fn add_volume_path(
        &mut self,
        stack: &Stack,
        path: &ProjectPath,
        mount: &mut SourceMount,
    ) -> Option<Vec<u8>> {
        let cluster = self.cluster;
        let is_per_node = self.per_node.iter().any(|outer| below(outer, &path.path).is_some());

        let mut previous = cluster.previous.iter();
        let old = previous.find(|old| old.volume == mount.volume && old.subpath == mount.subpath);
        let old_digest = old.map(|old| old.digest.as_str()).unwrap_or_default();
        let is_untracked = old.is_some() && old_digest.is_empty();
        let is_from_git = self.source.git_sync().is_some();
        let follows_commits = is_from_git && old.is_some_and(|old| old.is_committed);
        old_digest.clone_into(&mut mount.digest);

        let mut copies = self.copies_of(stack, path, mount);
        let is_missing = self.source.is_dir(&path.path).is_err();
        // A rollback to a volume that started empty removes the files that were delivered later.
        let may_have_files = old.is_some() && (is_untracked || is_per_node);
        let starts_empty = copies.is_empty() && !may_have_files;
        copies.retain(|(node, volume)| !self.can_catch_up(node, volume));
        let packed = match is_missing {
            true if starts_empty || follows_commits => {
                Ok(Packed::in_payload(VolumeFiles::default()))
            }
            // The cluster keeps what another checkout has delivered.
            true => return None,
            false => self.contents.pack_for_volume(self.source, stack, &path.path),
        };
        let Packed { digest, data, files, has_image } = match packed {
            Ok(packed) => packed,
            Err(error) => {
                let is_accepted = !is_from_git && is_untracked;
                let reason = error.to_string();
                self.merges.unlisted.push(Unlisted { path: path.clone(), reason, is_accepted });
                return None;
            }
        };

        let had_image = self.contents.images.contains(old_digest);
        let can_restore = had_image || old.is_some_and(|old| !old.stored_digest.is_empty());
        let has_visible_files = files.files.iter().any(|file| !file.path.starts_with('.'));
        self.merges.volumes.push(Merge {
            path: path.clone(),
            copies,
            is_changed: old_digest != digest,
            is_untracked,
            may_delete: follows_commits || (can_restore && has_visible_files),
            request: CompareVolumeFilesRequest {
                name: mount.volume.clone(),
                subpath: mount.subpath.clone(),
                files: Some(files),
                has_image,
                ..CompareVolumeFilesRequest::default()
            },
        });
        mount.digest = digest;
        mount.is_committed = is_from_git;
        Some(data)
    }

    /// Returns the node ID and the name of each volume that tasks may have at `mount`.
    fn copies_of(
        &self,
        stack: &Stack,
        path: &ProjectPath,
        mount: &SourceMount,
    ) -> BTreeSet<(String, String)> {
        let mut copies = BTreeSet::new();
        for volume in self.cluster.volumes.iter().filter(|volume| is_in_use(volume)) {
            let suffix = volume.name.strip_prefix(&mount.volume);
            let is_copy = suffix.is_some_and(|rest| rest.is_empty() || rest.starts_with(".slot"));
            if is_copy && !volume.node_id.is_empty() {
                copies.insert((volume.node_id.clone(), volume.name.clone()));
            }
        }

        let is_per_node = self.per_node.iter().any(|outer| below(outer, &path.path).is_some());
        if is_per_node || service_of(&stack.spec, path).is_some_and(is_global) {
            let nodes = self.nodes_of(&mount.service).into_iter();
            copies.extend(nodes.map(|node| (node, mount.volume.clone())));
        }
        copies
    }

    /// Returns whether `volume` is a global service's, on a node that is down or has no task of the
    /// stack. It must not hold up the other nodes. Its next task delivers the files that no task changed.
    fn can_catch_up(&self, node: &str, volume: &str) -> bool {
        let mut records = self.cluster.volumes.iter();
        let is_global = records.any(|record| record.per_node && record.name == volume);
        is_global && self.cluster.nodes.iter().all(|ready| ready.id != node)
    }

    /// Returns the IDs of the ready nodes that have tasks of `service`.
    fn nodes_of(&self, service: &str) -> BTreeSet<String> {
        let mut nodes = BTreeSet::new();
        for node in self.cluster.nodes {
            if node.services.iter().any(|name| name == service) {
                nodes.insert(node.id.clone());
            }
        }
        nodes
    }

    /// Adds a path that stays in a node's checkout to the paths to check. `old` is its previous mount.
    pub(super) fn add_host_path(
        &mut self,
        stack: &Stack,
        path: &ProjectPath,
        mount: &mut SourceMount,
        old: Option<&SourceMount>,
    ) {
        let source = self.source;
        // A commit is compared with the node's files. Another machine's files may be its own data.
        let is_compared = source.git_sync().is_some();
        let follows_commits = is_compared && old.is_some_and(|old| old.is_committed);
        let mut files = VolumeFiles::default();
        if is_compared && source.is_dir(&path.path).is_ok() {
            match self.contents.list(source, stack, &path.path, Purpose::Merge) {
                Ok(listing) => files = listing.for_image(),
                Err(error) => self.merges.unlisted.push(Unlisted {
                    path: path.clone(),
                    reason: error.to_string(),
                    is_accepted: false,
                }),
            }
        }

        mount.is_committed = !files.files.is_empty();

        // Without an earlier commit, a deleted file looks like one that a task has created.
        let notice = Event::DeletionsUnchecked {
            path: path.path.clone(),
            host_path: mount.host_path.clone(),
        };
        let has_visible_files = files.files.iter().any(|file| !file.path.starts_with('.'));
        let may_have_deleted_files = has_visible_files && !mount.is_file && !follows_commits;
        if may_have_deleted_files && !self.notices.contains(&notice) {
            self.notices.push(notice);
        }

        let is_changed = match old.filter(|old| !old.stored_digest.is_empty()) {
            _ if !files.files.is_empty() => false,
            Some(old) => mounted::read(source, stack, &path.path)
                .is_none_or(|files| mounted::digest(&files) != old.stored_digest),
            // A copy of the stored project has these files only if its user has added them.
            None => {
                old.is_some()
                    && source.overrides().is_some()
                    && source.inherited(&path.path).is_none()
            }
        };

        let nodes = match mount.node_id.is_empty() {
            true => self.nodes_of(&mount.service),
            false => BTreeSet::from([mount.node_id.clone()]),
        };
        let host_path = mount.host_path.clone();
        self.merges.on_hosts.push(HostPath {
            stack: stack.spec.name.clone(),
            path: path.clone(),
            is_changed,
            host_path,
            nodes,
            files: (mount.is_committed || follows_commits).then_some(files),
            is_kept: false,
        });
    }
}
