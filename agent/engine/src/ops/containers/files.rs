//! Container filesystem operations: copy, export and diff.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::anyhow;
use bytes::Bytes;
use oci_spec::image::ImageConfiguration;
use shoal_image::Image;
use shoal_proto::v1::copy_from_container_response::Part as FromPart;
use shoal_proto::v1::copy_to_container_request::Part as ToPart;
use shoal_proto::v1::{
    ContainerSpec, CopyFromContainerRequest, CopyFromContainerResponse, CopyToContainerRequest,
    PathInfo, StatContainerPathResponse, TarChunk,
};
use shoal_runtime::{Archive, ArchiveError, ArchiveProcess, ContainerState, PathStat, Rootfs};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_stream::StreamExt;

use super::{ContainerOps, Target};
use crate::node::Node;
use crate::ops::{OpError, OpStream};
use crate::{Caller, container, task};

const CHUNK: usize = 64 << 10;
/// Size of a tar header block in bytes.
const BLOCK: usize = 512;
/// Offset of the entry type in a tar header (tar(5)).
const TYPE_OFFSET: usize = 156;
const DIRECTORY_TYPE: u8 = b'5';
/// Types of the headers that describe the next entry: PAX, GNU long name and GNU long link name.
const EXTENSION_TYPES: &[u8] = b"xLK";
/// Maximum size in bytes of the first entry's headers. Its extended attributes can take 1 MiB.
const MAX_HEADER_BYTES: usize = 2 << 20;

pub(super) async fn snapshot(node: &Node, id: &str) -> Result<(Rootfs, Option<Image>), OpError> {
    let snapshot = node.images.snapshot(id).await;
    let snapshot = snapshot.map_err(|error| OpError::Failed(error.to_string()))?;
    let (snapshot, image) = snapshot.ok_or(OpError::RootfsGone)?;
    Ok((container::rootfs(snapshot), image))
}

/// Guard that keeps a stopped container's volumes mounted during a copy.
struct VolumeGuard {
    node: Node,
    holder: String,
}

impl VolumeGuard {
    fn new(node: &Node) -> Self {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        Self { node: node.clone(), holder: format!("copy-{number}") }
    }
}

impl Drop for VolumeGuard {
    fn drop(&mut self) {
        let node = self.node.clone();
        let holder = std::mem::take(&mut self.holder);
        shoal_spawn::blocking(move || node.volumes.release(&holder));
    }
}

/// Starts the process that packs or unpacks `archive`. For a stopped container, also returns the
/// guard that keeps its volumes mounted.
async fn start(
    node: &Node,
    target: &Target,
    archive: &Archive,
) -> Result<(ArchiveProcess, Option<VolumeGuard>), OpError> {
    let (rootfs, image) = snapshot(node, target.id()).await?;
    let described = || describe(node, target, archive, image.as_ref());
    let (spec, _) = described()?;
    let origins = container::origins(node, target.id(), &spec);

    let mut guard = None;
    loop {
        let state = container::state(&node.runtime, target.id()).await;
        if !matches!(state, Ok(ContainerState::Running { .. })) {
            let (spec, image) = described()?;
            check_volumes(node, target.id(), &spec)?;
            let layers = rootfs.clone();
            let is_new = false;
            let holder = &guard.insert(VolumeGuard::new(node)).holder;
            container::prepare_volumes(node, target.id(), holder, &spec, &image, layers, is_new)
                .await?;
        }

        let layers = rootfs.clone();
        let has_volumes = guard.is_some();
        let mut has_exited = false;
        let files_if_stopped = || {
            // The container just exited and its network volumes were unmounted. Retry, or the copy
            // would go to the bare mount point.
            if !has_volumes {
                has_exited = true;
                return Err("the container has exited".to_owned());
            }
            let (spec, image) = described().map_err(|error| error.to_string())?;
            container::stopped_files(node, target.id(), &spec, &image, layers)
                .map_err(|error| error.to_string())
        };

        let started =
            node.runtime.archive(target.id(), &rootfs, files_if_stopped, archive, &origins).await;
        if !has_exited {
            return Ok((started?, guard));
        }
    }
}

/// Returns the spec and the image configuration that determine the mounts of a copy. `image` is the
/// image of the container's snapshot.
fn describe(
    node: &Node,
    target: &Target,
    archive: &Archive,
    image: Option<&Image>,
) -> anyhow::Result<(ContainerSpec, ImageConfiguration)> {
    // An export does not include mounts.
    if *archive == Archive::Export {
        return Ok(Default::default());
    }

    match target {
        Target::Standalone(container) => {
            let record = container.record();
            let image = serde_json::from_str(&record.image_config);
            let spec = record.config.unwrap_or_default().spec.unwrap_or_default();
            Ok((spec, image.map_err(|error| anyhow!("invalid image configuration: {error}"))?))
        }
        Target::Task(task) => {
            let image = image.map(|image| image.config.clone()).unwrap_or_default();
            Ok((task::effective_spec(node, task)?, image))
        }
    }
}

