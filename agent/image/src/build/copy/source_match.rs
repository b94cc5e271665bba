//! Finds what a COPY or an ADD names: paths and wildcards, by BuildKit's rules.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use shoal_dockerfile::Pattern;
use shoal_files::{Memory, kind};

use crate::build::error::CopyError;
use crate::build::layered_tree::{Place, Tree, fits};
use crate::task::cancel::Stop;

/// Something that was found. Nothing of it is open: there may be more of them than a process has descriptors.
pub(in crate::build) struct Source {
    path: PathBuf,
    /// It may be that of a link to it.
    pub(in crate::build) name: OsString,
}

impl Source {
    /// What it is. A link that a wildcard has found, and that leads nowhere or out, is copied as a link.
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

/// All that a source names in a folder, in order. A path without wildcards is there, or it is an error; wildcards may name
/// nothing. `deep`: `**` goes through folders. `memory` is for what wildcards name.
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
    // Links are followed as far as the path is plain, and to what it names.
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

/// Whether there are wildcards in it.
pub(in crate::build) fn is_pattern(text: &str) -> bool {
    split(text).1.is_some()
}

/// The part of a pattern that is a path, without its escapes, and the rest from its first wildcard's name on.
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
