//! Checks that the changed files of writable project paths can be delivered
//! (docs/internals/project-files.md#delivery-to-volumes).
//!
//! Tasks write the files when they start. A deploy only asks the volumes' nodes what the tasks
//! would do, and stops if a change on either side would be lost.

use std::collections::BTreeSet;

use shoal_compose::{Errors, ProjectPath, Stack};
use shoal_proto::v1::{CompareVolumeFilesRequest, FileAction, FileChoices, StackSpec, VolumeFiles};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;
use tonic::Status;

use super::Cluster;
use super::compare::{FileActions, compare};
use super::host_paths::HostPath;
use crate::stored_source::{absolute, below, relative};
use crate::{DeployError, Event};

/// Maximum number of files that a message names.
const MAX_NAMED: usize = 5;

/// One mount of a project path that volumes hold.
pub(crate) struct Merge {
    pub(super) path: ProjectPath,
    pub(super) request: CompareVolumeFilesRequest,
    /// The node ID and the name of each volume that may exist. A global service has one on every node,
    /// and separate replicas have one each.
    pub(super) copies: BTreeSet<(String, String)>,
    /// Whether the files differ from those of the previous deploy.
    pub(super) is_changed: bool,
    /// Whether the previous deploy mounted the path without recording its files.
    pub(super) is_untracked: bool,
    /// Whether missing files were deleted on purpose, and a rollback can restore them. Otherwise,
    /// this may be a checkout that never had them.
    pub(super) may_delete: bool,
}

/// A writable path whose files cannot be listed.
pub(super) struct Unlisted {
    pub(super) path: ProjectPath,
    pub(super) reason: String,
    /// Whether the deploy may go on with a warning, because its user has accepted that before or has
    /// no alternative.
    pub(super) is_accepted: bool,
}

/// The project paths whose copies in the cluster may differ from the project.
#[derive(Default)]
pub(crate) struct Merges {
    pub(super) volumes: Vec<Merge>,
    pub(super) on_hosts: Vec<HostPath>,
    pub(super) unlisted: Vec<Unlisted>,
}

impl Merges {
    /// Fails if a changed file cannot be delivered. Returns notices about the files that will be,
    /// and makes sure that the services with overwritten files restart.
    pub(crate) async fn check(
        &mut self,
        client: &Client,
        dir: &str,
        stack: &mut Stack,
        cluster: &Cluster<'_>,
        choices: &FileChoices,
    ) -> Result<Vec<Event>, DeployError> {
        let choices = absolute_choices(dir, stack, choices)?;
        let mut errors = Errors::default();
        let mut notices = self.check_unlisted(dir, &choices, &mut errors);
        for path in &mut self.on_hosts {
            path.check(client, dir, &choices, &mut errors).await?;
        }

        let results = self.compare_volumes(client, &choices).await;
        for (index, result) in results {
            let merge = &self.volumes[index];
            let actions = match result {
                Ok(actions) => actions,
                // A node that is down must not block changes to the other services.
                Err(_) if !merge.has_updates() => continue,
                Err(status) => return Err(merge.error(&status)),
            };

            merge.report(dir, &actions, &mut errors, &mut notices);
            let overwrites = actions.iter().any(|(_, action)| *action == FileAction::Overwrite);
            // Tasks write the files when they start, and an unchanged digest would not restart
            // them.
            if overwrites && !merge.is_changed {
                force_update(&mut stack.spec, &merge.path, cluster);
            }
        }
        errors.into_result(notices).map_err(|errors| DeployError::InvalidProject { errors })
    }

    /// Reports each path whose files cannot be delivered. Returns a warning instead if the user has
    /// chosen to keep it.
    fn check_unlisted(&self, dir: &str, choices: &FileChoices, errors: &mut Errors) -> Vec<Event> {
        let mut notices = Vec::new();
        for Unlisted { path, reason, is_accepted } in &self.unlisted {
            if *is_accepted || choices.overwrites(&path.path) == Some(false) {
                let notice =
                    Event::PathUntracked { path: path.path.clone(), reason: reason.clone() };
                notices.push(notice);
                continue;
            }

            let name = relative(dir, &path.path);
            errors.push(path.diagnostic(format!(
                "cannot deliver changes to {name}: {reason}; add \":ro\" to the mount if services \
                 only read it, or keep it (--keep-file {name}) to copy it only into a new volume"
            )));
        }
        notices
    }

    /// Adds `choices` to the requests, and queries the nodes concurrently. Returns the responses
    /// with their indexes in `self.volumes`, in that order.
    async fn compare_volumes(
        &mut self,
        client: &Client,
        choices: &FileChoices,
    ) -> Vec<(usize, Result<FileActions, Status>)> {
        let mut queries = JoinSet::new();
        for (index, merge) in self.volumes.iter_mut().enumerate() {
            merge.request.choices = Some(choices_within(choices, &merge.path.path));
            let has_no_files = merge.request.files == Some(VolumeFiles::default());
            if has_no_files && !merge.has_updates() {
                continue;
            }
            for (node, name) in &merge.copies {
                let request =
                    CompareVolumeFilesRequest { name: name.clone(), ..merge.request.clone() };
                let query = compare(client.for_node(node), request);
                queries.spawn(async move { (index, query.await) });
            }
        }

        let mut results = queries.join_all().await;
        results.sort_by_key(|(index, _)| *index);
        results
    }

    /// Records the files of a volume that was just filled on `node`. Its first task may never start.
    /// The node also lets the service's user take the volume.
    pub(super) async fn record_seed(
        &self,
        client: &Client,
        volume: &str,
        node: &str,
    ) -> Result<(), DeployError> {
        let is_new = true;
        for merge in self.volumes.iter().filter(|merge| merge.request.name == volume) {
            merge.record(client, node, volume, is_new).await?;
        }
        Ok(())
    }
}

