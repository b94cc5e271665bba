//! Implements `ctl cp`, which copies files to and from containers.

mod pack;
pub(in crate::command) mod unpack;

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use shoal_proto::v1::copy_from_container_response::Part as FromPart;
use shoal_proto::v1::copy_to_container_request::Part as ToPart;
use shoal_proto::v1::{CopyFromContainerRequest, CopyToContainerRequest, CopyToHeader};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::inspect_container;
use crate::client::Client;
use crate::host::atomic_file::clean_up_on_signal;
use crate::host::untrusted_path::UntrustedDirs;
use pack::pack;
use unpack::Extractor;

/// Target size in bytes of an archive message.
const CHUNK_SIZE: usize = 64 << 10;
/// Number of archive messages buffered in a channel.
const CHANNEL_CAPACITY: usize = 8;

/// Copy files between a container and this machine.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl cp web:/etc/app.conf .\n  ctl cp ./site/. web:/srv/site\n  tar -c x | ctl cp - web:/srv"
)]
pub(crate) struct Copy {
    /// Archive mode: preserve owners, groups, setuid/setgid bits and device nodes
    ///
    /// By default, copying out of a container drops devices and setuid/setgid bits, because other
    /// local users could exploit them. Copying into a container keeps those bits only on root-owned
    /// files outside mounts.
    #[arg(short, long)]
    archive: bool,
    /// Follow the source path if it is a symlink
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Ignored; progress is never shown
    #[arg(short, long, hide = true)]
    quiet: bool,
    /// CONTAINER:PATH, a local path, or - to read a tar archive from STDIN
    source: String,
    /// CONTAINER:PATH, a local path, or - to write a tar archive to STDOUT
    target: String,
}

enum Operand<'a> {
    Container(&'a str, &'a str),
    Local(&'a str),
}

/// Parses a copy operand. A path that starts with `/` or `.` is local even if it contains colons.
fn parse_operand(text: &str) -> Operand<'_> {
    match text.split_once(':') {
        Some((container, path)) if !text.starts_with(['/', '.']) && !container.is_empty() => {
            Operand::Container(container, path)
        }
        _ => Operand::Local(text),
    }
}

pub(super) async fn run(client: &mut Client, args: Copy) -> anyhow::Result<ExitCode> {
    match (parse_operand(&args.source), parse_operand(&args.target)) {
        (Operand::Container(container, path), Operand::Local(target)) => {
            copy_from(client, container, path, target, &args).await
        }
        (Operand::Local(source), Operand::Container(container, path)) => {
            copy_to(client, source, container, path, &args).await
        }
        (Operand::Local(_), Operand::Local(_)) => {
            bail!("the source or the target must be a container path (CONTAINER:PATH)")
        }
        (Operand::Container(..), Operand::Container(..)) => {
            bail!("copying between containers is not supported; copy to a local path first")
        }
    }
}

