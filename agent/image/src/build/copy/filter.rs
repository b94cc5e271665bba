//! Filters copied files by `.dockerignore` and `--exclude` rules.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_dockerfile::{Ignore, Matches};

use crate::concurrency::cancel::{CancelToken, Cancelled};

/// Whether a file or directory is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::build) enum Verdict {
    Include,
    Exclude,
    /// An excluded directory that may contain re-included files.
    Descend,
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
        stop: &CancelToken,
    ) -> Result<(), Cancelled> {
        if ignore.is_empty() {
            return Ok(());
        }
        let relative = path.strip_prefix(top).unwrap_or(path);
        let dirs: Vec<&Path> = relative.ancestors().collect();
        let mut dirs = dirs.into_iter().rev().filter(|dir| !dir.as_os_str().is_empty());
        let matches = dirs.try_fold(Matches::default(), |parent, dir| {
            stop.check().map(|()| ignore.matches(&dir.to_string_lossy(), &parent))
        })?;
        self.rules.push(Rules { ignore: Arc::clone(ignore), top: top.to_owned(), matches });
        Ok(())
    }

    /// Evaluates a child of the current directory. Returns its verdict and, for a directory, the
    /// filter for its contents.
    pub(in crate::build) fn check_child(&self, path: &Path, is_dir: bool) -> (Verdict, Self) {
        let mut inner = Self::default();
        let mut verdict = Verdict::Include;
        for rules in &self.rules {
            let relative = path.strip_prefix(&rules.top).unwrap_or(path).to_string_lossy();
            let matches = rules.ignore.matches(&relative, &rules.matches);
            match judge(&rules.ignore, &relative, &matches, is_dir) {
                Verdict::Exclude => return (Verdict::Exclude, Self::default()),
                Verdict::Descend => verdict = Verdict::Descend,
                Verdict::Include => {}
            }
            if is_dir {
                inner.rules.push(Rules { matches, ..rules.clone() });
            }
        }
        (verdict, inner)
    }

    /// Returns the verdict for the path that this filter was created for.
    pub(in crate::build) fn verdict(&self, path: &Path, is_dir: bool) -> Verdict {
        let verdicts = self.rules.iter().map(|rules| {
            let relative = path.strip_prefix(&rules.top).unwrap_or(path).to_string_lossy();
            judge(&rules.ignore, &relative, &rules.matches, is_dir)
        });
        verdicts.fold(Verdict::Include, |all, verdict| match (all, verdict) {
            (Verdict::Exclude, _) | (_, Verdict::Exclude) => Verdict::Exclude,
            (Verdict::Descend, _) | (_, Verdict::Descend) => Verdict::Descend,
            _ => Verdict::Include,
        })
    }
}

fn judge(ignore: &Ignore, path: &str, matches: &Matches, is_dir: bool) -> Verdict {
    match matches.is_ignored() {
        false => Verdict::Include,
        true if is_dir && !ignore.ignores_all_in(path, matches) => Verdict::Descend,
        true => Verdict::Exclude,
    }
}
