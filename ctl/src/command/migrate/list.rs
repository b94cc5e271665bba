//! Lists Docker's Compose projects.

use std::collections::BTreeMap;
use std::path::Path;

use super::container::Container;
use super::docker::Docker;
use super::journal::{JournalFile, Phase};
use crate::ui::output;

pub(super) async fn run(docker: &Docker, data_dir: &Path) -> anyhow::Result<()> {
    let containers = docker.containers(None).await?;
    let mut projects: BTreeMap<&str, Vec<&Container>> = BTreeMap::new();
    for container in &containers {
        if let Some(project) = container.project() {
            projects.entry(project).or_default().push(container);
        }
    }
    let mut rows = Vec::new();
    for (name, own) in projects {
        let running = own.iter().filter(|container| container.is_running()).count();
        let journal = JournalFile::new(data_dir, name).and_then(|file| file.read());
        let state = match journal.map(|journal| journal.phase) {
            Ok(Phase::InDocker) => "in Docker",
            Ok(Phase::Switching | Phase::Opening) => "migration unfinished",
            Ok(Phase::Migrated) if running > 0 => "migrated, but running in Docker",
            Ok(Phase::Migrated) => "migrated",
            Ok(Phase::Undoing) => "undo unfinished",
            // Only root can read the journal.
            Err(_) => "unknown",
        };
        let files = own[0].compose_label("project.config_files");
        let count = format!("{running}/{}", own.len());
        rows.push(vec![name.to_owned(), count, state.to_owned(), files.to_owned()]);
    }
    output::table(&["PROJECT", "RUNNING", "STATE", "FILES"], &rows)
}
