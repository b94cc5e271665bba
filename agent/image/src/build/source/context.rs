//! Where files come from that no image has: folders that callers hold open, archives, repositories.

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

/// A context as the caller gives it.
pub enum Context {
    /// A folder that he holds open. It is read in place, and only what the build asks for.
    Held {
        /// Where his descriptor is to be seen: `/proc/PID/fd/N`.
        path: PathBuf,
        /// Which folder it has to be (stat(2)).
        device: u64,
        /// The same.
        inode: u64,
        /// As people call it.
        name: String,
        /// The host's folders that containers have had.
        written: Written,
    },
    /// A folder on another host.
    Listed(Listed),
    /// An archive, plain or compressed with gzip, bzip2, xz or zstd.
    Archive(Box<dyn AsyncRead + Send + Unpin>),
    /// An archive at an address, or a git repository: `https://….git#BRANCH:FOLDER`.
    Url(String),
    /// The files of an image.
    Image(String),
}

/// One that can be read.
#[derive(Clone)]
pub(in crate::build) struct Opened {
    pub(in crate::build) origin: Origin,
    pub(in crate::build) ignore: Arc<Ignore>,
    /// What is wrong with what it leaves out: whoever uses it is told.
    pub(in crate::build) wrong: Option<Errors>,
    /// It is a Dockerfile and nothing else.
    pub(in crate::build) is_script: bool,
    /// Where it was put: gone with this.
    _held: Option<Arc<dyn Any + Send + Sync>>,
}

impl Opened {
    /// One without files.
    pub(in crate::build) fn empty() -> Self {
        let origin = Origin { tree: Tree::empty(), keeps_owners: false, replaces: false };
        Self { origin, ignore: Arc::default(), wrong: None, is_script: false, _held: None }
    }

    pub(in crate::build) fn of(folder: Folder, held: Option<Arc<dyn Any + Send + Sync>>) -> Self {
        let origin =
            Origin { tree: Tree::of_context(folder), keeps_owners: false, replaces: false };
        Self { origin, ignore: Arc::default(), wrong: None, is_script: false, _held: held }
    }

    /// The same with what is left out of it: by `text`, else by its own file, which a Dockerfile can have for itself.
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

/// Opens a context; none for an image, which is for others to find.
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
            copied.map_err(|error| BuildError::Context(format!("the context's copy: {error}")))
        }
        Context::Archive(reader) => {
            let unpacked = unpack(store, reader).await;
            unpacked.map_err(|error| BuildError::Context(format!("the context's archive: {error}")))
        }
        Context::Url(url) => {
            let fetched = fetch::context(store, &url, builtin_args::keeps_git(spec), reach).await;
            fetched.map_err(|error| BuildError::Context(format!("the context {url}: {error}")))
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
    // Another process may have come to his number, or he may have closed it.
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

/// Unpacks an archive that comes from elsewhere.
pub(in crate::build) async fn unpack(
    store: &Arc<Inner>,
    reader: impl AsyncRead + Unpin + Send,
) -> io::Result<Opened> {
    receive(store, reader, extract).await
}

/// Has a thread take what comes from elsewhere, which ends when nobody waits for it any more.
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

/// Unpacks an archive, compressed or not. Nothing of it lies outside of its folder.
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

/// The same for a plain one, into a folder that is there, over what is in it.
pub(in crate::build) fn extract_to(
    store: &Inner,
    plain: impl Read,
    root: &Path,
    stop: &Stop,
) -> io::Result<()> {
    // However short it is, it can hold zeros for hours.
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

/// Makes a folder of the store's a context, which goes with it.
pub(in crate::build) fn staged(staging: Staging, folder: &Path) -> io::Result<Opened> {
    Ok(Opened::of(Folder::at(folder)?, Some(Arc::new(staging))))
}
