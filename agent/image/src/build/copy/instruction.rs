//! COPY and ADD: from what an instruction says to the plan of its layer.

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

/// Bytes of the paths that one source names: those of half a million files. Links can lead to the same ones again and again.
const ROOM: usize = 128 << 20;

/// Archives, and addresses, of one ADD: each is a folder that is open until the layer is made.
pub(in crate::build) const MOST_OPENED: usize = 1000;

/// Bytes within which an archive has its first entry.
const BEGINNING: u64 = 16 << 20;

/// Something to copy.
#[derive(Clone)]
pub(in crate::build) struct Wanted {
    pub(in crate::build) from: Origin,
    pub(in crate::build) ignore: Arc<Ignore>,
    /// A path or a pattern in it.
    pub(in crate::build) path: String,
    /// An archive is unpacked.
    pub(in crate::build) unpacks: bool,
    /// Keeps the origin where it is.
    pub(in crate::build) _held: Option<Opened>,
}

/// All that an instruction copies.
#[derive(Clone)]
pub(in crate::build) struct Put {
    /// What it is copied to; none: whatever that is.
    pub(in crate::build) image: Option<Tree>,
    pub(in crate::build) sources: Vec<Wanted>,
    /// Files of the Dockerfile's: name and text.
    pub(in crate::build) texts: Vec<(String, String)>,
    /// Absolute.
    pub(in crate::build) destination: String,
    pub(in crate::build) manner: Manner,
    pub(in crate::build) exclude: Arc<Ignore>,
    /// Folders of the sources are kept.
    pub(in crate::build) parents: bool,
    /// For what has no time of its own: seconds since 1970.
    pub(in crate::build) now: i64,
}

/// A layer that is still to be made.
pub(in crate::build) struct Planned {
    pub(in crate::build) plan: Plan,
    /// What archives were unpacked to.
    pub(in crate::build) held: Vec<Opened>,
}

impl Put {
    /// All of a context, by itself.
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

    /// The layer, with what is in the archives.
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
                // What is copied is not left out itself, unless it is a file.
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
                // To open a device may do something.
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
                    let why = format!("an ADD unpacks {MOST_OPENED} archives at the most");
                    return Err(CopyError::at(&place.path)(io::Error::other(why)));
                }
                let archive = unpack_file(store, stop, file, &place.path)?;
                let root = archive.origin.tree.root().map_err(CopyError::at(&place.path))?;
                let all = root.resolve(Path::new(""), &archive.origin.tree, true);
                let all = all.map_err(CopyError::at(&place.path))?;
                // It is unpacked in a folder, whatever its name ends in.
                let folder = PathBuf::from(format!("{}/", self.destination));
                // What is in it has its own rights.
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

    /// All that a source names, each with the folder from which on its own are kept (`--parents`): that is what stands
    /// before `/./`.
    fn sources(&self, wanted: &Wanted, stop: &Stop) -> Result<Vec<(PathBuf, Source)>, CopyError> {
        let (tree, root) = (&wanted.from.tree, Path::new(""));
        let memory = &mut Memory::new(ROOM);
        let Some((pivot, rest)) = wanted.path.split_once("/./").filter(|_| self.parents) else {
            let mut find = |path| find(tree, root, path, self.parents, memory, stop);
            // Dockerfile reference, "COPY, Source": `../a` means `a`. Where there is none, it is told as it was written.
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
            // Not everything that a pattern leads to has it.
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

/// What is in an archive, with its owners.
fn unpack_file(store: &Inner, stop: &Stop, file: File, path: &Path) -> Result<Opened, CopyError> {
    let mut opened = extract(store, file, stop).map_err(CopyError::at(path))?;
    opened.origin.keeps_owners = true;
    opened.origin.replaces = true;
    Ok(opened)
}

/// A file, if it is a tar archive.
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

/// A folder of the store's as something to copy from.
pub(in crate::build) fn all_of(opened: Opened) -> Wanted {
    Wanted {
        from: opened.origin.clone(),
        ignore: Arc::default(),
        path: "/".to_owned(),
        unpacks: false,
        _held: Some(opened),
    }
}
