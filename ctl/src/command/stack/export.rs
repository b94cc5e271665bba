//! Implements `ctl stack export`.

mod authors;
pub(super) mod repository_layout;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    ComposeProject, GetDeployStateRequest, GetStackRevisionRequest, ListStacksRequest, ServiceSpec,
    StackSource,
};

use super::exported::{MANIFEST, Manifest};
use crate::client::Client;
use crate::ui::output;

/// Write a stack's stored project to a directory.
///
/// Writes the compose files, env files and small mounted files of the latest revision. Secret files,
/// large paths and build contexts are omitted and listed. A deploy from the directory keeps the
/// cluster's version of them, and uses the images that were built.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl stack export shop ./shop\n  cd shop && ctl stack plan")]
pub(crate) struct Export {
    /// Stack name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    stack: String,
    /// Directory to write; must be new or empty
    dir: PathBuf,
}

impl Export {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let Self { stack, dir } = &self;
        let request = GetDeployStateRequest { stack: stack.clone() };
        let state = client.stacks.get_deploy_state(request).await?.into_inner();
        let request = GetStackRevisionRequest {
            stack: stack.clone(),
            revision: state.revision,
            ..Default::default()
        };
        let project = client.stacks.get_stack_revision(request).await?.into_inner().project;
        let source = state.source.filter(|source| source.directory.starts_with('/'));
        let (project, source) = project.zip(source).with_context(|| {
            format!(
                "stack {stack} has no stored project; deploy it with \"ctl stack deploy\" first"
            )
        })?;

        let omitted = omitted(&project, &source);
        // A revision makes a deploy send a consent that older managers reject as unknown.
        let revision = (state.cluster_protocol >= PROTOCOL_VERSION).then_some(state.revision);
        let manifest = manifest(stack, revision, &project, &source, omitted.keys().copied());
        check_paths(stack, &project, &manifest)?;
        let deployers = authors::other_than_admins(client, stack).await?;

        create_private_dir(dir)?;
        write_project(dir, &project, &manifest)?;

        output::line(format!(
            "Exported revision {} of {stack} to {}",
            state.revision,
            dir.display()
        ))?;
        if !deployers.is_empty() {
            output::note(format!(
                "warning: these files may have been written by {}; review them before you run \
                 them, or deploy them with more permissions",
                deployers.join(", ")
            ));
        }
        print_omitted_builds(&state.services, &manifest)?;
        for (path, reason) in omitted {
            output::line(format!("Omitted {}: {reason}", manifest.place(path)))?;
        }
        warn_of_drift(client, stack).await?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Refuses a project with a path that a version control system or a later deploy would interpret.
fn check_paths(stack: &str, project: &ComposeProject, manifest: &Manifest) -> anyhow::Result<()> {
    let places = Vec::from_iter(project.files.iter().map(|file| manifest.place(&file.path)));
    if let Some(path) = repository_layout::find(&places) {
        bail!(
            "cannot export stack {stack}: {path:?} would make Git or another version control \
             system run commands from the project; deploy the stack without that path first"
        );
    }

    let is_manifest = |path: &&String| {
        let name = path.rsplit('/').next().unwrap_or_default();
        repository_layout::fold(name) == repository_layout::fold(MANIFEST)
    };
    if let Some(path) = places.iter().find(is_manifest) {
        bail!(
            "cannot export stack {stack}: {path:?} has the name of an export's manifest; \
             deploy the stack without that file first"
        );
    }
    Ok(())
}

/// Creates `dir`, or accepts it if it is empty, and restricts it to its owner.
pub(super) fn create_private_dir(dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    DirBuilder::new()
        .recursive(true)
        .create(dir)
        .with_context(|| format!("cannot create {shown}"))?;
    ensure!(fs::read_dir(dir)?.next().is_none(), "{shown} is not empty; export to a new directory");

    // Env files hold passwords. The files keep ordinary modes, with which tasks can read them.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
        .with_context(|| format!("cannot restrict access to {shown}"))
}

fn write_project(dir: &Path, project: &ComposeProject, manifest: &Manifest) -> anyhow::Result<()> {
    let write_file = |name: &str, content: &[u8], executable: bool| {
        let path = dir.join(name);
        write(&path, content, executable)
            .with_context(|| format!("cannot write {}", path.display()))
    };

    let json = serde_json::to_string_pretty(manifest)? + "\n";
    write_file(MANIFEST, json.as_bytes(), false)?;
    for file in &project.files {
        write_file(&manifest.place(&file.path), &file.content[..], file.executable)?;
    }
    Ok(())
}

/// Lists the services whose built image stands in for their build context.
fn print_omitted_builds(services: &[ServiceSpec], manifest: &Manifest) -> anyhow::Result<()> {
    for service in services {
        let image = service.task.as_ref().map_or("", |task| &task.container().image);
        let Some((_, digest)) = image.split_once('@') else { continue };
        if manifest.images.values().any(|built| built == digest) {
            output::line(format!(
                "Omitted the build context of {}: pinned to {image}",
                service.name
            ))?;
        }
    }
    Ok(())
}

/// Warns about the changes to the stack that its stored project lacks.
async fn warn_of_drift(client: &Client, stack: &str) -> anyhow::Result<()> {
    for summary in client.list(ListStacksRequest::default()).await? {
        if super::name_of(&summary) != stack {
            continue;
        }
        // The stored project includes the changes from the editor.
        for drift in summary.drift.into_iter().filter(|drift| !drift.uploaded) {
            output::note(format!(
                "warning: not in the export, so its deploy would undo: {}",
                drift.description
            ));
        }
    }
    Ok(())
}

/// Returns the paths that the project uses and lacks, each with the reason.
fn omitted<'a>(project: &ComposeProject, source: &'a StackSource) -> BTreeMap<&'a str, String> {
    let mounts = source.mounts.iter().filter(|mount| mount.stored_digest.is_empty()).map(|mount| {
        let reason = match (mount.volume.as_str(), mount.host_path.as_str()) {
            ("", "") => "too large to store, or has secret files or symlinks, or its deploy did not store it".to_owned(),
            ("", path) => format!("mounted from {path} on its node"),
            (volume, _) => format!("in volume {volume}"),
        };
        (mount.path.as_str(), reason)
    });
    let payloads = source
        .payload_files
        .iter()
        .filter(|(_, path)| project.files.iter().all(|file| file.path != **path));
    // The reason for a secret or config is its key, `KIND/NAME`, with a space for the slash.
    mounts.chain(payloads.map(|(key, path)| (path.as_str(), key.replacen('/', " ", 1)))).collect()
}

fn manifest<'a>(
    stack: &str,
    revision: Option<u64>,
    project: &ComposeProject,
    source: &StackSource,
    omitted: impl Iterator<Item = &'a str>,
) -> Manifest {
    Manifest {
        stack: stack.to_owned(),
        revision,
        directory: source.directory.clone(),
        compose_files: project.compose_files.clone(),
        env_files: project.env_files.clone(),
        profiles: project.profiles.clone(),
        variables: project.variables.clone(),
        images: source
            .builds
            .iter()
            .map(|build| (build.fingerprint.clone(), build.digest.clone()))
            .collect(),
        files: project.files.iter().map(|file| file.path.clone()).collect(),
        omitted: omitted.map(str::to_owned).collect(),
    }
}

pub(super) fn write(path: &Path, content: &[u8], executable: bool) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    let mode = if executable { 0o755 } else { 0o644 };
    File::options().write(true).create_new(true).mode(mode).open(path)?.write_all(content)
}
