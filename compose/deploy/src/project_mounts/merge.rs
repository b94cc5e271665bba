//! Checks that the changed files of writable project paths can be delivered (decision 0083).
//!
//! Tasks write the files when they start. A deploy only asks the volumes' nodes what the tasks
//! would do, and stops if a change on either side would be lost.

use std::time::Duration;

use prost::Message;
use shoal_compose::{Errors, ProjectPath, Stack};
use shoal_proto::v1::{
    CompareVolumeFilesRequest, FileAction, FileChoices, SourceMount, StackSpec, VolumeFiles,
};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{Cluster, volume_files};
use crate::stored_source::{absolute, below, mounted, relative};
use crate::{DeployError, Event, ProjectSource};

/// How long a node may take to compare one path.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of files that a message names.
const MAX_NAMED: usize = 5;

/// The action that a task would take on each file of a mount, by the file's path.
type FileActions = Vec<(String, FileAction)>;

/// One mount of a project path that a volume holds.
struct Merge {
    path: ProjectPath,
    request: CompareVolumeFilesRequest,
    /// The node that has the volume, unless the volume is new.
    node: Option<String>,
    /// Whether the files differ from those of the previous deploy.
    is_changed: bool,
    /// Whether the previous deploy mounted the path without recording its files, as release 0.1 does.
    is_untracked: bool,
    /// Whether missing files were deleted on purpose, and a rollback can restore them. Otherwise,
    /// this may be a checkout that never had them.
    may_delete: bool,
}

/// The project paths whose copies in the cluster may differ from the project.
#[derive(Default)]
pub(crate) struct Merges {
    volumes: Vec<Merge>,
    /// Changed paths that services mount from a node's checkout, which Shoal never writes to.
    on_hosts: Vec<ProjectPath>,
}

impl Merges {
    /// Returns whether [`Self::record_choices`] has anything to record.
    pub(super) fn has_updates(&self) -> bool {
        self.volumes.iter().any(Merge::has_updates)
    }

    /// Adds a path that a volume holds to the paths to check, and sets the digest of `mount`.
    /// Returns the encoded files for its payload, or `None` if the path cannot be read, in which
    /// case the mount keeps the payload of the previous deploy.
    pub(super) fn add_volume_path(
        &mut self,
        source: &impl ProjectSource,
        stack: &Stack,
        cluster: &Cluster<'_>,
        path: &ProjectPath,
        mount: &mut SourceMount,
        notices: &mut Vec<Event>,
    ) -> Option<Vec<u8>> {
        let old = cluster
            .previous
            .iter()
            .find(|old| old.volume == mount.volume && old.subpath == mount.subpath);
        mount.digest = old.map(|old| old.digest.clone()).unwrap_or_default();

        let volume = cluster.volumes.iter().find(|candidate| {
            candidate.name == mount.volume && super::remote::is_in_use(candidate)
        });
        let is_missing = source.is_dir(&path.path).is_err();
        let files = match is_missing {
            // A rollback to a volume that started empty removes the files that were delivered later.
            true if volume.is_none() => Ok(VolumeFiles::default()),
            true => return None,
            false => volume_files::read(source, stack, &path.path),
        };
        let files = match files {
            Ok(files) => files,
            Err(error) => {
                notices.push(Event::PathUntracked {
                    path: path.path.clone(),
                    reason: error.to_string(),
                });
                return None;
            }
        };

        let previous_digest = std::mem::replace(&mut mount.digest, volume_files::digest(&files));
        let data = files.encode_to_vec();
        let was_stored = old.is_some_and(|old| !old.stored_digest.is_empty());
        let has_visible_files = files.files.iter().any(|file| !file.path.starts_with('.'));
        self.volumes.push(Merge {
            path: path.clone(),
            node: volume.map(|volume| volume.node_id.clone()).filter(|id| !id.is_empty()),
            is_changed: previous_digest != mount.digest,
            is_untracked: old.is_some() && previous_digest.is_empty(),
            may_delete: was_stored && has_visible_files,
            request: CompareVolumeFilesRequest {
                name: mount.volume.clone(),
                subpath: mount.subpath.clone(),
                files: Some(files),
                ..CompareVolumeFilesRequest::default()
            },
        });
        Some(data)
    }

