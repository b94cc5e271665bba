//! Turns a COPY or ADD instruction into a layer plan.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::FileType;
use shoal_dockerfile::Ignore;
use shoal_files::{Memory, kind};

use super::filter::{Filter, Verdict};
use super::plan::{Manner, Origin, Plan};
use super::source_match::{Source, find, is_pattern};
use crate::build::error::CopyError;
use crate::build::layered_tree::{Found, Tree};
use crate::build::source::context::{Opened, extract};
use crate::layer::{Archive, decompress};
use crate::store::Inner;
use crate::task::cancel::Stop;

/// Maximum bytes of paths that one source may match, about half a million files. Symlinks can make
/// the same files match repeatedly.
const ROOM: usize = 128 << 20;

/// Maximum number of archives, and of URLs, per ADD. Each keeps a directory open until the layer is
/// written.
pub(in crate::build) const MOST_OPENED: usize = 1000;

/// Maximum bytes to decompress when checking whether a file is a tar archive.
const BEGINNING: u64 = 16 << 20;

/// One source argument of COPY or ADD.
#[derive(Clone)]
pub(in crate::build) struct Wanted {
    pub(in crate::build) from: Origin,
    pub(in crate::build) ignore: Arc<Ignore>,
    /// A path or pattern within the source tree.
    pub(in crate::build) path: String,
    /// Whether archives are extracted.
    pub(in crate::build) unpacks: bool,
    /// Keeps the source's backing storage alive.
    pub(in crate::build) _held: Option<Opened>,
}

/// A resolved COPY or ADD instruction.
#[derive(Clone)]
pub(in crate::build) struct Put {
    /// The destination image, or `None` if the layer is independent of its base.
    pub(in crate::build) image: Option<Tree>,
    pub(in crate::build) sources: Vec<Wanted>,
    /// Heredocs as `(name, contents)`.
    pub(in crate::build) texts: Vec<(String, String)>,
    /// The absolute destination path.
    pub(in crate::build) destination: String,
    pub(in crate::build) manner: Manner,
    pub(in crate::build) exclude: Arc<Ignore>,
    /// Whether to preserve the parent directories of the sources (`--parents`).
    pub(in crate::build) parents: bool,
    /// The timestamp for entries that have no source mtime, in seconds since the Unix epoch.
    pub(in crate::build) now: i64,
}

/// A layer plan and the temporary files it refers to.
pub(in crate::build) struct Planned {
    pub(in crate::build) plan: Plan,
    /// The directories into which archives were extracted.
    pub(in crate::build) held: Vec<Opened>,
}

impl Put {
    /// Creates a request that copies a whole context into an independent layer.
    pub(in crate::build) fn all(context: Opened, now: SystemTime) -> Self {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let ignore = Arc::clone(&context.ignore);
        Self {
            image: None,
            sources: vec![Wanted { ignore, ..all_of(context) }],
            texts: Vec::new(),
            destination: "/".to_owned(),
            manner: Manner::default(),
            exclude: Arc::default(),
            parents: false,
            now: i64::try_from(now).unwrap_or(0),
        }
    }

    /// Plans the layer, extracting archives as needed.
    pub(in crate::build) fn plan(&self, store: &Inner, stop: &Stop) -> Result<Planned, CopyError> {
        let mut plan = Plan::new(self.image.clone(), stop.clone(), self.now)?;
        let destination = Path::new(&self.destination);
        let mut held = Vec::new();
        for wanted in &self.sources {
            let tree = &wanted.from.tree;
            for (pivot, source) in self.sources(wanted, stop)? {
                let stopped = |_| CopyError::Stopped;
                stop.check().map_err(stopped)?;
                let (place, name) = (source.open(tree)?, source.name);
                let is_folder = place.dir.is_some();
                let mut filter = Filter::default();
                filter.add(&wanted.ignore, Path::new(""), &place.path, stop).map_err(stopped)?;
                if filter.own(&place.path, is_folder) == Verdict::Out {
                    let is_named = clean(&wanted.path) == place.path;
                    if is_named {
                        return Err(CopyError::Ignored(place.path));
                    }
                    continue;
                }
                // `--exclude` can match a source file itself, but only the contents of a source
                // directory.
                if !is_folder && self.exclude.ignores(&name.to_string_lossy()) {
                    continue;
                }
                if is_folder {
                    let below = if self.parents { &pivot } else { &place.path };
                    filter.add(&self.exclude, below, &place.path, stop).map_err(stopped)?;
                }
                if self.parents {
                    let (from, manner) = (&wanted.from, &self.manner);
                    plan.copy_with_parents(from, place, &pivot, destination, manner, filter)?;
                    continue;
                }
                // Only probe regular files, because opening a device can have side effects.
                let is_regular = |found: &&Found| kind(&found.stat) == FileType::RegularFile;
                let file = match place.found.as_ref().filter(is_regular) {
                    Some(found) if wanted.unpacks => archive(tree, found.layer, &place.path)?,
                    _ => None,
                };
                let Some(file) = file else {
                    plan.copy(&wanted.from, place, &name, destination, &self.manner, filter)?;
                    continue;
                };
                if held.len() == MOST_OPENED {
                    let why = format!("ADD can extract at most {MOST_OPENED} archives");
                    return Err(CopyError::at(&place.path)(io::Error::other(why)));
                }
                let archive = unpack_file(store, stop, file, &place.path)?;
                let root = archive.origin.tree.root().map_err(CopyError::at(&place.path))?;
                let all = root.resolve(Path::new(""), &archive.origin.tree, true);
                let all = all.map_err(CopyError::at(&place.path))?;
                // The destination of an archive is always a directory, even without a trailing
                // slash.
                let folder = PathBuf::from(format!("{}/", self.destination));
                // `--chmod` does not apply to extracted files.
                let manner = Manner { chmod: None, ..self.manner.clone() };
                plan.copy(&archive.origin, all, &name, &folder, &manner, Filter::default())?;
                held.push(archive);
            }
        }
        for (name, text) in &self.texts {
            plan.add_text(name, text, destination, &self.manner)?;
        }
        plan.link();
        Ok(Planned { plan, held })
    }

