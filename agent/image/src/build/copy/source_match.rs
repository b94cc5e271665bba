//! Resolves the source paths and wildcards of COPY and ADD, following BuildKit's rules.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use shoal_dockerfile::Pattern;
use shoal_files::{Memory, kind};

use crate::build::error::CopyError;
use crate::build::layered_tree::{Place, Tree, fits};
use crate::task::cancel::Stop;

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
    pub(in crate::build) fn open(&self, tree: &Tree) -> Result<Place, CopyError> {
        let open = || {
            let root = tree.root()?;
            match root.resolve(&self.path, tree, true) {
                Ok(place) if place.found.is_some() => Ok(place),
                _ => root.resolve(&self.path, tree, false),
            }
        };
        open().map_err(CopyError::at(&self.path))
    }
}

/// Returns the sorted matches of `text` under `folder`. A literal path must exist, but a wildcard
/// may match nothing. `deep` lets `**` cross directories. Matches are charged to `memory`.
pub(in crate::build) fn find(
    tree: &Tree,
    folder: &Path,
    text: &str,
    deep: bool,
    memory: &mut Memory,
    stop: &Stop,
) -> Result<Vec<Source>, CopyError> {
    let path = &folder.join(text);
    let at = |error| CopyError::at(path)(error);
    let root = tree.root().map_err(at)?;
    let (plain, pattern) = split(text);
    // Follow symlinks in the literal prefix, including its last component.
    let base = root.resolve(&folder.join(&plain), tree, true).map_err(at)?;
    let Some(pattern) = pattern else {
        if base.found.is_none() {
            return Err(CopyError::Missing(path.to_owned()));
        }
        let name = Path::new(&plain).file_name().map(ToOwned::to_owned).unwrap_or_default();
        return Ok(vec![Source { path: base.path, name }]);
    };
    let read = if deep { Pattern::deep(&pattern) } else { Pattern::of_source(&pattern) };
    let pattern = read.map_err(|error| at(io::Error::other(error)))?;
    let Some(dir) = base.dir else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    let mut levels = vec![(PathBuf::new(), dir.names().map_err(at)?.into_iter(), dir)];
    while let Some((folder, names, dir)) = levels.last_mut() {
        let Some(name) = names.next() else {
            levels.pop();
            continue;
        };
        stop.check().map_err(|_| CopyError::Stopped)?;
        let below = folder.join(&name);
        let text = below.to_string_lossy();
        let matches = pattern.matches(&text);
        if !matches && !pattern.reaches(&text) {
            continue;
        }
        let path = base.path.join(&below);
        fits(&path).map_err(at)?;
        let Some(own) = dir.look(&name).map_err(at)? else { continue };
        if matches {
            memory.take::<(Source, Source)>(&path).map_err(at)?;
            found.push(Source { path, name });
        } else if kind(&own.stat) == FileType::Directory {
            let inner = dir.enter(&name).map_err(at)?;
            levels.push((below, inner.names().map_err(at)?.into_iter(), inner));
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
    let mut plain = Vec::new();
    let mut parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
    while let Some(part) = parts.next() {
        match Pattern::of_source(part).ok().and_then(|pattern| pattern.path().map(str::to_owned)) {
            Some(name) => plain.push(name),
            None => {
                let rest: Vec<&str> = std::iter::once(part).chain(parts).collect();
                return (plain.join("/"), Some(rest.join("/")));
            }
        }
    }
    (plain.join("/"), None)
}
