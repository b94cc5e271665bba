//! Finds changes to the project paths that services mount from a checkout on a node. Shoal never
//! writes there, so such a change stops the deploy.

use std::collections::BTreeSet;

use shoal_compose::{Errors, ProjectPath};
use shoal_proto::v1::{CompareVolumeFilesRequest, FileChoices, VolumeFiles};
use shoal_rpc::client::Client;
use tonic::Status;

use super::compare::compare;
use super::merge::summarize_names;
use crate::DeployError;
use crate::stored_source::{absolute, relative};

/// A project path that stays on the nodes that have it.
pub(super) struct HostPath {
    pub(super) path: ProjectPath,
    /// Whether the path is known to differ from the previous deploy's.
    pub(super) is_changed: bool,
    /// The path on the nodes.
    pub(super) host_path: String,
    pub(super) nodes: BTreeSet<String>,
    /// The files that the nodes must have.
    pub(super) files: VolumeFiles,
}

impl HostPath {
    /// Reports the files that differ, unless the user has chosen to keep them. `dir` is the project
    /// directory, and `choices` has absolute paths.
    pub(super) async fn check(
        &self,
        client: &Client,
        dir: &str,
        choices: &FileChoices,
        errors: &mut Errors,
    ) -> Result<(), DeployError> {
        let is_kept = |path: &str| choices.overwrites(path) == Some(false);
        if is_kept(&self.path.path) {
            return Ok(());
        }

        let differing = self.differing_files(client).await?;
        let mut names = Vec::new();
        for path in differing.iter().filter(|path| !is_kept(path)) {
            names.push(relative(dir, path));
        }
        let mounted = relative(dir, &self.path.path);
        let (files, scope) = match names.as_slice() {
            [] if self.is_changed && differing.is_empty() => (mounted.clone(), mounted),
            [] => return Ok(()),
            [name] => (name.clone(), name.clone()),
            _ => (summarize_names(&names), mounted),
        };

        errors.push(self.path.diagnostic(format!(
            "cannot deliver the changes to {files}, because the service writes to that path in the \
             project directory on its node; edit it there, add \":ro\" to the mount, or pass \
             \"--keep-file {scope}\""
        )));
        Ok(())
    }

    /// Returns the absolute project paths of the files that a node lacks or has another version of.
    async fn differing_files(&self, client: &Client) -> Result<BTreeSet<String>, Status> {
        let mut differing = BTreeSet::new();
        if self.files.files.is_empty() {
            return Ok(differing);
        }

        for node in &self.nodes {
            let request = CompareVolumeFilesRequest {
                name: self.host_path.clone(),
                files: Some(self.files.clone()),
                has_image: true,
                ..CompareVolumeFilesRequest::default()
            };
            let actions = compare(client.for_node(node), request).await.map_err(|status| {
                let message = format!("cannot check {}: {}", self.host_path, status.message());
                Status::new(status.code(), message)
            })?;
            differing.extend(actions.iter().map(|(name, _)| absolute(&self.path.path, name)));
        }
        Ok(differing)
    }
}
