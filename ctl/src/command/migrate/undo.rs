//! Implements `ctl migrate --undo`, which first names the writes that it leaves behind.

use std::path::Path;
use std::time::SystemTime;

use anyhow::ensure;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::Volume;

use super::journal::{Journal, Phase};
use super::machine::{self, Engines, StackState};
use super::plan::abridge;
use super::steps::Migration;
use super::{fallback, volumes};
use crate::command::volume::records;
use crate::ui::{confirm, output};

pub(super) async fn run(
    migration: &mut Migration<'_>,
    journal: &mut Journal,
) -> anyhow::Result<()> {
    let project = migration.project;
    if journal.phase == Phase::InDocker {
        ensure!(!migration.replicas().await?.is_empty(), "Docker has no project {project}");
        return output::line(format!("Nothing to undo: {project} is not migrated."));
    }

    let existing = migration.replicas().await?;
    let exists = |name: &str| existing.iter().any(|container| container.name() == name);
    journal.containers.retain(|original| original.was_running || exists(&original.name));
    let networks = migration.docker.get("/networks").await?;
    fallback::check(journal, &existing, &networks, migration.args.force)?;

    let shown = writes(migration, journal).await?;
    if journal.has_writes || migration.stack_state().await? == StackState::Open {
        print_lost_writes(journal, &shown)?;
    } else {
        output::line("The stack's ports never opened, so no client's writes are left behind.")?;
    }
    if migration.args.dry_run {
        return Ok(());
    }

    confirm::accept_without_force(&format!("remove stack {project} and return to Docker"))?;
    migration.catch_signals()?;
    machine::undo(migration, journal).await?;

    // Only now is the list complete, because services such as Redis save their data when they stop.
    if journal.has_writes {
        for line in writes(migration, journal).await?.iter().filter(|line| !shown.contains(line)) {
            output::line(format!("Also left behind in {line}"))?;
        }
    }
    if !journal.containers.iter().any(|container| container.was_running) {
        output::note("The project was stopped before the migration; start it with Docker Compose.");
    }
    output::line(format!("{project} is back in Docker."))
}

fn print_lost_writes(journal: &Journal, writes: &[String]) -> anyhow::Result<()> {
    let since = journal.copied_at.unwrap_or_default();
    output::line(format!(
        "Docker's volumes are as of {since:.0}. All later writes to these volumes are left behind:"
    ))?;
    writes.iter().try_for_each(|line| output::line(format!("  {line}")))?;
    if writes.is_empty() {
        output::line("  (none)")?;
    }

    output::lines(
        "Writes that the services still hold in memory are also left behind.\n\
         Shoal keeps these volumes; read them with \"ctl volume export\".\n\
         Bind mounts on this host and network volumes keep their writes.\n\
         Files outside volumes are deleted with the stack.",
    )
}

/// Returns a line for each volume whose writes Docker does not get.
async fn writes(migration: &mut Migration<'_>, journal: &Journal) -> anyhow::Result<Vec<String>> {
    let project = migration.project;
    let since = journal.copied_at.unwrap_or_default();
    let mut lines = Vec::new();
    for volume in volumes::list(&mut migration.client).await? {
        let is_own = volume.labels.get(STACK_LABEL).is_some_and(|stack| stack == project);
        let is_added = is_own && volume.options.is_empty() && !volume.anonymous;
        let is_affected = is_added || volumes::is_copy_for(&volume, project, &journal.volumes);
        if !volume.stale && is_affected {
            lines.push(format!(
                "{}: {}",
                volumes::describe(&volume),
                changes(&volume, since.into())
            ));
        }
    }

    let prefix = format!("{project}_");
    for record in records::list(&mut migration.client).await? {
        let is_own = journal.volumes.contains(&record.name)
            || record.users.iter().any(|user| user.service.starts_with(&prefix));
        if is_own && !record.node_id.is_empty() && record.node_id != migration.info.node_id {
            lines.push(format!("{}: all changes on node {}", record.name, record.node_name));
        }
    }
    Ok(lines)
}

/// Describes what was modified after `since`. A copy keeps the original's modification times.
fn changes(volume: &Volume, since: SystemTime) -> String {
    let root = Path::new(&volume.mountpoint);
    let mut files = Vec::new();
    let mut has_changed_dir = false;
    volumes::walk(root, |path, metadata| {
        if metadata.modified().is_ok_and(|time| time > since) {
            match metadata.is_dir() {
                true => has_changed_dir = true,
                false => files.push(path.strip_prefix(root).unwrap_or(path).display().to_string()),
            }
        }
    });
    files.sort();
    match (files.is_empty(), has_changed_dir) {
        (false, _) => format!("changed {}", abridge(&files)),
        (true, true) => "files were added, renamed or deleted".to_owned(),
        (true, false) => "no newer files".to_owned(),
    }
}