    /// Notes a path that stays on a node, if the project has changed it since the deploy of `old`.
    pub(super) fn add_host_path(
        &mut self,
        source: &impl ProjectSource,
        stack: &Stack,
        path: &ProjectPath,
        old: Option<&SourceMount>,
    ) {
        let is_changed = match old.filter(|old| !old.stored_digest.is_empty()) {
            Some(old) => mounted::read(source, stack, &path.path)
                .is_none_or(|files| mounted::digest(&files) != old.stored_digest),
            // A copy of the stored project has these files only if its user has added them.
            None => {
                old.is_some()
                    && source.overrides().is_some()
                    && source.inherited(&path.path).is_none()
            }
        };
        self.on_hosts.extend(is_changed.then(|| path.clone()));
    }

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
        self.check_host_paths(dir, &choices, &mut errors);

        let results = self.compare_volumes(client, &choices).await;
        let mut notices = Vec::new();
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

    /// Reports each changed path in a node's checkout, unless the user has chosen to keep it.
    fn check_host_paths(&self, dir: &str, choices: &FileChoices, errors: &mut Errors) {
        for path in &self.on_hosts {
            let is_kept = choices.overwrites(&path.path) == Some(false);
            if is_kept {
                continue;
            }

            let name = relative(dir, &path.path);
            errors.push(path.diagnostic(format!(
                "cannot deliver the changes to {name}, because the service writes to that path in \
                 the project directory on its node; edit it there, add \":ro\" to the mount, or \
                 pass \"--keep-file {name}\""
            )));
        }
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
            let Some(node) = &merge.node else { continue };
            let has_no_files = merge.request.files == Some(VolumeFiles::default());
            if has_no_files && !merge.has_updates() {
                continue;
            }
            let query = compare(client.for_node(node), merge.request.clone());
            queries.spawn(async move { (index, query.await) });
        }

        let mut results = queries.join_all().await;
        results.sort_by_key(|(index, _)| *index);
        results
    }

    /// Records the files of a volume that was just filled on `node`. Its first task may never start.
    pub(crate) async fn record_seed(
        &self,
        client: &Client,
        volume: &str,
        node: &str,
    ) -> Result<(), DeployError> {
        for merge in self.volumes.iter().filter(|merge| merge.request.name == volume) {
            merge.record(client, node).await?;
        }
        Ok(())
    }

    /// Tells the nodes which changes this deploy has checked, and the user's choices.
    pub(crate) async fn record_choices(&self, client: &Client) -> Result<(), DeployError> {
        for merge in self.volumes.iter().filter(|merge| merge.has_updates()) {
            let Some(node) = &merge.node else { continue };
            merge.record(client, node).await?;
        }
        Ok(())
    }
}

impl Merge {
    /// Returns whether the project has changed the files, or the user has made a choice about them.
    fn has_updates(&self) -> bool {
        self.is_changed
            || self.request.choices.iter().any(|choices| *choices != FileChoices::default())
    }

    /// Makes `node` remember the choices, and the files that already match, for the task that
    /// delivers the files.
    async fn record(&self, client: &Client, node: &str) -> Result<(), DeployError> {
        let request = CompareVolumeFilesRequest { record: true, ..self.request.clone() };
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
        use FileAction::{Conflict, Delete, Overwrite, TooLarge, Write};
        for action in [Conflict, TooLarge, Delete, Overwrite, Write] {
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
                errors.push(self.path.diagnostic(format!(
                    "{problem}, or pass \"--keep-file {scope}\" to leave it as it is"
                )));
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
        let overwrite = format!("pass \"--overwrite-file {scope}\" to discard the cluster's copy");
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
            FileAction::TooLarge => format!(
                "{files} changed, but the mounted path is too large to deliver that; add \
                 \":ro\" to the mount, copy the changes with \"ctl cp\""
            ),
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
fn summarize_names(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Asks `node` which action a task would take on each file.
async fn compare(
    mut node: Client,
    request: CompareVolumeFilesRequest,
) -> Result<FileActions, Status> {
    let compared =
        tokio::time::timeout(COMPARE_TIMEOUT, node.volumes.compare_volume_files(request));
    let actions =
        match compared.await.map_err(|_| Status::unavailable("its node does not respond"))? {
            // No task has created the volume yet.
            Err(status) if status.code() == Code::NotFound => return Ok(Vec::new()),
            response => response?.into_inner().actions,
        };

    // An action that this version does not know counts as a conflict, which stops the deploy.
    let decode =
        |(path, action): (String, i32)| (path, action.try_into().unwrap_or(FileAction::Conflict));
    Ok(actions.into_iter().map(decode).collect())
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
