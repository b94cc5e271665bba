//! Turns a COPY or ADD instruction into a layer plan.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::FileType;
use shoal_dockerfile::Ignore;
use shoal_files::{MemoryBudget, kind};

use super::filter::{Filter, Verdict};
use super::memory_pool::PoolShare;
use super::plan::{CopyOptions, CopyPlan, Origin};
use super::source_match::{Source, find, is_pattern};
use crate::build::error::CopyError;
use crate::build::merged_layers::{ResolvedPath, Tree, TreeEntry};
use crate::build::source::context::{OpenContext, extract};
use crate::concurrency::cancel::CancelToken;
use crate::layer::{Archive, decompress};
use crate::store::Inner;

/// Maximum bytes of paths that one source may match, about half a million files. Symlinks can make
/// the same files match repeatedly.
const MAX_MATCH_BYTES: usize = 128 << 20;

/// Maximum number of archives, and of URLs, per ADD. Each keeps a directory open until the layer is
/// written.
pub(in crate::build) const MAX_OPEN_SOURCES: usize = 1000;

/// Maximum bytes to decompress when checking whether a file is a tar archive.
const MAX_PROBE_BYTES: u64 = 16 << 20;

/// One source argument of COPY or ADD.
#[derive(Clone)]
pub(in crate::build) struct CopySource {
    pub(in crate::build) from: Origin,
    pub(in crate::build) ignore: Arc<Ignore>,
    /// A path or pattern within the source tree.
    pub(in crate::build) path: String,
    /// Whether archives are extracted.
    pub(in crate::build) unpacks: bool,
    /// The context, if the source is one. Keeps its backing storage alive.
    pub(in crate::build) storage: Option<OpenContext>,
}

/// A resolved COPY or ADD instruction.
#[derive(Clone)]
pub(in crate::build) struct CopyRequest {
    /// The destination image, or `None` if the layer is independent of its base.
    pub(in crate::build) image: Option<Tree>,
    pub(in crate::build) sources: Vec<CopySource>,
    /// Heredocs as `(name, contents)`.
    pub(in crate::build) heredocs: Vec<(String, String)>,
    /// The absolute destination path.
    pub(in crate::build) destination: String,
    pub(in crate::build) options: CopyOptions,
    pub(in crate::build) exclude: Arc<Ignore>,
    /// Whether to preserve the parent directories of the sources (`--parents`).
    pub(in crate::build) parents: bool,
    /// The timestamp for entries that have no source mtime, in seconds since the Unix epoch.
    pub(in crate::build) now: i64,
}

/// A layer plan and the temporary files it refers to.
pub(in crate::build) struct PlannedLayer {
    pub(in crate::build) plan: CopyPlan,
    /// The directories into which archives were extracted.
    pub(in crate::build) extracted: Vec<OpenContext>,
}

impl CopyRequest {
    /// Creates a request that copies a whole context into an independent layer.
    pub(in crate::build) fn whole_context(context: OpenContext, now: SystemTime) -> Self {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let ignore = Arc::clone(&context.ignore);
        Self {
            image: None,
            sources: vec![CopySource { ignore, ..whole_source(context) }],
            heredocs: Vec::new(),
            destination: "/".to_owned(),
            options: CopyOptions::default(),
            exclude: Arc::default(),
            parents: false,
            now: i64::try_from(now).unwrap_or(0),
        }
    }

    /// Plans the layer, extracting archives as needed.
    pub(in crate::build) fn plan(
        &self,
        store: &Inner,
        stop: &CancelToken,
        share: PoolShare,
    ) -> Result<PlannedLayer, CopyError> {
        let mut plan = CopyPlan::new(self.image.clone(), stop.clone(), share, self.now)?;
        let destination = Path::new(&self.destination);
        let mut extracted = Vec::new();

        for input in &self.sources {
            let tree = &input.from.tree;
            for (pivot, source) in self.match_sources(input, stop)? {
                stop.check().map_err(|_| CopyError::Stopped)?;
                let resolved = source.open(tree)?;
                let name = source.name;
                let Some(filter) = self.filter_for(input, &pivot, &resolved, &name, stop)? else {
                    continue;
                };

                if self.parents {
                    plan.copy_with_parents(
                        &input.from,
                        resolved,
                        &pivot,
                        destination,
                        &self.options,
                        filter,
                    )?;
                    continue;
                }

                // Only probe regular files, because opening a device can have side effects.
                let is_regular = |found: &&TreeEntry| kind(&found.stat) == FileType::RegularFile;
                let file = match resolved.found.as_ref().filter(is_regular) {
                    Some(found) if input.unpacks => {
                        open_if_archive(tree, found.layer, &resolved.path)?
                    }
                    _ => None,
                };
                let Some(file) = file else {
                    plan.copy(&input.from, resolved, &name, destination, &self.options, filter)?;
                    continue;
                };

                if extracted.len() == MAX_OPEN_SOURCES {
                    let message = format!("ADD can extract at most {MAX_OPEN_SOURCES} archives");
                    return Err(CopyError::at(&resolved.path)(io::Error::other(message)));
                }
                let archive = unpack_file(store, stop, file, &resolved.path)?;
                self.copy_archive(&mut plan, &archive, &resolved.path, &name)?;
                extracted.push(archive);
            }
        }

        // With `--parents`, the destination is created even if no source matched.
        if self.parents && plan.items.is_empty() && self.heredocs.is_empty() {
            plan.create_dir(destination, self.options.owner)?;
        }
        for (name, text) in &self.heredocs {
            plan.add_text(name, text, destination, &self.options)?;
        }
        plan.resolve_hard_links();
        Ok(PlannedLayer { plan, extracted })
    }

