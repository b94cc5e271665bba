//! Files that a project names in folders which its services write to. A container may have put a link to anything of this
//! host's in their place, which the next deploy would hand it.

use std::fs::File;
use std::io;
use std::path::Path;

use shoal_compose::{SourceFile, Stack};
use shoal_files::shared::{Shared, leads_out};

use super::beside;

/// Those folders.
#[derive(Debug, Default)]
pub(super) struct Written(Shared);

impl Written {
    /// Without those that have one of the compose files: who can write that asks for what he likes.
    pub(super) fn of(stack: &Stack, files: &[SourceFile]) -> Self {
        let has_compose_file = |folder: &Path| {
            let shared = Shared::of(&[folder]);
            files.iter().any(|file| matches!(shared.entrance(Path::new(&file.path)), Ok(Some(_))))
        };
        let folders = beside::written(stack).into_iter().map(|(folder, _)| folder);
        Self(Shared::of(&folders.filter(|folder| !has_compose_file(folder)).collect::<Vec<_>>()))
    }

    /// Whether the path leads through one.
    pub(super) fn has(&self, path: &str) -> bool {
        !matches!(self.0.entrance(Path::new(path)), Ok(None))
    }

    /// A file to read, by no link that leads out of one.
    pub(super) fn open(&self, path: &str) -> io::Result<File> {
        let opened = self.0.entrance(Path::new(path)).and_then(|entrance| match entrance {
            None => File::open(path),
            Some(within) => {
                within.regular()?.ok_or_else(|| io::Error::other("it is no regular file"))
            }
        });
        opened.map_err(|error| match leads_out(&error) {
            true => io::Error::other(
                "a link leads out of a folder that a service writes to; if it is yours, name what it leads to",
            ),
            false => error,
        })
    }
}
