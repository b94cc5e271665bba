//! Opens build contexts: local and remote directories, archives and Git repositories.

use std::any::Any;
use std::io::{self, BufReader, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_dockerfile::{Errors, Ignore};
use shoal_files::SafeDir;
use shoal_files::writable_dirs::WritableDirs;
use shoal_proto::v1::BuildSpec;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::context_sync::{self, RemoteContext};
use super::fetch;
use super::git::GitMemoryLimit;
use crate::archive::import::send;
use crate::archive::load::ChannelReader;
use crate::build::copy::plan::Origin;
use crate::build::error::BuildError;
use crate::build::merged_layers::Tree;
use crate::build::progress::Reporter;
use crate::build::solve::builtin_args;
use crate::concurrency::cancel::CancelToken;
use crate::error::{ImageError, is_full};
use crate::layer::{Archive, LayerError, decompress, extract_files};
use crate::oci::digest::Digest;
use crate::registry::SsrfGuard;
use crate::store::{Inner, Staging};

const BUFFER_SIZE: usize = 256 << 10;
const CHANNEL_CAPACITY: usize = 8;
const IGNORE_FILE: &str = ".dockerignore";

/// A build context as supplied by the client.
pub enum Context {
    /// A directory that a local client holds open. Only the files that the build needs are read, in
    /// place.
    Local {
        /// The path of the client's descriptor: `/proc/PID/fd/N`.
        path: PathBuf,
        /// The expected device number of the directory (stat(2)).
        device: u64,
        /// The expected inode number of the directory.
        inode: u64,
        /// The directory name to show in messages.
        name: String,
        /// The host directories that containers have had write access to.
        written: WritableDirs,
    },
    /// A directory on another host.
    Remote(RemoteContext),
    /// A directory that the client syncs on request, into the mirror with this name.
    OnDemand(String),
    /// An archive, plain or compressed with gzip, bzip2, xz or zstd.
    Archive(Box<dyn AsyncRead + Send + Unpin>),
    /// The URL of an archive or a Git repository, such as `https://….git#BRANCH:DIR`.
    Url(String),
    /// The files of an image.
    Image(String),
}

/// A build context that is ready to be read.
#[derive(Clone)]
pub(in crate::build) struct OpenContext {
    pub(in crate::build) origin: Origin,
    pub(in crate::build) ignore: Arc<Ignore>,
    /// Errors in `.dockerignore`, reported when the context is used.
    pub(in crate::build) ignore_errors: Option<Errors>,
    /// Whether the context consists of only a Dockerfile.
    pub(in crate::build) is_dockerfile_only: bool,
    /// Identifies a local directory and its ignore rules within one batch of builds, which need not
    /// read the same files twice (`BuildSpec.batch`).
    pub(in crate::build) batch_key: Option<Digest>,
    /// Keeps the context's backing storage alive until dropped.
    _storage: Option<Arc<dyn Any + Send + Sync>>,
}

impl OpenContext {
    /// Creates an empty context.
    pub(in crate::build) fn empty() -> Self {
        let origin = Origin { tree: Tree::empty(), keeps_owners: false, replaces: false };
        Self {
            origin,
            ignore: Arc::default(),
            ignore_errors: None,
            is_dockerfile_only: false,
            batch_key: None,
            _storage: None,
        }
    }

    pub(in crate::build) fn new(dir: SafeDir, storage: Option<Arc<dyn Any + Send + Sync>>) -> Self {
        let origin = Origin { tree: Tree::from_context(dir), keeps_owners: false, replaces: false };
        Self {
            origin,
            ignore: Arc::default(),
            ignore_errors: None,
            is_dockerfile_only: false,
            batch_key: None,
            _storage: storage,
        }
    }

    /// Loads the ignore rules from `text`, `<dockerfile>.dockerignore` or `.dockerignore`, in that
    /// order.
    pub(in crate::build) fn with_ignore_rules(
        mut self,
        text: Option<&str>,
        dockerfile: &str,
    ) -> Result<Self, BuildError> {
        let specific = format!("{dockerfile}{IGNORE_FILE}");
        let supplied = text.map(|text| (IGNORE_FILE, text.to_owned()));
        let found = [specific.as_str(), IGNORE_FILE].into_iter().map(|name| {
            let text = self.origin.tree.read_to_string(Path::new(name));
            let text = text.map_err(|error| BuildError::Context(format!("{name}: {error}")))?;
            Ok::<_, BuildError>(text.map(|text| (name, text)))
        });
        let found = match supplied {
            Some(supplied) => Some(supplied),
            None => found.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().next(),
        };
        if let Some((name, text)) = found {
            self.batch_key =
                self.batch_key.map(|key| Digest::of(format!("{key}{text}").as_bytes()));
            match Ignore::parse(name, &text) {
                Ok(ignore) => self.ignore = Arc::new(ignore),
                Err(errors) => self.ignore_errors = Some(errors),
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
    ssrf_guard: &SsrfGuard,
    git_memory: &GitMemoryLimit,
    report: &Reporter,
) -> Result<OpenContext, BuildError> {
    match context {
        Context::Local { path, device, inode, name, written } => {
            let opened = open_local(&path, (device, inode), &name, &written)?;
            // The parent of the descriptor's path identifies the client process.
            let key = format!("{:?} {} {device} {inode}", path.parent(), spec.batch);
            let batch_key = (spec.batch != 0).then(|| Digest::of(key.as_bytes()));
            Ok(OpenContext { batch_key, ..opened })
        }
        // The placeholder only holds the ignore rules.
        Context::OnDemand(_) => Ok(OpenContext::empty()),
        Context::Remote(dir) => {
            let secrets = Arc::new(shoal_lock::Mutex::new(spec.secrets.clone()));
            let copied = context_sync::open(store, name, dir, secrets, report).await;
            copied.map_err(|error| BuildError::of_context("sync the build context", &error))
        }
        Context::Archive(reader) => {
            let unpacked = unpack(store, reader).await;
            unpacked.map_err(|error| {
                BuildError::of_context("extract the build context archive", &error)
            })
        }
        Context::Url(url) => {
            let keeps_git = builtin_args::keeps_git(spec);
            let fetched = fetch::context(store, &url, keeps_git, ssrf_guard, git_memory).await;
            fetched.map_err(|error| {
                BuildError::Context(format!("cannot fetch build context {url}: {error}"))
            })
        }
        Context::Image(name) => Err(BuildError::Context(format!("{name} is an image"))),
    }
}

/// Opens the directory that a local client holds open. `identity` is its device and inode.
fn open_local(
    path: &Path,
    identity: (u64, u64),
    name: &str,
    written: &WritableDirs,
) -> Result<OpenContext, BuildError> {
    let not_local = |_| BuildError::ContextNotLocal(name.to_owned());
    let dir = SafeDir::from_path(path).map_err(not_local)?;
    // The PID may have been reused, or the client may have closed the descriptor.
    let found = dir.stat().map_err(not_local)?;
    if (found.st_dev, found.st_ino) != identity {
        return Err(BuildError::ContextNotLocal(name.to_owned()));
    }
    let real = std::fs::read_link(format!("/proc/self/fd/{}", dir.as_fd().as_raw_fd()));
    let written = written.within(&real.map_err(not_local)?);
    let mut opened = OpenContext::new(dir, None);
    opened.origin.tree = opened.origin.tree.with_writable_dirs(written);
    Ok(opened)
}

/// Extracts a streamed archive into a temporary context.
pub(in crate::build) async fn unpack(
    store: &Arc<Inner>,
    reader: impl AsyncRead + Unpin + Send,
) -> io::Result<OpenContext> {
    receive(store, reader, extract).await
}

/// Streams `reader` to `work` on a blocking thread. Dropping the future cancels the work.
pub(in crate::build) async fn receive<T: Send + 'static>(
    store: &Arc<Inner>,
    reader: impl AsyncRead + Unpin + Send,
    work: impl FnOnce(&Inner, ChannelReader, &CancelToken) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let stop = CancelToken::default();
    let _cancel_on_drop = stop.drop_guard();
    let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
    let working = store.spawn(move |store| work(store, ChannelReader::new(source), &stop));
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
    stop: &CancelToken,
) -> io::Result<OpenContext> {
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
    stop: &CancelToken,
) -> io::Result<()> {
    // Keep the read cancellable: a tiny archive can take hours to decompress.
    let plain = stop.wrap(plain);
    let mut archive = Archive::new(BufReader::with_capacity(BUFFER_SIZE, plain));
    let extracted = extract_files(&mut archive, root).map(drop).map_err(LayerError::from);
    extracted.map_err(|error| match error.local_io_error().is_some_and(is_full) {
        true => {
            let path = store.content.layout().root().to_owned();
            io::Error::other(ImageError::DiskFull { path })
        }
        false => io::Error::other(error),
    })
}

/// Creates a context from a staging directory, which is removed when the context is dropped.
pub(in crate::build) fn staged(staging: Staging, dir: &Path) -> io::Result<OpenContext> {
    Ok(OpenContext::new(SafeDir::from_path(dir)?, Some(Arc::new(staging))))
}