    /// Returns the filter for the contents of a matched source, or `None` if it is excluded.
    fn filter_for(
        &self,
        input: &CopySource,
        pivot: &Path,
        resolved: &ResolvedPath,
        name: &OsStr,
        stop: &CancelToken,
    ) -> Result<Option<Filter>, CopyError> {
        let stopped = |_| CopyError::Stopped;
        let is_dir = resolved.dir.is_some();

        let mut filter = Filter::default();
        filter.add(&input.ignore, Path::new(""), &resolved.path, stop).map_err(stopped)?;
        if filter.verdict(&resolved.path, is_dir) == Verdict::Exclude {
            // An ignored file is an error only if the instruction names it without a wildcard.
            let is_named = clean(&input.path) == resolved.path;
            if is_named {
                return Err(CopyError::Ignored(resolved.path.clone()));
            }
            return Ok(None);
        }

        // `--exclude` can match a source file itself, but only the contents of a source directory.
        if !is_dir && self.exclude.ignores(&name.to_string_lossy()) {
            return Ok(None);
        }
        if is_dir {
            let below = if self.parents { pivot } else { resolved.path.as_path() };
            filter.add(&self.exclude, below, &resolved.path, stop).map_err(stopped)?;
        }
        Ok(Some(filter))
    }

    /// Adds the files that were extracted from the archive at `path` to the plan.
    fn copy_archive(
        &self,
        plan: &mut CopyPlan,
        archive: &OpenContext,
        path: &Path,
        name: &OsStr,
    ) -> Result<(), CopyError> {
        let root = archive.origin.tree.root().map_err(CopyError::at(path))?;
        let all = root.resolve(Path::new(""), &archive.origin.tree, true);
        let all = all.map_err(CopyError::at(path))?;

        // The destination of an archive is always a directory, even without a trailing slash.
        let dir = PathBuf::from(format!("{}/", self.destination));
        // `--chmod` does not apply to extracted files.
        let options = CopyOptions { chmod: None, ..self.options.clone() };
        plan.copy(&archive.origin, all, name, &dir, &options, Filter::default())
    }

    /// Returns the matches of a source, each with its `--parents` pivot: the directory before
    /// `/./`.
    fn match_sources(
        &self,
        input: &CopySource,
        stop: &CancelToken,
    ) -> Result<Vec<(PathBuf, Source)>, CopyError> {
        let tree = &input.from.tree;
        let root = Path::new("");
        let memory = &mut MemoryBudget::new(MAX_MATCH_BYTES);
        let Some((pivot, rest)) = input.path.split_once("/./").filter(|_| self.parents) else {
            let mut find = |path| find(tree, root, path, self.parents, memory, stop);
            // `../a` means `a` (Dockerfile reference, "COPY, Source"). If that fails, retry so that
            // the error shows the original path.
            let found = match input.path.trim_start_matches("../") {
                within if within == input.path => find(within)?,
                within => find(within).or_else(|_| find(&input.path))?,
            };
            let found = found.into_iter();
            return Ok(found.map(|source| (PathBuf::new(), source)).collect());
        };

        let rest = rest.trim_start_matches('/');
        let is_pattern = is_pattern(pivot);
        let mut all = Vec::new();
        // `**` crosses directories only after the pivot.
        for source in find(tree, root, pivot, false, memory, stop)? {
            stop.check().map_err(|_| CopyError::Stopped)?;
            let resolved = source.open(tree)?;

            // With a wildcard pivot, not every match has to contain the rest of the path.
            match find(tree, &resolved.path, rest, true, memory, stop) {
                _ if is_pattern && resolved.dir.is_none() => {}
                Err(CopyError::Missing(_)) if is_pattern => {}
                found => {
                    for matched in found? {
                        memory
                            .reserve::<PathBuf>(&resolved.path)
                            .map_err(CopyError::at(&resolved.path))?;
                        all.push((resolved.path.clone(), matched));
                    }
                }
            }
        }
        Ok(all)
    }
}

/// Removes empty and `.` components from a path.
fn clean(path: &str) -> PathBuf {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect()
}

/// Extracts an archive into a source tree that preserves ownership.
fn unpack_file(
    store: &Inner,
    stop: &CancelToken,
    file: File,
    path: &Path,
) -> Result<OpenContext, CopyError> {
    let mut opened = extract(store, file, stop).map_err(CopyError::at(path))?;
    opened.origin.keeps_owners = true;
    opened.origin.replaces = true;
    Ok(opened)
}

/// Opens a file and returns it if it is a tar archive, compressed or not.
pub(in crate::build) fn open_if_archive(
    tree: &Tree,
    layer: usize,
    path: &Path,
) -> Result<Option<File>, CopyError> {
    let io = |error| CopyError::at(path)(error);
    let Some(mut file) = tree.file(layer, path).map_err(io)? else { return Ok(None) };
    let is_archive = match decompress(&file) {
        Ok(plain) => {
            matches!(Archive::new(BufReader::new(plain.take(MAX_PROBE_BYTES))).next(), Ok(Some(_)))
        }
        Err(_) => false,
    };
    file.rewind().map_err(io)?;
    Ok(is_archive.then_some(file))
}

/// Creates a source that covers all of `opened`.
pub(in crate::build) fn whole_source(opened: OpenContext) -> CopySource {
    CopySource {
        from: opened.origin.clone(),
        ignore: Arc::default(),
        path: "/".to_owned(),
        unpacks: false,
        storage: Some(opened),
    }
}
