//! Opens build contexts: local and remote directories, archives and Git repositories.

use std::any::Any;
use std::io::{self, BufReader, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_dockerfile::{Errors, Ignore};
use shoal_files::Folder;
use shoal_files::writable_dirs::Written;
use shoal_proto::v1::BuildSpec;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::context_sync::{self, Listed};
use super::fetch;
use crate::archive::import::send;
use crate::archive::load::Incoming;
use crate::build::copy::plan::Origin;
use crate::build::error::BuildError;
use crate::build::layered_tree::Tree;
use crate::build::progress::Report;
use crate::build::solve::builtin_args;
use crate::error::{ImageError, is_full};
use crate::layer::{Archive, LayerError, decompress, extract_files};
use crate::registry::Reach;
use crate::store::{Inner, Staging};
use crate::task::cancel::Stop;

const PIECE: usize = 256 << 10;
const PIECES: usize = 8;
const IGNORE: &str = ".dockerignore";

/// A build context as supplied by the client.
pub enum Context {
    /// A directory that a local client holds open. Only the files that the build needs are read, in
    /// place.
    Held {
        /// The path of the client's descriptor: `/proc/PID/fd/N`.
        path: PathBuf,
        /// The expected device number of the directory (stat(2)).
        device: u64,
        /// The expected inode number of the directory.
        inode: u64,
        /// The directory name to show in messages.
        name: String,
        /// The host directories that containers have had write access to.
        written: Written,
    },
    /// A directory on another host.
    Listed(Listed),
    /// An archive, plain or compressed with gzip, bzip2, xz or zstd.
    Archive(Box<dyn AsyncRead + Send + Unpin>),
    /// The URL of an archive or a Git repository, such as `https://….git#BRANCH:DIR`.
    Url(String),
    /// The files of an image.
    Image(String),
}

/// A build context that is ready to be read.
#[derive(Clone)]
pub(in crate::build) struct Opened {
    pub(in crate::build) origin: Origin,
    pub(in crate::build) ignore: Arc<Ignore>,
    /// Errors in `.dockerignore`, reported when the context is used.
    pub(in crate::build) wrong: Option<Errors>,
    /// Whether the context consists of only a Dockerfile.
    pub(in crate::build) is_script: bool,
    /// Keeps the context's backing storage alive until dropped.
    _held: Option<Arc<dyn Any + Send + Sync>>,
}

impl Opened {
    /// Creates an empty context.
    pub(in crate::build) fn empty() -> Self {
        let origin = Origin { tree: Tree::empty(), keeps_owners: false, replaces: false };
        Self { origin, ignore: Arc::default(), wrong: None, is_script: false, _held: None }
    }

    pub(in crate::build) fn of(folder: Folder, held: Option<Arc<dyn Any + Send + Sync>>) -> Self {
        let origin =
            Origin { tree: Tree::of_context(folder), keeps_owners: false, replaces: false };
        Self { origin, ignore: Arc::default(), wrong: None, is_script: false, _held: held }
    }

    /// Loads the ignore rules from `text`, `<dockerfile>.dockerignore` or `.dockerignore`, in that
    /// order.
    pub(in crate::build) fn ignoring(
        mut self,
        text: Option<&str>,
        dockerfile: &str,
    ) -> Result<Self, BuildError> {
        let own = format!("{dockerfile}{IGNORE}");
        let given = text.map(|text| (IGNORE, text.to_owned()));
        let found = [own.as_str(), IGNORE].into_iter().map(|name| {
            let text = self.origin.tree.text(Path::new(name));
            let text = text.map_err(|error| BuildError::Context(format!("{name}: {error}")))?;
            Ok::<_, BuildError>(text.map(|text| (name, text)))
        });
        let found = match given {
            Some(given) => Some(given),
            None => found.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().next(),
        };
        if let Some((name, text)) = found {
            match Ignore::parse(name, &text) {
                Ok(ignore) => self.ignore = Arc::new(ignore),
                Err(errors) => self.wrong = Some(errors),
            }
        }
        Ok(self)
    }
}

/// Opens a build context. Image contexts are rejected and must be resolved by the caller.
pub(in crate::build) async fn open(
    store: &Arc<Inner>,
    name: &str,
    context: Context,
    spec: &BuildSpec,
    reach: &Reach,
    report: &Report,
) -> Result<Opened, BuildError> {
    match context {
        Context::Held { path, device, inode, name, written } => {
            hold(&path, (device, inode), &name, &written)
        }
        Context::Listed(folder) => {
            let copied = context_sync::open(store, name, folder, &spec.secrets, report).await;
            copied.map_err(|error| BuildError::Context(format!("cannot sync the build context: {error}")))
        }
        Context::Archive(reader) => {
            let unpacked = unpack(store, reader).await;
            unpacked.map_err(|error| BuildError::Context(format!("cannot extract the build context archive: {error}")))
        }
        Context::Url(url) => {
            let fetched = fetch::context(store, &url, builtin_args::keeps_git(spec), reach).await;
            fetched.map_err(|error| BuildError::Context(format!("cannot fetch build context {url}: {error}")))
        }
        Context::Image(name) => Err(BuildError::Context(format!("{name} is an image"))),
    }
}

fn hold(
    path: &Path,
    identity: (u64, u64),
    name: &str,
    written: &Written,
) -> Result<Opened, BuildError> {
    let not_held = |_| BuildError::NotHeld(name.to_owned());
    let folder = Folder::at(path).map_err(not_held)?;
    // The PID may have been reused, or the client may have closed the descriptor.
    let found = folder.stat().map_err(not_held)?;
    if (found.st_dev, found.st_ino) != identity {
        return Err(BuildError::NotHeld(name.to_owned()));
    }
    let real = std::fs::read_link(format!("/proc/self/fd/{}", folder.as_fd().as_raw_fd()));
    let written = written.within(&real.map_err(not_held)?);
    let mut opened = Opened::of(folder, None);
    opened.origin.tree = opened.origin.tree.with_written(written);
    Ok(opened)
}

/// Extracts a streamed archive into a temporary context.
pub(in crate::build) async fn unpack(
    store: &Arc<Inner>,
    reader: impl AsyncRead + Unpin + Send,
) -> io::Result<Opened> {
    receive(store, reader, extract).await
}

/// Streams `reader` to `work` on a blocking thread. Dropping the future cancels the work.
pub(in crate::build) async fn receive<T: Send + 'static>(
    store: &Arc<Inner>,
    reader: impl AsyncRead + Unpin + Send,
    work: impl FnOnce(&Inner, Incoming, &Stop) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let stop = Stop::default();
    let _waiting = stop.when_dropped();
    let (feed, source) = mpsc::channel(PIECES);
    let working = store.spawn(move |store| work(store, Incoming::new(source), &stop));
    let read = send(reader, &feed).await;
    drop(feed);
    let done = working.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    read?;
    done
}

