//! Filters copied files by `.dockerignore` and `--exclude` rules.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_dockerfile::{Ignore, Matches};

use crate::task::cancel::{Stop, Stopped};

/// Whether a file or directory is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::build) enum Verdict {
    In,
    Out,
    /// An excluded directory that may contain re-included files.
    Within,
}

/// The match state of all exclusion rules for one directory.
#[derive(Debug, Clone, Default)]
pub(in crate::build) struct Filter {
    rules: Vec<Rules>,
}

#[derive(Debug, Clone)]
struct Rules {
    ignore: Arc<Ignore>,
    /// The directory that the patterns are relative to.
    top: PathBuf,
    /// The match result for the current directory.
    matches: Matches,
}

impl Filter {
    /// Adds rules rooted at `top` and evaluates them down to `path`.
    pub(in crate::build) fn add(
        &mut self,
        ignore: &Arc<Ignore>,
        top: &Path,
        path: &Path,
        stop: &Stop,
    ) -> Result<(), Stopped> {
        if ignore.is_empty() {
            return Ok(());
        }
        let below = path.strip_prefix(top).unwrap_or(path);
        let folders: Vec<&Path> = below.ancestors().collect();
        let mut folders = folders.into_iter().rev().filter(|folder| !folder.as_os_str().is_empty());
        let matches = folders.try_fold(Matches::default(), |above, folder| {
            stop.check().map(|()| ignore.matches(&folder.to_string_lossy(), &above))
        })?;
        self.rules.push(Rules { ignore: Arc::clone(ignore), top: top.to_owned(), matches });
        Ok(())
    }

    /// Evaluates a child of the current directory. Returns its verdict and, for a directory, the
    /// filter for its contents.
    pub(in crate::build) fn see(&self, path: &Path, is_folder: bool) -> (Verdict, Self) {
        let mut inner = Self::default();
        let mut verdict = Verdict::In;
        for rules in &self.rules {
            let below = path.strip_prefix(&rules.top).unwrap_or(path).to_string_lossy();
            let matches = rules.ignore.matches(&below, &rules.matches);
            match judge(&rules.ignore, &below, &matches, is_folder) {
                Verdict::Out => return (Verdict::Out, Self::default()),
                Verdict::Within => verdict = Verdict::Within,
                Verdict::In => {}
            }
            if is_folder {
                inner.rules.push(Rules { matches, ..rules.clone() });
            }
        }
        (verdict, inner)
    }

    /// Returns the verdict for the path that this filter was created for.
    pub(in crate::build) fn own(&self, path: &Path, is_folder: bool) -> Verdict {
        let own = self.rules.iter().map(|rules| {
            let below = path.strip_prefix(&rules.top).unwrap_or(path).to_string_lossy();
            judge(&rules.ignore, &below, &rules.matches, is_folder)
        });
        own.fold(Verdict::In, |all, one| match (all, one) {
            (Verdict::Out, _) | (_, Verdict::Out) => Verdict::Out,
            (Verdict::Within, _) | (_, Verdict::Within) => Verdict::Within,
            _ => Verdict::In,
        })
    }
}

fn judge(ignore: &Ignore, path: &str, matches: &Matches, is_folder: bool) -> Verdict {
    match matches.is_ignored() {
        false => Verdict::In,
        true if is_folder && !ignore.ignores_all_in(path, matches) => Verdict::Within,
        true => Verdict::Out,
    }
}
