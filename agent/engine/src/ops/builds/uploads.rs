//! Routes the client's messages on the `Build` stream to their readers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use shoal_image::build::RemoteContext;
use shoal_lock::Mutex;
use shoal_proto::v1::build_request::Request as Part;
use shoal_proto::v1::{BuildInput, BuildRequest, ListedFile};
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

use super::ssh_forwarding::PendingRequests;
use crate::ops::OpStream;

/// Number of archive chunks buffered for unpacking.
const CHUNK_BACKLOG: usize = 8;

/// The messages that the client has yet to send, by context name or request ID. Clones share state.
#[derive(Clone, Default)]
pub(super) struct PendingUploads(Arc<Mutex<Readers>>);

#[derive(Default)]
struct Readers {
    lists: BTreeMap<String, mpsc::Sender<Vec<ListedFile>>>,
    archives: BTreeMap<String, mpsc::Sender<io::Result<Bytes>>>,
    inputs: BTreeMap<String, oneshot::Sender<BuildInput>>,
    is_closed: bool,
}

impl PendingUploads {
    pub(super) fn archive(&self, context: &str) -> Box<dyn AsyncRead + Send + Unpin> {
        let (sender, chunks) = mpsc::channel(CHUNK_BACKLOG);
        self.0.lock().archives.insert(context.to_owned(), sender);
        Box::new(StreamReader::new(ReceiverStream::new(chunks)))
    }

    pub(super) fn directory(&self, context: &str, mirror: String) -> RemoteContext {
        let (sender, files) = mpsc::channel(CHUNK_BACKLOG);
        self.0.lock().lists.insert(context.to_owned(), sender);
        RemoteContext { name: mirror, files, archive: self.archive(context) }
    }

    pub(super) fn input(&self, id: &str) -> oneshot::Receiver<BuildInput> {
        let (sender, input) = oneshot::channel();
        self.0.lock().inputs.insert(id.to_owned(), sender);
        input
    }

    /// Returns whether the client has stopped sending. A reader added since then gets nothing.
    pub(super) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }
}

/// Delivers messages until the stream ends. A reader that stopped has already reported its error.
pub(super) async fn receive(
    mut parts: OpStream<BuildRequest>,
    uploads: PendingUploads,
    ssh: PendingRequests,
) {
    let readers = uploads.0;
    while let Some(Ok(BuildRequest { request: Some(part) })) = parts.next().await {
        match part {
            // An empty part ends its list or archive. Dropping the sender closes the reader.
            Part::List(part) if part.files.is_empty() => {
                readers.lock().lists.remove(&part.context);
            }
            Part::List(part) => {
                let reader = readers.lock().lists.get(&part.context).cloned();
                if let Some(reader) = reader {
                    let _ = reader.send(part.files).await;
                }
            }
            Part::Archive(part) if part.data.is_empty() => {
                readers.lock().archives.remove(&part.context);
            }
            Part::Archive(part) => {
                let reader = readers.lock().archives.get(&part.context).cloned();
                if let Some(reader) = reader {
                    let _ = reader.send(Ok(part.data)).await;
                }
            }
            Part::Input(input) => {
                if let Some(reader) = readers.lock().inputs.remove(&input.id) {
                    let _ = reader.send(input);
                }
            }
            Part::Ssh(response) => ssh.complete(response),
            Part::Spec(_) => break,
        }
    }

    // Fail the unfinished archives, which would otherwise appear to be complete.
    let closed = Readers { is_closed: true, ..Readers::default() };
    let archives = std::mem::replace(&mut *readers.lock(), closed).archives;
    for reader in archives.into_values() {
        let _ = reader.send(Err(io::ErrorKind::UnexpectedEof.into())).await;
    }
}