/// Returns the directories in which `container` could have planted a symlink to redirect the local
/// path: its writable bind sources and all volumes.
async fn untrusted_dirs(client: &mut Client, container: &str) -> anyhow::Result<UntrustedDirs> {
    let mounts = inspect_container(&mut client.containers, container).await?.mounts;
    let writable = mounts.into_iter().filter(|mount| {
        matches!(mount.r#type.as_str(), "bind" | "volume")
            && (!mount.read_only || mount.recursive == "writable")
    });
    Ok(UntrustedDirs::default().with(writable.map(|mount| mount.source)))
}

async fn copy_from(
    client: &mut Client,
    container: &str,
    path: &str,
    target: &str,
    args: &Copy,
) -> anyhow::Result<ExitCode> {
    let untrusted = untrusted_dirs(client, container).await?;
    let request = CopyFromContainerRequest {
        container: container.to_owned(),
        // The archive of `/` would have absolute names.
        path: if Path::new(path) == Path::new("/") { "/." } else { path }.to_owned(),
        follow_link: args.follow_link,
    };
    let mut parts = client.containers.copy_from_container(request).await?.into_inner();
    if target != "-" {
        clean_up_on_signal()?;
    }

    let (sender, receiver) = std::sync::mpsc::sync_channel::<Vec<u8>>(CHANNEL_CAPACITY);
    // The extractor takes the receiver once the agent has said whether the source is a directory.
    let mut receiver = Some(receiver);
    let mut unpacking = None;
    while let Some(part) = parts.message().await? {
        match part.part {
            Some(FromPart::Info(info)) => {
                if target != "-"
                    && let Some(receiver) = receiver.take()
                {
                    let target = Path::new(target);
                    let extractor =
                        Extractor::new(path, target, info.is_dir, args.archive, &untrusted)?;
                    let chunks = ChunkReader::new(receiver);
                    unpacking = Some(tokio::task::spawn_blocking(move || {
                        extractor.run(chunks, "without --archive: ")
                    }));
                }
            }
            Some(FromPart::Data(data)) if target == "-" => io::stdout().write_all(&data)?,
            Some(FromPart::Data(data)) => {
                // Blocks while the extractor is behind. If it has failed, its error is returned
                // below.
                let sent = tokio::task::block_in_place(|| sender.send(data));
                if sent.is_err() {
                    break;
                }
            }
            None => {}
        }
    }

    drop(sender);
    if let Some(unpacking) = unpacking {
        unpacking.await??;
    }
    io::stdout().flush()?;
    Ok(ExitCode::SUCCESS)
}

/// A [`Read`] adapter over a channel of byte chunks.
pub(in crate::command) struct ChunkReader {
    chunks: std::sync::mpsc::Receiver<Vec<u8>>,
    current: Vec<u8>,
    offset: usize,
}

impl ChunkReader {
    pub(in crate::command) fn new(chunks: std::sync::mpsc::Receiver<Vec<u8>>) -> Self {
        Self { chunks, current: Vec::new(), offset: 0 }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.offset == self.current.len() {
            match self.chunks.recv() {
                Ok(next) => (self.current, self.offset) = (next, 0),
                Err(_) => return Ok(0),
            }
        }
        let count = (&self.current[self.offset..]).read(buffer)?;
        self.offset += count;
        Ok(count)
    }
}

/// Returns whether `source` selects a directory's contents, as `site/.` and `.` do in Docker.
fn means_contents(source: &str) -> bool {
    let path = source.trim_end_matches('/');
    path == "." || path.ends_with("/.")
}

async fn copy_to(
    client: &mut Client,
    source: &str,
    container: &str,
    path: &str,
    args: &Copy,
) -> anyhow::Result<ExitCode> {
    let contents = means_contents(source);
    let from_archive = source == "-";
    if !from_archive {
        fs::symlink_metadata(source).with_context(|| format!("cannot copy {source}"))?;
    }
    let untrusted = untrusted_dirs(client, container).await?;

    let copies_file_into_dir = path.ends_with('/') && !Path::new(source).is_dir();
    let header = CopyToHeader {
        container: container.to_owned(),
        path: path.to_owned(),
        keep_owners: args.archive,
        owner: String::new(),
        must_be_dir: from_archive || copies_file_into_dir,
    };
    let (sender, parts) = mpsc::channel::<CopyToContainerRequest>(CHANNEL_CAPACITY);
    sender.send(CopyToContainerRequest { part: Some(ToPart::Header(header)) }).await?;

    let source = PathBuf::from(source);
    let follow = args.follow_link;
    let packing = tokio::task::spawn_blocking(move || {
        let mut messages = ChunkWriter { sender, buffer: Vec::with_capacity(CHUNK_SIZE) };
        let packed = match from_archive {
            true => io::copy(&mut io::stdin().lock(), &mut messages).map(drop).map_err(Into::into),
            false => pack(&source, contents, follow, &untrusted, &mut messages),
        };
        packed.and_then(|()| messages.flush().map_err(Into::into))
    });

    let copied =
        client.containers.copy_to_container(ReceiverStream::new(parts).map(|part| part)).await;
    let packed = packing.await?;
    match copied {
        Ok(_) => packed?,
        // The agent's error takes precedence.
        Err(status) => return Err(status.into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// A [`Write`] adapter that sends its data as request messages.
struct ChunkWriter {
    sender: mpsc::Sender<CopyToContainerRequest>,
    buffer: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_SIZE {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let data = std::mem::take(&mut self.buffer);
        let message = CopyToContainerRequest { part: Some(ToPart::Data(data)) };
        self.sender.blocking_send(message).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use super::means_contents;

    #[test]
    fn trailing_dot_selects_directory_contents() {
        for (source, expected) in [
            (".", true),
            ("./", true),
            ("site/.", true),
            ("..", false),
            ("a.", false),
            ("/", false),
        ] {
            assert_eq!(means_contents(source), expected, "{source}");
        }
    }
}
