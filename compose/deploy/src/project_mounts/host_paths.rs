//! Finds changes to the project paths that services mount from a checkout on a node. Shoal never
//! writes there, so such a change stops the deploy.

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::{Errors, ProjectPath};
use shoal_proto::v1::{CompareVolumeFilesRequest, FileAction, FileChoices, VolumeFiles};
use shoal_rpc::client::Client;
use tonic::Status;

use super::compare::{FileActions, compare};
use super::merge::summarize_names;
use crate::DeployError;
use crate::stored_source::{absolute, relative};

/// A project path that stays on the nodes that have it.
pub(crate) struct HostPath {
    /// Stack name.
    pub(super) stack: String,
    pub(super) path: ProjectPath,
    /// Whether the path is known to differ from the previous deploy's.
    pub(super) is_changed: bool,
    /// The path on the nodes.
    pub(super) host_path: String,
    pub(super) nodes: BTreeSet<String>,
    /// The commit's files, which the nodes must have. `None` if the path is not compared.
    pub(super) files: Option<VolumeFiles>,
    /// Whether the user has chosen to keep the whole path as it is. [`Self::check`] sets this.
    pub(super) is_kept: bool,
}

impl HostPath {
    /// Reports the files that differ or were deleted, unless the user has chosen to keep them. `dir` is
    /// the project directory, and `choices` has absolute paths.
    pub(super) async fn check(
        &mut self,
        client: &Client,
        dir: &str,
        choices: &FileChoices,
        errors: &mut Errors,
    ) -> Result<(), DeployError> {
        let is_kept = |path: &str| choices.overwrites(path) == Some(false);
        self.is_kept = is_kept(&self.path.path);
        if self.is_kept {
            return Ok(());
        }

        let record = false;
        let differing = BTreeMap::from_iter(self.ask_nodes(client, record).await?);
        let mounted = relative(dir, &self.path.path);
        let mut changed = Vec::new();
        let mut deleted = Vec::new();
        for (name, action) in &differing {
            let path = absolute(&self.path.path, name);
            match action {
                _ if is_kept(&path) => {}
                FileAction::Delete => deleted.push(relative(dir, &path)),
                _ => changed.push(relative(dir, &path)),
            }
        }
        if self.is_changed && differing.is_empty() {
            changed.push(mounted.clone());
        }

        for (names, change, remedy) in
            [(changed, "changes to", "edit"), (deleted, "deletion of", "delete")]
        {
            let (files, scope) = match names.as_slice() {
                [] => continue,
                [name] => (name.clone(), name),
                _ => (summarize_names(&names), &mounted),
            };
            errors.push(self.path.diagnostic(format!(
                "cannot deliver the {change} {files}, because the service writes to that path in \
                 the project directory on its node; {remedy} it there, add \":ro\" to the mount, \
                 or keep the node's copy (--keep-file {scope})"
            )));
        }
        Ok(())
    }

    /// Makes the nodes remember the commit's files, so that they notice which a later commit deletes.
    /// They forget the deleted files that the user has kept.
    pub(super) async fn record(&self, client: &Client) -> Result<(), Status> {
        let record = true;
        match self.ask_nodes(client, record).await {
            // Keeping the path is how a user deploys past a node that cannot check it.
            Err(status) if !self.is_kept => Err(status),
            _ => Ok(()),
        }
    }

    /// Sends the commit's files to each node, and returns those that differ or were deleted.
    async fn ask_nodes(&self, client: &Client, record: bool) -> Result<FileActions, Status> {
        let mut differing = FileActions::new();
        if self.files.is_none() {
            return Ok(differing);
        }

        for node in &self.nodes {
            let request = CompareVolumeFilesRequest {
                name: self.host_path.clone(),
                stack: self.stack.clone(),
                files: self.files.clone(),
                has_image: true,
                record,
                ..CompareVolumeFilesRequest::default()
            };
            let actions = compare(client.for_node(node), request).await.map_err(|status| {
                let message = format!("cannot check {}: {}", self.host_path, status.message());
                Status::new(status.code(), message)
            })?;
            differing.extend(actions);
        }
        Ok(differing)
    }
}
