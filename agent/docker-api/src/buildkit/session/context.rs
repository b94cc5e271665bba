//! Translates a directory transfer to the native file list and archive.

mod versions;

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use shoal_files::Packer;
use shoal_files::archive::Kind;
use shoal_proto::v1::build_request::Request as Part;
use shoal_proto::v1::{BuildRequest, ContextArchive, ContextList, ListedFile};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use self::versions::Versions;
use super::connection::Call;
use super::file_sync::{check_readable, invalid_file, unexpected_packet};
use super::messages::{Packet, Stat};

const LIST_BATCH: usize = 500;
const CHUNK_BYTES: usize = 128 << 10;
const TAR_BLOCK: u64 = 512;
/// Files up to this size are requested concurrently and buffered, because the client interleaves
/// their chunks. Larger files are streamed one at a time.
const MAX_SMALL_FILE_BYTES: u64 = 512 << 10;
/// Maximum number of requested files, which is the length of the client's queue.
const MAX_PENDING_FILES: usize = 128;
/// Maximum size of all partly received files. Real clients send four at a time.
const MAX_BUFFERED_BYTES: usize = 16 << 20;
const CHANGED: &str = "changed during the transfer; retry the build";

/// The request stream of a native build.
#[derive(Clone)]
pub(super) struct BuildInputs(pub(super) mpsc::Sender<BuildRequest>);

impl BuildInputs {
    /// Sends a message. Never returns if the build has ended, so that its own error is reported.
    pub(super) async fn send(&self, part: Part) {
        if self.0.send(BuildRequest { request: Some(part) }).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Sends the next bytes of an archive.
    pub(super) async fn write(&self, context: &str, mut data: Bytes) {
        while !data.is_empty() {
            let data = data.split_to(data.len().min(2 * CHUNK_BYTES));
            self.send(Part::Archive(ContextArchive { context: context.to_owned(), data })).await;
        }
    }

    pub(super) async fn end_archive(&self, context: String) {
        self.send(Part::Archive(ContextArchive { context, data: Bytes::new() })).await;
    }
}

/// Sends the directory that `call` reads to the builder under `name`. `cached` receives the bitmap
/// of the files that the builder already has. After an error, the archive is left unfinished.
pub(super) async fn sync(
    mut call: Call<Packet>,
    name: String,
    inputs: BuildInputs,
    cached: oneshot::Receiver<Vec<u8>>,
) -> Result<(), Status> {
    let started = SystemTime::now();
    let files = call.list().await?;
    let versions = Versions::new(&files, started);

    for start in (0..files.len()).step_by(LIST_BATCH) {
        let batch = (start..files.len().min(start + LIST_BATCH)).map(|index| ListedFile {
            path: files[index].path.clone(),
            version: versions.of(index, &files[index]),
            is_dir: files[index].kind() == Kind::Directory,
        });
        let list = ContextList { context: name.clone(), files: batch.collect() };
        inputs.send(Part::List(list)).await;
    }
    // An empty batch ends the list.
    inputs.send(Part::List(ContextList { context: name.clone(), files: Vec::new() })).await;
    let cached = cached.await.map_err(|_| Status::cancelled("the build has ended"))?;

    let mut transfer = Transfer { call, name, inputs, packer: Packer::new(Vec::new()) };
    let mut small = Vec::new();
    let mut links = Vec::new();
    for (index, file) in files.iter().enumerate() {
        // The bitmap has one bit for each listed file, starting at the lowest bit.
        let is_cached = cached.get(index / 8).is_some_and(|bits| bits & (1 << (index % 8)) != 0);
        match file.kind() {
            Kind::File if is_cached => {}
            Kind::File if file.size > MAX_SMALL_FILE_BYTES => {
                transfer.stream(index as u32, file).await?;
            }
            Kind::File if file.size > 0 => small.push(index as u32),
            Kind::HardLink => links.push(file),
            _ => transfer.add(file, &[]).await?,
        }
    }

    transfer.fetch(&small, &files).await?;
    // Hard links come last, so that their targets precede them in the archive.
    for link in links {
        transfer.add(link, &[]).await?;
    }

    let Transfer { call, name, inputs, packer } = transfer;
    inputs.write(&name, packer.finish()?.into()).await;
    call.finish().await?;
    inputs.end_archive(name).await;
    Ok(())
}

struct Transfer {
    call: Call<Packet>,
    name: String,
    inputs: BuildInputs,
    packer: Packer<Vec<u8>>,
}

impl Transfer {
    /// Adds the small files `ids`, with the contents that they have when the client reads them.
    async fn fetch(&mut self, mut ids: &[u32], files: &[Stat]) -> Result<(), Status> {
        let mut pending = BTreeMap::<u32, Vec<u8>>::new();
        let mut buffered = 0;
        while !ids.is_empty() || !pending.is_empty() {
            // Requests are sent in batches, so that they share HTTP/2 frames.
            if pending.len() <= MAX_PENDING_FILES / 2 {
                let (batch, rest) = ids.split_at(ids.len().min(MAX_PENDING_FILES / 2));
                ids = rest;
                for &id in batch {
                    pending.insert(id, Vec::new());
                    self.call.send(Packet::new(Packet::REQUEST, id)).await;
                }
            }

            let Packet { id, data, .. } = self.call.packet(Packet::DATA).await?;
            let contents = pending.get_mut(&id).ok_or_else(unexpected_packet)?;
            let file = &files[id as usize];
            buffered += data.len();
            if buffered > MAX_BUFFERED_BYTES {
                return Err(invalid_file(file, CHANGED));
            }
            contents.extend_from_slice(&data);

            // An empty packet ends the file.
            if data.is_empty() {
                buffered -= contents.len();
                check_readable(file, contents.len() as u64)?;
                self.add(file, contents).await?;
                pending.remove(&id);
            }
        }
        Ok(())
    }

    /// Adds a large file. Like tar(1), it omits the data that was appended since the listing.
    async fn stream(&mut self, id: u32, file: &Stat) -> Result<(), Status> {
        self.call.send(Packet::new(Packet::REQUEST, id)).await;
        self.packer.add_header(&file.to_entry(file.size))?;

        let mut missing = file.size;
        loop {
            let packet = self.call.packet(Packet::DATA).await?;
            if packet.id != id {
                return Err(unexpected_packet());
            }
            if packet.data.is_empty() {
                break;
            }
            let length = missing.min(packet.data.len() as u64);
            self.write(&packet.data[..length as usize]).await;
            missing -= length;
        }

        check_readable(file, file.size - missing)?;
        if missing > 0 {
            return Err(invalid_file(file, CHANGED));
        }
        self.write(padding(file.size)).await;
        Ok(())
    }

    async fn add(&mut self, file: &Stat, contents: &[u8]) -> Result<(), Status> {
        self.packer.add_header(&file.to_entry(contents.len() as u64))?;
        self.write(contents).await;
        self.write(padding(contents.len() as u64)).await;
        Ok(())
    }

    async fn write(&mut self, data: &[u8]) {
        let buffer = self.packer.output_mut();
        buffer.extend_from_slice(data);
        if buffer.len() >= CHUNK_BYTES {
            self.inputs.write(&self.name, std::mem::take(buffer).into()).await;
        }
    }
}

fn padding(size: u64) -> &'static [u8] {
    static ZEROS: [u8; TAR_BLOCK as usize] = [0; TAR_BLOCK as usize];
    &ZEROS[..(size.next_multiple_of(TAR_BLOCK) - size) as usize]
}