impl Merge {
    /// Tells the nodes which changes this deploy has checked, and the user's choices.
    pub(super) async fn record_choices(&self, client: &Client) -> Result<(), DeployError> {
        let is_new = false;
        for (node, volume) in &self.copies {
            self.record(client, node, volume, is_new).await?;
        }
        Ok(())
    }

    /// Returns whether the project has changed the files, or the user has made a choice about them.
    pub(super) fn has_updates(&self) -> bool {
        self.is_changed
            || self.request.choices.iter().any(|choices| *choices != FileChoices::default())
    }

    /// Makes `node` remember the choices, and the files that already match, for the task that
    /// delivers the files.
    async fn record(
        &self,
        client: &Client,
        node: &str,
        volume: &str,
        is_new: bool,
    ) -> Result<(), DeployError> {
        let name = volume.to_owned();
        let request =
            CompareVolumeFilesRequest { name, record: true, is_new, ..self.request.clone() };
        compare(client.for_node(node), request)
            .await
            .map(drop)
            .map_err(|status| self.error(&status))
    }

    fn error(&self, status: &Status) -> DeployError {
        DeployError::Seed {
            path: self.path.path.clone(),
            volume: self.request.name.clone(),
            reason: status.message().to_owned(),
        }
    }

    /// Adds an error or a notice for each kind of action in `actions`.
    fn report(
        &self,
        dir: &str,
        actions: &[(String, FileAction)],
        errors: &mut Errors,
        notices: &mut Vec<Event>,
    ) {
        use FileAction::{Conflict, Delete, Overwrite, Write};
        for action in [Conflict, Delete, Overwrite, Write] {
            let names: Vec<String> = actions
                .iter()
                .filter(|(_, found)| *found == action)
                .map(|(name, _)| relative(dir, &absolute(&self.path.path, name)))
                .collect();
            // Several files may belong together, as those of a database do.
            let (files, scope) = match names.as_slice() {
                [] => continue,
                [name] => (name.clone(), name.clone()),
                _ => (summarize_names(&names), relative(dir, &self.path.path)),
            };

            if let Some(problem) = self.problem(action, &files, &scope) {
                let error = self
                    .path
                    .diagnostic(format!("{problem}, or keep it as it is (--keep-file {scope})"));
                // The volumes of several nodes may have the same problem.
                if !errors.as_slice().iter().any(|other| other.to_string() == error.to_string()) {
                    errors.push(error);
                }
                continue;
            }

            let volume = self.request.name.clone();
            let notice = match action {
                Write => Event::FilesChanged { files, volume },
                _ => Event::FilesDiscarded { files, volume },
            };
            if !notices.contains(&notice) {
                notices.push(notice);
            }
        }
    }

    /// Explains why `action` on `files` stops the deploy, if it does. `scope` is the path that the
    /// suggested option names.
    fn problem(&self, action: FileAction, files: &str, scope: &str) -> Option<String> {
        let overwrite =
            format!("overwrite it (--overwrite-file {scope}) to discard the cluster's copy");
        Some(match action {
            FileAction::Conflict if self.is_untracked => format!(
                "the cluster has another version of {files}, and no earlier deploy has recorded \
                 which side changed; {overwrite}"
            ),
            FileAction::Conflict => {
                format!("{files} changed both in the project and in the cluster; {overwrite}")
            }
            FileAction::Delete if !self.may_delete => {
                format!("the project no longer has {files}; {overwrite}")
            }
            _ => return None,
        })
    }
}

/// Makes the deploy replace the tasks of the service that mounts `path`, if it is already deployed.
fn force_update(spec: &mut StackSpec, path: &ProjectPath, cluster: &Cluster<'_>) {
    if let Some(new) = spec.services.get_mut(path.service).and_then(|service| service.spec.as_mut())
        && let Some(old) = cluster.deployed.get(&new.name).and_then(|old| old.task.as_ref())
    {
        new.task.get_or_insert_default().force_update = old.force_update.saturating_add(1);
    }
}

/// Joins the first [`MAX_NAMED`] names, and counts the rest.
pub(super) fn summarize_names(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Resolves the user's paths. Fails if one has nothing to do with the project's mounts.
fn absolute_choices(
    dir: &str,
    stack: &Stack,
    choices: &FileChoices,
) -> Result<FileChoices, DeployError> {
    let resolve = |name: &String| {
        let path = absolute(dir, name);
        let overlaps =
            |mount: &ProjectPath| below(&mount.path, &path).or(below(&path, &mount.path)).is_some();
        match !name.is_empty() && stack.paths.iter().any(overlaps) {
            true => Ok(path),
            false => Err(DeployError::NotMounted { path: name.clone() }),
        }
    };
    Ok(FileChoices {
        keep: choices.keep.iter().map(resolve).collect::<Result<_, _>>()?,
        overwrite: choices.overwrite.iter().map(resolve).collect::<Result<_, _>>()?,
    })
}

/// Returns the choices that apply to the mounted `path`, relative to it.
fn choices_within(choices: &FileChoices, path: &str) -> FileChoices {
    let select = |all: &[String], overwrites: bool| {
        let inner =
            all.iter().filter_map(|chosen| below(path, chosen)).filter(|rest| !rest.is_empty());
        // An empty path applies a choice to every file of the mount.
        let whole = (choices.overwrites(path) == Some(overwrites)).then_some("");
        inner.chain(whole).map(str::to_owned).collect()
    };
    FileChoices { keep: select(&choices.keep, false), overwrite: select(&choices.overwrite, true) }
}