    /// Returns the matches of a source, each with its `--parents` pivot: the directory before
    /// `/./`.
    fn sources(&self, wanted: &Wanted, stop: &Stop) -> Result<Vec<(PathBuf, Source)>, CopyError> {
        let (tree, root) = (&wanted.from.tree, Path::new(""));
        let memory = &mut Memory::new(ROOM);
        let Some((pivot, rest)) = wanted.path.split_once("/./").filter(|_| self.parents) else {
            let mut find = |path| find(tree, root, path, self.parents, memory, stop);
            // `../a` means `a` (Dockerfile reference, "COPY, Source"). If that fails, retry so that
            // the error shows the original path.
            let found = match wanted.path.trim_start_matches("../") {
                within if within == wanted.path => find(within)?,
                within => find(within).or_else(|_| find(&wanted.path))?,
            };
            let found = found.into_iter();
            return Ok(found.map(|source| (PathBuf::new(), source)).collect());
        };
        let (rest, is_pattern) = (rest.trim_start_matches('/'), is_pattern(pivot));
        let mut all = Vec::new();
        for source in find(tree, root, pivot, false, memory, stop)? {
            stop.check().map_err(|_| CopyError::Stopped)?;
            let place = source.open(tree)?;
            // With a wildcard pivot, not every match has to contain the rest of the path.
            match find(tree, &place.path, rest, true, memory, stop) {
                _ if is_pattern && place.dir.is_none() => {}
                Err(CopyError::Missing(_)) if is_pattern => {}
                found => {
                    for one in found? {
                        memory.take::<PathBuf>(&place.path).map_err(CopyError::at(&place.path))?;
                        all.push((place.path.clone(), one));
                    }
                }
            }
        }
        Ok(all)
    }
}

fn clean(path: &str) -> PathBuf {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect()
}

/// Extracts an archive into a source tree that preserves ownership.
fn unpack_file(store: &Inner, stop: &Stop, file: File, path: &Path) -> Result<Opened, CopyError> {
    let mut opened = extract(store, file, stop).map_err(CopyError::at(path))?;
    opened.origin.keeps_owners = true;
    opened.origin.replaces = true;
    Ok(opened)
}

/// Opens a file and returns it if it is a tar archive, compressed or not.
pub(in crate::build) fn archive(
    tree: &Tree,
    layer: usize,
    path: &Path,
) -> Result<Option<File>, CopyError> {
    let io = |error| CopyError::at(path)(error);
    let Some(mut file) = tree.file(layer, path).map_err(io)? else { return Ok(None) };
    let is_one = match decompress(&file) {
        Ok(plain) => {
            matches!(Archive::new(BufReader::new(plain.take(BEGINNING))).next(), Ok(Some(_)))
        }
        Err(_) => false,
    };
    file.rewind().map_err(io)?;
    Ok(is_one.then_some(file))
}

/// Creates a source that covers all of `opened`.
pub(in crate::build) fn all_of(opened: Opened) -> Wanted {
    Wanted {
        from: opened.origin.clone(),
        ignore: Arc::default(),
        path: "/".to_owned(),
        unpacks: false,
        _held: Some(opened),
    }
}
