//! Delivers the archive that a build exports to the client, as a file or as a directory.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

use bytes::{Buf as _, Bytes};
use shoal_files::archive::{Archive, Kind};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;

use super::connection::{Call, Session, cannot, metadata, task_failed};
use super::file_sync::unexpected_packet;
use super::messages::{BytesMessage, Packet, Stat};

const DIFF_COPY: &str = "/moby.filesync.v1.FileSend/DiffCopy";
/// Maximum size of a file that is buffered until the client requests it.
const MAX_BUFFERED_FILE_BYTES: u64 = 64 << 10;
const MAX_BUFFERED_FILES: usize = 64;

/// A destination on the client, with the index of its exporter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Export {
    /// The archive is unpacked into a directory.
    Directory(usize),
    /// The archive is written to a file.
    File(usize),
}

impl Export {
    /// Sends the archive in `chunks`, which an empty chunk ends.
    pub(super) async fn send(
        self,
        session: Session,
        chunks: mpsc::Receiver<Bytes>,
    ) -> Result<(), Status> {
        let (Self::Directory(index) | Self::File(index)) = self;
        let mut metadata = metadata("buildkit-attachable-exporter-id", &index.to_string())?;
        // All platforms are sent in one transfer.
        metadata.insert("buildkit-exporter-multi-platform", 1_u16.into());
        let sent = match self {
            Self::File(_) => send_file(session.call(DIFF_COPY, metadata), chunks).await,
            Self::Directory(_) => send_directory(session.call(DIFF_COPY, metadata), chunks).await,
        };
        sent.map_err(|status| cannot("send the output to the client", &status))
    }
}

async fn send_file(
    call: Call<BytesMessage>,
    mut chunks: mpsc::Receiver<Bytes>,
) -> Result<(), Status> {
    while let Some(data) = chunks.recv().await {
        if data.is_empty() || call.requests.send(BytesMessage { data }).await.is_err() {
            break;
        }
    }
    call.close().await
}

pub(super) async fn send_directory(
    call: Call<Packet>,
    chunks: mpsc::Receiver<Bytes>,
) -> Result<(), Status> {
    let sender = DirectorySender { call, runtime: Handle::current(), buffered: BTreeMap::new() };
    let reader = ChunkReader { chunks, current: Bytes::new(), has_ended: false };
    let sent = shoal_spawn::blocking(move || sender.send_all(Archive::new(reader)));
    let mut call = sent.await.unwrap_or_else(task_failed)?;
    call.packet(Packet::FINISH).await?;
    call.send(Packet::new(Packet::FINISH, 0)).await;
    call.close().await
}

/// The sending side of fsutil's protocol. The client requests every regular file as soon as it is
/// listed, so one pass over the archive is enough.
struct DirectorySender {
    call: Call<Packet>,
    runtime: Handle,
    /// The contents of the files that are listed but not yet requested, by ID.
    buffered: BTreeMap<u32, Vec<u8>>,
}

impl DirectorySender {
    fn send_all(mut self, mut archive: Archive<ChunkReader>) -> Result<Call<Packet>, Status> {
        for id in 0..u32::MAX {
            let Some(entry) = archive.next().map_err(io::Error::from)? else { break };
            self.send(Packet::listing(Some(Stat::from_entry(&entry))));
            if entry.kind != Kind::File {
                continue;
            }
            if entry.size <= MAX_BUFFERED_FILE_BYTES {
                archive.copy(&entry, self.buffered.entry(id).or_default())?;
                self.serve_buffered(MAX_BUFFERED_FILES)?;
                continue;
            }

            // A large file is streamed from the archive, so wait until the client requests it.
            loop {
                match self.next_request()? {
                    requested if requested == id => break,
                    requested => self.send_buffered(requested)?,
                }
            }
            archive.data(|chunk| {
                self.send(Packet::chunk(id, chunk));
                io::Result::Ok(())
            })?;
            self.send(Packet::chunk(id, &[]));
        }

        // With `mode=delete`, the end of the listing makes the client remove all other files.
        archive.drain().map_err(io::Error::from)?;
        self.send(Packet::listing(None));
        self.serve_buffered(0)?;
        Ok(self.call)
    }

    /// Serves requests until at most `limit` files are buffered.
    fn serve_buffered(&mut self, limit: usize) -> Result<(), Status> {
        while self.buffered.len() > limit {
            let id = self.next_request()?;
            self.send_buffered(id)?;
        }
        Ok(())
    }

    fn send_buffered(&mut self, id: u32) -> Result<(), Status> {
        let contents = self.buffered.remove(&id).ok_or_else(unexpected_packet)?;
        if !contents.is_empty() {
            self.send(Packet::chunk(id, &contents));
        }
        self.send(Packet::chunk(id, &[]));
        Ok(())
    }

    fn next_request(&mut self) -> Result<u32, Status> {
        Ok(self.runtime.block_on(self.call.packet(Packet::REQUEST))?.id)
    }

    fn send(&mut self, packet: Packet) {
        self.runtime.block_on(self.call.send(packet));
    }
}

/// A blocking reader that fails if the channel closes before an empty chunk.
struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
    has_ended: bool,
}

impl BufRead for ChunkReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.is_empty() && !self.has_ended {
            self.current = self.chunks.blocking_recv().ok_or(io::ErrorKind::BrokenPipe)?;
            self.has_ended = self.current.is_empty();
        }
        Ok(&self.current)
    }

    fn consume(&mut self, length: usize) {
        self.current.advance(length);
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
