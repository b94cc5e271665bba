//! Exports volumes to tar archives and imports them.

use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryStreamExt;
use shoal_files::{Packer, SafeDir, Source, Walk, XattrPolicy, tree_sync};
use shoal_proto::v1::{ExportVolumeRequest, VolumeOperationKind, VolumePhase};
use tokio::sync::oneshot;

use super::chunks::{self, Chunks};
use super::job::data_dir;
use super::{Job, StepError, VolumeSteps, run};
use crate::volume::mirrored::ReadGuard;

/// How long an import waits for its client to connect.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Size of the buffer into which an export reads files. Without one, [`io::copy`] reads 8 KiB at a
/// time.
const EXPORT_BUFFER_BYTES: usize = 64 << 10;

/// A client's archive. The client's call returns when this is dropped.
pub(super) struct Upload {
    chunks: Chunks,
    done: oneshot::Sender<()>,
}

impl VolumeSteps {
    /// Returns the directory of a volume, and the guard that keeps its mirror mounted. An empty
    /// `copy_id` accepts any copy.
    pub(super) async fn open_copy(
        &self,
        name: String,
        copy_id: String,
    ) -> Result<(PathBuf, Option<ReadGuard>), StepError> {
        let node = self.node().clone();
        let guard = node.volumes.read_device(&name).await?;
        let path = shoal_spawn::blocking(move || {
            let path = data_dir(&node, &name)?;
            if !copy_id.is_empty() {
                node.volumes.verify(&name, &copy_id)?;
            }
            Ok::<_, StepError>(path)
        });
        Ok((path.await??, guard))
    }

    /// Streams a volume as a tar archive.
    ///
    /// # Errors
    ///
    /// Fails if the volume does not exist, is another copy or has driver options.
    pub(crate) async fn export(&self, request: ExportVolumeRequest) -> Result<Chunks, StepError> {
        let (path, guard) = self.open_copy(request.name, request.copy_id).await?;
        let archive = chunks::produce(move |output| {
            let root = SafeDir::from_path(&path)?;
            let top = Path::new("");
            let output = BufWriter::with_capacity(EXPORT_BUFFER_BYTES, output);
            let mut packer = Packer::with_policy(output, XattrPolicy::VolumeData);
            packer.add(top, &root.stat()?, Source::Dir(root.open_dir_nofollow(top)?))?;
            let mut walk = Walk::new(&root);
            while let Some(entry) = walk.next()? {
                packer.add_entry(&entry.path, &entry)?;
            }

            // The walk skips deleted files, so the archive of a removed volume would look complete.
            let inode = SafeDir::from_path(&path).and_then(|now| now.stat()).map(|now| now.st_ino);
            if inode.ok() != Some(root.stat()?.st_ino) {
                return Err(io::Error::other(
                    "the volume was removed or replaced during the export",
                ));
            }
            if let count @ 1.. = packer.omitted_xattrs() {
                let volume = path.display();
                tracing::warn!(%volume, count, "export omits xattrs that have `=` in their names");
            }
            packer.finish().map(drop)
        });
        Ok(match guard {
            Some(guard) => chunks::until_revoked(archive, guard),
            None => archive,
        })
    }

    /// Passes an archive to an import and waits until it has been read. The result is recorded in
    /// the operation.
    ///
    /// # Errors
    ///
    /// Fails if this node is not waiting for an archive for the operation.
    pub(crate) async fn import(&self, id: &str, chunks: Chunks) -> Result<(), StepError> {
        let Job { operation, state, .. } = self.assigned_job(id).await?;
        if (operation.kind(), operation.phase())
            != (VolumeOperationKind::Import, VolumePhase::Online)
        {
            return Err(StepError::NotAssigned);
        }
        let (done, dropped) = oneshot::channel();
        *state.upload.lock().await = Some(Upload { chunks, done });
        state.upload_arrived.notify_one();
        // Holding the state would keep an unread upload alive after the operation has ended.
        drop(state);
        let _ = dropped.await;
        Ok(())
    }
}

/// Fills the new copy from the client's archive.
pub(super) async fn extract(job: &Job) -> Result<(), StepError> {
    job.blocking(run::is_mounted).await?;
    let _ = tokio::time::timeout(UPLOAD_TIMEOUT, job.state.upload_arrived.notified()).await;
    let upload = job.state.upload.lock().await.take();
    let Upload { chunks, done: _done } = upload.ok_or(StepError::NoArchive)?;
    let dir = job.empty_staging_dir(job.volume()).await?;
    let progress = Arc::clone(&job.progress);
    let (archive, _feed) = chunks::reader(chunks.inspect_ok(move |chunk| {
        progress.fetch_add(chunk.data.len() as u64, Ordering::Relaxed);
    }));
    job.blocking(move |_| {
        let archive = shoal_image::decompress(archive).map_err(io::Error::other)?;
        let mut archive = BufReader::with_capacity(READ_BUFFER_BYTES, archive);
        Ok(tree_sync::extract(&SafeDir::from_path(&dir)?, &mut archive)?)
    })
    .await
}
