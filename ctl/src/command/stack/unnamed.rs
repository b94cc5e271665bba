//! Files that are taken because they are there: not where they may be a container's, or a stranger's in a folder such as /tmp.
//! They can have a file come and go, so nothing here rests on having looked for it before.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::foreign::{Foreign, How};

/// Looked for, in this order, in this folder and those above it (compose specification, "Compose
/// file").
pub(super) const USUAL: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The projects of the folders above one, which is absolute.
pub(super) fn projects_above(folder: &Path) -> Vec<Foreign> {
    let real: Option<PathBuf> = folder.canonicalize().ok().filter(|real| real != folder);
    let above = real.as_deref().into_iter().chain([folder]).flat_map(|one| one.ancestors().skip(1));
    let files = above.flat_map(|folder| USUAL.map(|name| folder.join(name)));
    files.filter(|file| file.exists()).map(|file| Foreign::of_project(Some(file))).collect()
}

/// Opens one, unless its folder is a container's to one of the `projects` that the caller may mean.
pub(super) fn open(path: &Path, foreign: &Foreign, projects: &[Foreign]) -> io::Result<File> {
    for project in projects {
        let found = project.find(path, How::KeepLink)?;
        if found.is_foreign {
            return Err(found.stat().map_or(ErrorKind::NotFound.into(), |_| refusal(path)));
        }
    }
    foreign.unnamed_file(path)
}

/// The same for one that has been taken before the project was known.
pub(super) fn check_taken(path: &Path, project: &Foreign) -> io::Result<()> {
    if project.find(path, How::KeepLink)?.is_foreign { Err(refusal(path)) } else { Ok(()) }
}

fn refusal(path: &Path) -> io::Error {
    let path = path.display();
    io::Error::other(format!("{path} may be a container's; name the compose file with -f"))
}
