//! Files that are taken because they are there: not where they may be a container's, or a stranger's in a folder such as /tmp.
//! They can have a file come and go, so none is opened for having been missing when it was judged.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::files;
use crate::foreign::{Foreign, How};

/// Looked for, in this order, in this folder and those above it (compose specification, "Compose
/// file").
pub(super) const USUAL: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The projects of the folders above one, which is absolute.
pub(super) fn projects_above(folder: &Path) -> Vec<Foreign> {
    let real: Option<PathBuf> = folder.canonicalize().ok().filter(|real| real != folder);
    let above = real.as_deref().into_iter().chain([folder]).flat_map(|one| one.ancestors().skip(1));
    above.filter_map(project_file).map(|file| Foreign::of_project(Some(file))).collect()
}

/// What makes a folder a project's: a compose file of a usual name, or a `.env` that names another.
fn project_file(folder: &Path) -> Option<PathBuf> {
    let names_one = |file: &PathBuf| {
        let text = || Foreign::default().unnamed_file(file).and_then(files::text);
        file.is_file() && text().is_ok_and(|text| text.contains("COMPOSE_FILE"))
    };
    let usual = USUAL.into_iter().map(|name| folder.join(name)).find(|file| file.exists());
    usual.or_else(|| Some(folder.join(".env")).filter(names_one))
}

/// Opens one, unless its folder is a container's to one of the `projects` that the caller may mean.
pub(super) fn open(path: &Path, foreign: &Foreign, projects: &[Foreign]) -> io::Result<File> {
    // What is not there now is not opened.
    path.symlink_metadata()?;
    projects.iter().try_for_each(|project| check(path, project))?;
    foreign.unnamed_file(path)
}

/// Refuses one whose folder is a container's to that project, whether it is there or not.
pub(super) fn check(path: &Path, project: &Foreign) -> io::Result<()> {
    if !project.find(path, How::KeepLink)?.is_foreign {
        return Ok(());
    }
    let path = path.display();
    Err(io::Error::other(format!("{path} may be a container's; name the compose file with -f")))
}