/// Checks that the volumes of a stopped container have not changed since it used them.
fn check_volumes(node: &Node, id: &str, spec: &ContainerSpec) -> Result<(), OpError> {
    for mount in &spec.mounts {
        let Some(name) = container::volume(&node.volumes, id, mount) else {
            continue;
        };
        let checked = node.volumes.check_unchanged(&name, mount);
        checked.map_err(|error| OpError::Conflict(error.to_string()))?;
    }
    Ok(())
}

pub(super) async fn diff(node: &Node, id: &str, caller: Caller) -> Result<Vec<String>, OpError> {
    let (rootfs, _) = snapshot(node, id).await?;
    let diff = move || shoal_runtime::diff(&rootfs, &|| !caller.is_disconnected());
    let found = shoal_spawn::blocking(diff).await?;
    let found = found.map_err(|error| OpError::Failed(error.to_string()))?;
    check_not_removed(node, id)?;
    Ok(found.into_iter().map(|(letter, path)| format!("{letter} {}", path.display())).collect())
}

/// Checks after a traversal that the container still exists, because concurrently deleted files are
/// silently skipped. The writable layer is removed before the volumes, so checking it is
/// sufficient.
fn check_not_removed(node: &Node, id: &str) -> Result<(), OpError> {
    match node.images.has_snapshot(id) {
        true => Ok(()),
        false => Err(OpError::RemovedDuringRead),
    }
}

pub(super) async fn export(node: &Node, target: &Target) -> Result<OpStream<TarChunk>, OpError> {
    let (mut process, guard) = start(node, target, &Archive::Export).await?;
    drop(process.input());
    let stdout = process.output();

    let node = node.clone();
    let id = target.id().to_owned();
    Ok(Box::pin(async_stream::stream! {
        if let Some(mut stdout) = stdout {
            let mut buffer = vec![0; CHUNK];
            while let Ok(count @ 1..) = stdout.read(&mut buffer).await {
                yield Ok(TarChunk { data: buffer[..count].to_vec() });
            }
        }
        if let Err(error) = process.wait().await.map_err(OpError::from).and_then(|()| check_not_removed(&node, &id)) {
            yield Err(error);
        }
        drop(guard);
    }))
}

pub(super) async fn stat(
    node: &Node,
    target: &Target,
    path: String,
) -> Result<StatContainerPathResponse, OpError> {
    let (mut process, _guard) = start(node, target, &Archive::Stat(path.into())).await?;
    let mut json = Vec::new();
    if let Some(mut stdout) = process.output() {
        // Incomplete output fails to parse.
        let _ = stdout.read_to_end(&mut json).await;
    }
    process.wait().await?;
    let PathStat { mode, size, modified: (seconds, nanos), link_target } =
        serde_json::from_slice(&json).map_err(|error| OpError::Internal(error.to_string()))?;
    let modified_at = Some(shoal_proto::Timestamp { seconds, nanos });
    Ok(StatContainerPathResponse { mode, size_bytes: size, modified_at, link_target })
}

/// Streams a path from a container as a tar archive. Waits for the first entry, so that a missing
/// path fails the call itself.
pub(super) async fn copy_from(
    node: &Node,
    target: &Target,
    request: &CopyFromContainerRequest,
    caller: &Caller,
) -> Result<OpStream<CopyFromContainerResponse>, OpError> {
    let archive = Archive::Pack { path: request.path.clone().into(), follow: request.follow_link };
    let (mut process, guard) = start(node, target, &archive).await?;
    drop(process.input());
    let Some(mut stdout) = process.output() else {
        return Err(OpError::Internal("the archive process has no output pipe".to_owned()));
    };

    let first = tokio::select! {
        first = first_headers(&mut stdout) => first,
        () = caller.disconnected() => return Err(OpError::Cancelled("copy canceled: the client disconnected".to_owned())),
    };
    let Ok(first) = first else {
        process.wait().await?;
        return Err(OpError::Failed("the archive is empty".to_owned()));
    };
    let info = info(&first[first.len() - BLOCK..], &request.path);

    let node = node.clone();
    let id = target.id().to_owned();
    let wrap = |part| Ok(CopyFromContainerResponse { part: Some(part) });
    Ok(Box::pin(async_stream::stream! {
        yield wrap(FromPart::Info(info));
        yield wrap(FromPart::Data(first));
        let mut buffer = vec![0; CHUNK];
        while let Ok(count @ 1..) = stdout.read(&mut buffer).await {
            yield wrap(FromPart::Data(buffer[..count].to_vec()));
        }
        if let Err(error) = process.wait().await.map_err(OpError::from).and_then(|()| check_not_removed(&node, &id)) {
            yield Err(error);
        }
        drop(guard);
    }))
}

