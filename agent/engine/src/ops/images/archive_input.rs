//! Archive input from clients. A local file is read directly, and anything else is streamed.

use crate::Caller;
use crate::ops::OpError;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use shoal_proto::v1::archive_part::Part;
use shoal_proto::v1::{ArchivePart, ClientFile};
use tokio::fs::File;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_stream::{Stream, StreamExt};
use tokio_util::io::StreamReader;

/// A client's archive. Reads fail once the client disconnects, because a truncated archive can look
/// complete.
pub(super) struct ArchiveInput {
    archive: Box<dyn AsyncRead + Send + Unpin>,
    caller: Caller,
}

impl ArchiveInput {
    /// Opens the archive that `parts` refers to or contains. `process` is the client's PID.
    ///
    /// # Errors
    ///
    /// Returns `FAILED_PRECONDITION` if the agent cannot open the client's file. The client must
    /// then stream it.
    pub(super) async fn new(
        caller: Caller,
        process: Option<i32>,
        mut parts: impl Stream<Item = Result<ArchivePart, OpError>> + Send + Unpin + 'static,
    ) -> Result<Self, OpError> {
        let archive: Box<dyn AsyncRead + Send + Unpin> = match parts.next().await.transpose()? {
            Some(ArchivePart { part: Some(Part::File(held)) }) => {
                let message =
                    format!("cannot read {} directly; stream its contents instead", held.path);
                // Opening can block on an unresponsive filesystem.
                let opened = shoal_spawn::blocking(move || open(&held, process?)).await;
                let opened = opened.ok().flatten();
                Box::new(opened.ok_or_else(|| OpError::Conflict(message))?)
            }
            first => {
                let parts = tokio_stream::iter(first.map(Ok)).chain(parts);
                Box::new(StreamReader::new(parts.map(data)))
            }
        };
        Ok(Self { archive, caller })
    }
}

/// Opens a client's file through /proc and verifies its device and inode.
fn open(held: &ClientFile, process: i32) -> Option<File> {
    let fd_path = format!("/proc/{process}/fd/{}", held.descriptor);
    let file = shoal_files::regular_at(Path::new(&fd_path)).ok()??;
    // The PID or the descriptor may have been reused.
    let found = file.metadata().ok()?;
    ((found.dev(), found.ino()) == (held.device, held.inode)).then(|| File::from_std(file))
}

fn data(part: Result<ArchivePart, OpError>) -> io::Result<Bytes> {
    match part.map(|part| part.part) {
        Ok(Some(Part::Data(bytes))) => Ok(bytes),
        Ok(_) => Err(io::ErrorKind::InvalidData.into()),
        Err(error) => Err(io::Error::other(error.to_string())),
    }
}

impl AsyncRead for ArchiveInput {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.archive).poll_read(context, buffer);
        match read {
            Poll::Ready(Ok(())) if self.caller.is_disconnected() => {
                Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
            }
            read => read,
        }
    }
}