/// Extracts a plain or compressed archive into a staging directory. Entries cannot escape the
/// directory.
pub(in crate::build) fn extract(
    store: &Inner,
    packed: impl Read,
    stop: &Stop,
) -> io::Result<Opened> {
    let staging = store.content.staging().map_err(io::Error::other)?;
    let root = staging.path().join("files");
    std::fs::create_dir(&root)?;
    extract_to(store, decompress(packed).map_err(io::Error::other)?, &root, stop)?;
    staged(staging, &root)
}

/// Extracts an uncompressed archive into an existing directory, overwriting files.
pub(in crate::build) fn extract_to(
    store: &Inner,
    plain: impl Read,
    root: &Path,
    stop: &Stop,
) -> io::Result<()> {
    // Keep the read cancellable: a tiny archive can take hours to decompress.
    let plain = stop.around(plain);
    let mut archive = Archive::new(BufReader::with_capacity(PIECE, plain));
    let extracted = extract_files(&mut archive, root).map(drop).map_err(LayerError::from);
    extracted.map_err(|error| match error.local().is_some_and(is_full) {
        true => {
            let path = store.content.layout().root().to_owned();
            io::Error::other(ImageError::DiskFull { path })
        }
        false => io::Error::other(error),
    })
}

/// Creates a context from a staging directory, which is removed when the context is dropped.
pub(in crate::build) fn staged(staging: Staging, folder: &Path) -> io::Result<Opened> {
    Ok(Opened::of(Folder::at(folder)?, Some(Arc::new(staging))))
}
