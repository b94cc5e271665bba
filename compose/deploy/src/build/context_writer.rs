//! Uploads a build context over the `Build` stream.

use std::io::{self, ErrorKind, Write};

use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::{BuildRequest, CachedFiles, ContextArchive, ContextList, ListedFile};
use tokio::sync::mpsc::Sender;

/// Target size in bytes of an archive message.
const CHUNK_SIZE: usize = 128 << 10;
/// Maximum number of manifest entries per message. A path can be up to 4 KiB.
const MAX_MANIFEST_BATCH: usize = 500;

/// Returns whether the builder has the file at `index` in the list.
#[must_use]
pub fn is_cached(response: &CachedFiles, index: usize) -> bool {
    response.bits.get(index / 8).is_some_and(|bits| bits & (1 << (index % 8)) != 0)
}

/// A writer that streams one context as build request messages.
pub struct ContextWriter<'a> {
    context: &'a str,
    requests: &'a Sender<BuildRequest>,
    buffer: Vec<u8>,
}

impl<'a> ContextWriter<'a> {
    /// Creates a blocking writer for the context with this name.
    #[must_use]
    pub fn new(context: &'a str, requests: &'a Sender<BuildRequest>) -> Self {
        Self { context, requests, buffer: Vec::with_capacity(CHUNK_SIZE) }
    }

    fn send(&mut self) -> io::Result<()> {
        let data = std::mem::take(&mut self.buffer).into();
        let archive = ContextArchive { context: self.context.to_owned(), data };
        self.request(Request::Archive(archive))
    }

    /// Sends the list of files, to which the builder responds with [`CachedFiles`].
    ///
    /// # Errors
    /// Fails with `BrokenPipe` if the builder has closed the stream.
    pub fn list(&self, files: &[ListedFile]) -> io::Result<()> {
        files.chunks(MAX_MANIFEST_BATCH).chain([&[][..]]).try_for_each(|files| {
            let (context, files) = (self.context.to_owned(), files.to_vec());
            self.request(Request::List(ContextList { context, files }))
        })
    }

    fn request(&self, request: Request) -> io::Result<()> {
        let message = BuildRequest { request: Some(request) };
        self.requests.blocking_send(message).map_err(|_| ErrorKind::BrokenPipe.into())
    }

    /// Flushes the buffer and sends the empty message that terminates the context.
    ///
    /// # Errors
    /// Fails with `BrokenPipe` if the builder has closed the stream.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.send()
    }
}

impl Write for ContextWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_SIZE {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() { Ok(()) } else { self.send() }
    }
}
