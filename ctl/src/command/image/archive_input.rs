//! Passes an archive to the agent, which reads the file in place if it can. Otherwise the archive
//! is streamed.

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;
use shoal_proto::v1::archive_part::Part;
use shoal_proto::v1::{ArchivePart, ClientFile};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use crate::host::untrusted_path::UntrustedDirs;

/// Maximum size in bytes of an archive message.
const CHUNK_SIZE: usize = 128 << 10;
/// Capacity of the upload channel, in messages.
const CHANNEL_CAPACITY: usize = 8;

/// An open local archive.
pub(crate) struct Archive {
    file: File,
    /// Name shown in messages.
    name: String,
}

impl Archive {
    /// Opens `path`, or stdin if it is `None`.
    pub(crate) fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let (opened, name) = match path {
            Some(path) => (UntrustedDirs::default().open_file(path), path.display().to_string()),
            None => {
                (io::stdin().as_fd().try_clone_to_owned().map(File::from), "standard input".into())
            }
        };
        let file = opened.with_context(|| format!("cannot read the archive {name}"))?;
        Ok(Self { file, name })
    }

    pub(crate) fn into_file(self) -> File {
        self.file
    }

    /// Passes the archive to the RPC `call`. Streams the contents if the agent is remote or cannot
    /// access the file.
    ///
    /// # Errors
    ///
    /// Returns the agent's error, or an error if the archive cannot be read.
    pub(super) async fn upload<T, Answer>(
        self,
        is_remote: bool,
        call: impl Fn(ReceiverStream<ArchivePart>) -> Answer,
    ) -> anyhow::Result<T>
    where
        Answer: Future<Output = Result<Response<T>, Status>>,
    {
        if let Some(file_ref) = self.file_ref()
            && !is_remote
        {
            let (sender, parts) = mpsc::channel(1);
            sender.send(ArchivePart { part: Some(Part::File(file_ref)) }).await?;
            drop(sender);
            match call(ReceiverStream::new(parts)).await {
                // The agent cannot access the file, so it is streamed below.
                Err(status) if status.code() == Code::FailedPrecondition => {}
                response => return Ok(response?.into_inner()),
            }
        }
        let (sender, parts) = mpsc::channel(CHANNEL_CAPACITY);
        let call = async { Ok(call(ReceiverStream::new(parts)).await?.into_inner()) };
        // A read error cancels the call, so that a truncated archive never becomes an image.
        let ((), response) = tokio::try_join!(self.send(sender), call)?;
        Ok(response)
    }

    /// Returns a reference by which the agent can open the file, or `None` for a pipe or a partly
    /// read file.
    fn file_ref(&self) -> Option<ClientFile> {
        let found = self.file.metadata().ok()?;
        let mut file = &self.file;
        let is_whole = found.is_file() && file.stream_position().ok()? == 0;
        is_whole.then(|| ClientFile {
            descriptor: self.file.as_raw_fd().unsigned_abs(),
            device: found.dev(),
            inode: found.ino(),
            path: self.name.clone(),
        })
    }

    async fn send(self, sender: mpsc::Sender<ArchivePart>) -> anyhow::Result<()> {
        let mut file = tokio::fs::File::from_std(self.file);
        let mut buffer = vec![0; CHUNK_SIZE];
        loop {
            let length = file.read(&mut buffer).await.context("cannot read the archive")?;
            let data = buffer[..length].to_vec().into();
            let part = ArchivePart { part: Some(Part::Data(data)) };
            if length == 0 || sender.send(part).await.is_err() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn only_unread_regular_file_is_passed_by_reference() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("archive");
        std::fs::write(&path, "archive").unwrap();
        let mut archive = Archive::open(Some(&path)).unwrap();
        assert_eq!(archive.file_ref().unwrap().inode, std::fs::metadata(&path).unwrap().ino());
        archive.file.read_exact(&mut [0; 3]).unwrap();
        assert_eq!(archive.file_ref(), None);
        assert_eq!(Archive::open(Some(dir.path())).unwrap().file_ref(), None);
        assert!(Archive::open(Some(&dir.path().join("none"))).is_err());
    }
}
