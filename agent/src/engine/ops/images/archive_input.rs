//! Archives that callers give: a file of theirs is read where it is, anything else is sent.

use crate::engine::Caller;
use crate::engine::ops::OpError;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use shoal_proto::v1::archive_part::Part;
use shoal_proto::v1::{ArchivePart, HeldFile};
use tokio::fs::File;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_stream::{Stream, StreamExt};
use tokio_util::io::StreamReader;

/// An archive, read as long as its caller is there: a part of one can be a whole one.
pub(super) struct Given {
    archive: Box<dyn AsyncRead + Send + Unpin>,
    caller: Caller,
}

impl Given {
    /// What comes by these parts from that process.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION`: the file is not seen from here, and has to be sent.
    pub(super) async fn new(
        caller: Caller,
        process: Option<i32>,
        mut parts: impl Stream<Item = Result<ArchivePart, OpError>> + Send + Unpin + 'static,
    ) -> Result<Self, OpError> {
        let archive: Box<dyn AsyncRead + Send + Unpin> = match parts.next().await.transpose()? {
            Some(ArchivePart { part: Some(Part::File(held)) }) => {
                let why = format!("{} can't be read where it is; send what is in it", held.path);
                // What it is on may not answer.
                let opened = tokio::task::spawn_blocking(move || open(&held, process?)).await;
                let opened = opened.ok().flatten();
                Box::new(opened.ok_or_else(|| OpError::Conflict(why))?)
            }
            first => {
                let parts = tokio_stream::iter(first.map(Ok)).chain(parts);
                Box::new(StreamReader::new(parts.map(data)))
            }
        };
        Ok(Self { archive, caller })
    }
}

/// The file that a process holds open, if it is that one.
fn open(held: &HeldFile, process: i32) -> Option<File> {
    let place = format!("/proc/{process}/fd/{}", held.descriptor);
    let file = shoal_files::regular_at(Path::new(&place)).ok()??;
    // Another process may have come to his number, or he may have closed it.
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

impl AsyncRead for Given {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.archive).poll_read(context, buffer);
        match read {
            Poll::Ready(Ok(())) if self.caller.is_gone() => {
                Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
            }
            read => read,
        }
    }
}
