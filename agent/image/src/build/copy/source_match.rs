//! Resolves the source paths and wildcards of COPY and ADD, following BuildKit's rules.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use shoal_dockerfile::Pattern;
use shoal_files::{MemoryBudget, kind};

use crate::build::error::CopyError;
use crate::build::merged_layers::{ResolvedPath, Tree, check_path_length};
use crate::concurrency::cancel::CancelToken;

/// A matched source path. It holds no descriptor, because the number of matches can exceed the
/// descriptor limit.
pub(in crate::build) struct Source {
    path: PathBuf,
    /// The file name before symlinks were followed.
    pub(in crate::build) name: OsString,
}

impl Source {
    /// Resolves the source. If a wildcard matched a dangling or escaping symlink, the symlink
    /// itself is returned.
    pub(in crate::build) fn open(&self, tree: &Tree) -> Result<ResolvedPath, CopyError> {
        let open = || {
            let root = tree.root()?;
            match root.resolve(&self.path, tree, true) {
                Ok(resolved) if resolved.found.is_some() => Ok(resolved),
                _ => root.resolve(&self.path, tree, false),
            }
        };
        open().map_err(CopyError::at(&self.path))
    }
}

/// Returns the sorted matches of `text` under `directory`. A literal path must exist, but a
/// wildcard may match nothing. `deep` lets `**` cross directories. Matches are charged to `memory`.
pub(in crate::build) fn find(
    tree: &Tree,
    directory: &Path,
    text: &str,
    deep: bool,
    memory: &mut MemoryBudget,
    stop: &CancelToken,
) -> Result<Vec<Source>, CopyError> {
    let path = &directory.join(text);
    let at = |error| CopyError::at(path)(error);
    let root = tree.root().map_err(at)?;

    let (literal, pattern) = split(text);
    // Follow symlinks in the literal prefix, including its last component.
    let base = root.resolve(&directory.join(&literal), tree, true).map_err(at)?;
    let Some(pattern) = pattern else {
        if base.found.is_none() {
            return Err(CopyError::Missing(path.to_owned()));
        }
        let name = Path::new(&literal).file_name().map(ToOwned::to_owned).unwrap_or_default();
        return Ok(vec![Source { path: base.path, name }]);
    };

    let read = if deep { Pattern::recursive(&pattern) } else { Pattern::for_source(&pattern) };
    let pattern = read.map_err(|error| at(io::Error::other(error)))?;
    let Some(dir) = base.dir else { return Ok(Vec::new()) };

    let mut found = Vec::new();
    let mut levels = vec![(PathBuf::new(), dir.names().map_err(at)?.into_iter(), dir)];
    while let Some((directory, names, dir)) = levels.last_mut() {
        let Some(name) = names.next() else {
            levels.pop();
            continue;
        };
        stop.check().map_err(|_| CopyError::Stopped)?;

        let relative = directory.join(&name);
        let text = relative.to_string_lossy();
        let matches = pattern.matches(&text);
        if !matches && !pattern.can_match_under(&text) {
            continue;
        }

        let path = base.path.join(&relative);
        check_path_length(&path).map_err(at)?;
        let Some(entry) = dir.lookup(&name).map_err(at)? else { continue };
        if matches {
            memory.reserve::<(Source, Source)>(&path).map_err(at)?;
            found.push(Source { path, name });
        } else if kind(&entry.stat) == FileType::Directory {
            let inner = dir.enter(&name).map_err(at)?;
            levels.push((relative, inner.names().map_err(at)?.into_iter(), inner));
        }
    }
    Ok(found)
}

/// Returns whether `text` contains wildcards.
pub(in crate::build) fn is_pattern(text: &str) -> bool {
    split(text).1.is_some()
}

/// Splits a pattern into its unescaped literal prefix and the rest, which starts at the first
/// component with a wildcard.
fn split(text: &str) -> (String, Option<String>) {
    let mut literal = Vec::new();
    let mut parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
    while let Some(part) = parts.next() {
        match Pattern::for_source(part).ok().and_then(|pattern| pattern.path().map(str::to_owned)) {
            Some(name) => literal.push(name),
            None => {
                let rest: Vec<&str> = std::iter::once(part).chain(parts).collect();
                return (literal.join("/"), Some(rest.join("/")));
            }
        }
    }
    (literal.join("/"), None)
}
