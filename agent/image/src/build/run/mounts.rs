//! Turns a command's resolved inputs into mounts, with their caches and scratch directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::inputs::Input;
use super::{CommandMount, MountSource, ResourceGuard};
use crate::build::copy;
use crate::build::copy::memory_pool::PoolShare;
use crate::build::error::CopyError;
use crate::build::solve::stage::StageBuilder;
use crate::build::solve::stage_rootfs::StageRootfs;
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::store::{CacheGuard, Fill, Inner};

/// Converts the inputs to mounts. Adds the temporary directories that they need to `guards`.
pub(super) fn command_mounts(
    store: &Inner,
    inputs: Vec<Input>,
    caches: &BTreeMap<String, CacheGuard>,
    guards: &mut Vec<ResourceGuard>,
) -> Result<Vec<CommandMount>, ImageError> {
    let mut mounts = Vec::new();
    for input in inputs {
        match input {
            Input::Files { files, part, target, writable } => {
                let mut dirs = files.dirs(store)?;
                let mut writes = None;
                if writable || dirs.len() == 1 {
                    let (upper, work) = create_scratch_dirs(store, guards)?;
                    if writable {
                        writes = Some((upper, work));
                    } else {
                        // A read-only overlay needs two lower directories, so add an empty one.
                        dirs.push(upper);
                    }
                }

                let source = MountSource::Layers { dirs, part, writes };
                mounts.push(CommandMount { target, source });
            }
            Input::Cache { name, target, writable, .. } => {
                let path = caches[&name].path.clone();
                let source = MountSource::Dir { path, is_writable: writable };
                mounts.push(CommandMount { target, source });
            }
            Input::Other(mount) => mounts.push(mount),
        }
    }
    Ok(mounts)
}

impl StageBuilder<'_> {
    /// Acquires each cache once, in name order, to avoid deadlocks between commands.
    pub(super) async fn acquire_caches(
        &self,
        inputs: &[Input],
    ) -> Result<BTreeMap<String, CacheGuard>, ImageError> {
        let store = &self.solver.store;
        let mut wanted = BTreeMap::new();
        for input in inputs {
            if let Input::Cache { name, sharing, attrs, from, .. } = input {
                wanted.entry(name.clone()).or_insert((*sharing, *attrs, from.clone()));
            }
        }

        // With `SOURCE_DATE_EPOCH`, a changed source file looks older than the output of the
        // previous build, so incremental compilers would skip it.
        let starts_empty = self.no_cache || self.solver.spec.source_date_epoch.is_some();
        // A cache is emptied only once, so that the steps of the build still share it.
        for name in wanted.keys() {
            let first_use = self.solver.cache_mount_first_use(name);
            let prepare =
                || async { if starts_empty { store.clear_cache(name).await } else { Ok(()) } };
            first_use.get_or_try_init(prepare).await?;
        }

        let mut guards = BTreeMap::new();
        for (name, (sharing, attrs, from)) in wanted {
            let share = PoolShare::new(self.solver.runner.copy_memory_pool());
            let fill = from
                .map(|(files, part)| seed_callback(files, part, self.solver.stop.clone(), share));
            let cache = store.acquire_cache(&name, sharing, attrs, fill).await?;
            guards.insert(name, cache);
        }
        Ok(guards)
    }
}

/// Creates temporary upper and work directories for writes that will be discarded.
fn create_scratch_dirs(
    store: &Inner,
    guards: &mut Vec<ResourceGuard>,
) -> Result<(PathBuf, PathBuf), ImageError> {
    let staging = store.content.staging()?;
    let dirs = ["upper", "work"].map(|name| staging.path().join(name));
    for dir in &dirs {
        let created = std::fs::create_dir(dir);
        created.map_err(|error| ImageError::io("create", dir, error))?;
    }
    guards.push(ResourceGuard::Staging(staging));
    let [upper, work] = dirs;
    Ok((upper, work))
}

/// Returns a callback that seeds a new cache mount.
fn seed_callback(files: StageRootfs, part: String, stop: CancelToken, share: PoolShare) -> Fill {
    Box::new(move |store: &Arc<Inner>, path: &Path| {
        copy::fill(files.tree(store)?, &part, path, stop, share).map_err(|error| match error {
            CopyError::Image(error) => error,
            error => ImageError::io("fill", path, std::io::Error::other(error.to_string())),
        })
    })
}