/// Reads through the first entry's header, including any preceding long-name and PAX headers.
async fn first_headers(archive: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Vec<u8>> {
    let mut read = Vec::new();
    let mut length = BLOCK;
    while length <= MAX_HEADER_BYTES {
        let already_read = read.len();
        read.resize(length, 0);
        archive.read_exact(&mut read[already_read..]).await?;
        let header = &read[length - BLOCK..];
        if !EXTENSION_TYPES.contains(&header[TYPE_OFFSET]) {
            return Ok(read);
        }
        // Read the extension's padded data and the header after it.
        length += usize::try_from(size(header)).unwrap_or(MAX_HEADER_BYTES).next_multiple_of(BLOCK)
            + BLOCK;
    }
    let message = format!("the headers of a file are larger than {} MiB", MAX_HEADER_BYTES >> 20);
    Err(std::io::Error::new(std::io::ErrorKind::FileTooLarge, message))
}

fn field(header: &[u8], from: usize, length: usize) -> String {
    String::from_utf8_lossy(&header[from..from + length]).trim_matches(['\0', ' ']).to_owned()
}

/// Returns the entry's size, which tar(5) stores as 12 octal bytes at offset 124.
fn size(header: &[u8]) -> u64 {
    u64::from_str_radix(&field(header, 124, 12), 8).unwrap_or(0)
}

fn info(header: &[u8], path: &str) -> PathInfo {
    let copies_contents = path.ends_with("/.");
    PathInfo {
        name: if copies_contents {
            ".".to_owned()
        } else {
            field(header, 0, 100).trim_end_matches('/').to_owned()
        },
        is_dir: copies_contents || header[TYPE_OFFSET] == DIRECTORY_TYPE,
        size: size(header),
    }
}

pub(super) async fn copy_to(
    api: &ContainerOps,
    mut parts: OpStream<CopyToContainerRequest>,
) -> Result<String, OpError> {
    let first = parts.next().await.transpose()?.and_then(|first| first.part);
    let Some(ToPart::Header(header)) = first else {
        return Err(OpError::Invalid("the first copy message must be a header".to_owned()));
    };
    let target = api.target(&header.container)?;

    let archive = Archive::Unpack {
        path: header.path.into(),
        keep_owners: header.keep_owners,
        owner: Some(header.owner).filter(|owner| !owner.is_empty()),
        must_be_dir: header.must_be_dir,
    };
    let (mut process, _guard) = start(api.node(), &target, &archive).await?;

    let input = process
        .input()
        .ok_or_else(|| OpError::Internal("the archive process has no input pipe".to_owned()))?;
    let input = input.into_owned_fd().map_err(|error| OpError::Internal(error.to_string()))?;
    let handle = tokio::runtime::Handle::current();
    let source = UploadReader { parts, handle, current: Bytes::new() };
    let upload = shoal_spawn::blocking(move || decompress_into(source, input.into()));

    // A process that exits early reports the reason. If a start or removal aborted it, do not wait
    // for the stalled upload.
    let ended = process.wait().await;
    if let Err(error @ ArchiveError::Aborted) = ended {
        return Err(error.into());
    }
    upload.await??;
    ended?;
    api.standalone.emit_target_event(&target, "extract-to-dir", &[]);
    Ok(target.id().to_owned())
}

/// Blocking reader over the data that the client uploads.
struct UploadReader {
    parts: OpStream<CopyToContainerRequest>,
    handle: tokio::runtime::Handle,
    current: Bytes,
}

impl io::Read for UploadReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.handle.block_on(self.parts.next()).transpose().map_err(io::Error::other)? {
                Some(CopyToContainerRequest { part: Some(ToPart::Data(data)) }) => {
                    self.current = data.into();
                }
                Some(_) => {}
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.current.len());
        buffer[..count].copy_from_slice(&self.current.split_to(count));
        Ok(count)
    }
}

/// Decompresses an archive and writes it to `input`.
fn decompress_into(source: impl io::Read, mut input: File) -> Result<(), OpError> {
    let mut plain = shoal_image::decompress(source)
        .map_err(|error| OpError::Invalid(format!("cannot read the archive: {error}")))?;
    match io::copy(&mut plain, &mut input) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(OpError::Invalid(format!("cannot read the archive: {error}")))
        }
        _ => Ok(()),
    }
}
