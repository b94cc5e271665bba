//! Build contexts and Dockerfiles. The agent reads a context in place, receives it as an upload or
//! fetches it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Chain, Cursor, ErrorKind, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, anyhow, bail};
use rustix::fs::ResolveFlags;
use shoal_files::{Folder, split};
use shoal_proto::v1::build_context::Source as Wire;
use shoal_proto::v1::{BuildContext, HeldFile};

use crate::host::untrusted_path::{Foreign, leads_out, read_all};

/// Default Dockerfile names, in lookup order.
const USUAL: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];
/// Maximum Dockerfile size in bytes.
const MOST: u64 = 4 << 20;
/// Number of bytes needed to detect an archive (tar(5), "Header").
const HEAD: usize = 512;

/// A build's contexts by name. The main context has an empty name.
pub(in crate::command) type Contexts = BTreeMap<String, Source>;

/// The source of a build context.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Folder(Arc<Held>),
    Archive(Archive),
    /// URL of a Git repository or archive.
    Address(String),
    Image(String),
}

/// An archive stream that can be read only once.
#[derive(Clone)]
pub(crate) struct Archive(Arc<Mutex<Option<Box<dyn Read + Send>>>>);

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Archive")
    }
}

impl Archive {
    pub(super) fn new(archive: impl Read + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(archive)))))
    }

    /// Takes the stream, or returns `None` if it was already taken.
    pub(super) fn take(&self) -> Option<Box<dyn Read + Send>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// An open context directory. Renaming or replacing its path does not affect the build.
#[derive(Debug)]
pub(crate) struct Held {
    pub(super) folder: Folder,
    pub(super) path: PathBuf,
    /// Ignore rules that override the directory's `.dockerignore`.
    pub(super) ignore: Option<String>,
    /// Untrusted directories, from [`Foreign::named`].
    pub(super) written: Vec<PathBuf>,
}

impl Held {
    pub(in crate::command) fn open(path: &Path, foreign: &Foreign) -> anyhow::Result<Self> {
        let folder = foreign.folder(path).map_err(|error| match error.kind() {
            ErrorKind::NotADirectory => {
                anyhow!("{} is not a directory; use -f to specify a Dockerfile", path.display())
            }
            _ => anyhow!("cannot read directory {}: {error}", path.display()),
        })?;
        Ok(Self { folder, path: path.to_owned(), ignore: None, written: foreign.named() })
    }

    /// Converts the directory to a context source that uses the Dockerfile's ignore rules.
    pub(in crate::command) fn source(self, script: &Script) -> Source {
        Source::Folder(Arc::new(Self { ignore: script.ignore.clone(), ..self }))
    }

    /// Returns the effective ignore rules in `.dockerignore` syntax.
    pub(super) fn rules(&self) -> anyhow::Result<String> {
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let own = || match self.folder.regular_of_host(".dockerignore".as_ref(), how) {
            Ok(file) => limited(file.ok_or_else(|| io::Error::other("not a regular file"))?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error),
        };
        let text = self.ignore.clone().map_or_else(own, Ok);
        text.with_context(|| format!("cannot read {}/.dockerignore", self.path.display()))
    }

    /// Returns the `HOSTNAME:PATH` key under which a remote agent caches this context.
    fn name(&self) -> String {
        let path = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), path.display())
    }

    fn wire(&self) -> anyhow::Result<HeldFile> {
        let found = self.folder.stat()?;
        Ok(HeldFile {
            descriptor: u32::try_from(self.folder.as_fd().as_raw_fd())?,
            device: found.st_dev,
            inode: found.st_ino,
            path: self.path.display().to_string(),
        })
    }
}

impl shoal_deploy::build::BuildContext for Source {
    fn image(reference: String) -> Self {
        Self::Image(reference)
    }
}

impl Source {
    /// Parses a value of `--build-context` or of `additional_contexts` in a compose file.
    pub(in crate::command) fn parse(text: &str, foreign: &Foreign) -> anyhow::Result<Self> {
        if let Some(image) = text.strip_prefix("docker-image://") {
            return Ok(Self::Image(image.to_owned()));
        }
        if text.starts_with("oci-layout://") {
            bail!(
                "{text}: OCI layouts are not supported as contexts; import it with ctl load, \
                 then use docker-image://NAME"
            );
        }
        match is_address(text) {
            true => Ok(Self::Address(text.to_owned())),
            false => Ok(Self::Folder(Arc::new(Held::open(Path::new(text), foreign)?))),
        }
    }

    /// Converts the source to its protobuf form. `sent` selects uploading over reading directories
    /// in place.
    pub(super) fn wire(&self, sent: bool) -> anyhow::Result<BuildContext> {
        let source = match self {
            Self::Folder(held) if !sent => Wire::Folder(held.wire()?),
            Self::Folder(held) => Wire::Listed(held.name()),
            Self::Archive(_) => Wire::Sent(true),
            Self::Address(address) => Wire::Url(address.clone()),
            Self::Image(image) => Wire::Image(image.clone()),
        };
        let written = match self {
            Self::Folder(held) if !sent => held.written.as_slice(),
            _ => &[],
        };
        let written = written.iter().map(|path| path.as_os_str().as_encoded_bytes().to_vec());
        Ok(BuildContext { source: Some(source), written: written.collect() })
    }
}

/// Returns whether Docker treats `text` as a remote context (moby,
/// `builder/remotecontext/urlutil`).
pub(in crate::command) fn is_address(text: &str) -> bool {
    const BEGINNINGS: [&str; 6] =
        ["http://", "https://", "git://", "ssh://", "git@", "github.com/"];
    BEGINNINGS.iter().any(|beginning| text.starts_with(beginning))
}

/// The Dockerfile of a build.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::command) struct Script {
    /// Name shown in messages. If `text` is `None`, also the Dockerfile's path within the context.
    pub(in crate::command) name: String,
    pub(in crate::command) text: Option<String>,
    /// Contents of the adjacent `NAME.dockerignore`, which overrides the context's `.dockerignore`.
    pub(in crate::command) ignore: Option<String>,
}

impl Script {
    /// Reads a context's Dockerfile. `file` is relative to the context; if it is `None`, the
    /// default names are tried.
    ///
    /// The user may name a file outside the context, but symlinks may not escape it: the context
    /// may be untrusted, and error messages reveal lines of the file.
    pub(in crate::command) fn of(
        folder: &Path,
        file: Option<&Path>,
        foreign: &Foreign,
    ) -> anyhow::Result<Self> {
        let is_named = file.is_some();
        let file = match file {
            Some(file) => file,
            None => {
                let found = USUAL.into_iter().find(|name| folder.join(name).exists());
                found.map(Path::new).ok_or_else(|| {
                    anyhow!("there is no Dockerfile in {}; specify one with -f", folder.display())
                })?
            }
        };
        let path = folder.join(file);
        let name = path.strip_prefix(folder).unwrap_or(&path).display().to_string();
        Self::at(folder, &path, name, foreign, is_named)
    }

    /// Reads the Dockerfile at `path`, which is relative to the working directory and may be inside
    /// the context. Messages refer to it as `name`.
    pub(in crate::command) fn named(
        folder: &Path,
        path: &Path,
        name: String,
        foreign: &Foreign,
    ) -> anyhow::Result<Self> {
        Self::at(folder, path, name, foreign, true)
    }

    fn at(
        folder: &Path,
        path: &Path,
        name: String,
        foreign: &Foreign,
        is_named: bool,
    ) -> anyhow::Result<Self> {
        let context = foreign.and([folder]);
        // The user did not name the adjacent files, so treat the Dockerfile's directory as
        // untrusted.
        let beside = context.and([Path::new(".").join(split(path).0)]);
        Self::open(path, name, |wanted| {
            let opened = if is_named && wanted == path {
                context.file(wanted)
            } else {
                beside.unnamed_file(wanted)
            };
            opened.map_err(|error| match leads_out(&error) {
                true => io::Error::other("a symlink points outside the build context; specify its target directly"),
                false => error,
            })
        })
    }

    fn open(
        path: &Path,
        name: String,
        open: impl Fn(&Path) -> io::Result<fs::File>,
    ) -> anyhow::Result<Self> {
        let text = |path: &Path| text(open(path)?);
        let own = text(path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut ignore = path.as_os_str().to_owned();
        ignore.push(".dockerignore");
        let ignore = PathBuf::from(ignore);
        let ignore = match text(&ignore) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", ignore.display()));
            }
        };
        Ok(Self { name, text: Some(own), ignore })
    }
}

fn text(file: fs::File) -> io::Result<String> {
    // Avoid showing a raw OS error number for a directory.
    match file.metadata()?.is_dir() {
        true => Err(ErrorKind::IsADirectory.into()),
        false => limited(file),
    }
}

/// Reads text with a size limit, since the input may be an endless pipe or device.
pub(super) fn limited(file: impl Read) -> io::Result<String> {
    let too_large = || io::Error::other(format!("the file is larger than {} MiB", MOST >> 20));
    let bytes = read_all(file, MOST)?.ok_or_else(too_large)?;
    // Tolerate legacy encodings in comments, such as an author's name.
    let is_read =
        |line: &[u8]| line.trim_ascii_start().starts_with(b"#") || str::from_utf8(line).is_ok();
    match bytes.split(|byte| *byte == b'\n').position(|line| !is_read(line)) {
        Some(line) => Err(io::Error::other(format!("line {} is not valid UTF-8", line + 1))),
        None => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

/// The standard input of `ctl build -`.
pub(super) enum Piped<R> {
    Dockerfile(String),
    Archive(Chain<Cursor<Vec<u8>>, R>),
}

/// Detects from the first bytes whether `input` is an archive or a Dockerfile, as Docker does.
///
/// # Errors
///
/// Returns an error if the input cannot be read or is neither.
pub(super) fn piped<R: Read>(mut input: R) -> io::Result<Piped<R>> {
    let mut head = Vec::with_capacity(HEAD);
    input.by_ref().take(HEAD as u64).read_to_end(&mut head)?;
    let is_archive = is_archive(&head);
    let all = Cursor::new(head).chain(input);
    match is_archive {
        true => Ok(Piped::Archive(all)),
        false => limited(all).map(Piped::Dockerfile),
    }
}

/// Returns whether `head` starts a tar archive or a gzip, bzip2, xz or zstd stream.
fn is_archive(head: &[u8]) -> bool {
    const MAGIC: [&[u8]; 4] = [b"\x1f\x8b\x08", b"BZh", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd"];
    let is_tar = || {
        let header = tar::Header::from_byte_slice(head);
        let sum = header.as_bytes().iter().enumerate().map(|(index, byte)| {
            // The checksum field itself is summed as spaces.
            u32::from(if (148..156).contains(&index) { b' ' } else { *byte })
        });
        header.cksum().is_ok_and(|told| told == sum.sum::<u32>())
    };
    MAGIC.iter().any(|magic| head.starts_with(magic)) || (head.len() == HEAD && is_tar())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_dockerfile_from_archive() {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(1);
        archive.append_data(&mut header, "a", &b"b"[..]).unwrap();
        let archive = archive.into_inner().unwrap();
        let Piped::Archive(mut whole) = piped(&archive[..]).unwrap() else { panic!("expected an archive") };
        let mut read = Vec::new();
        whole.read_to_end(&mut read).unwrap();
        assert_eq!(read, archive);
        assert!(matches!(piped(&b"\x1f\x8b\x08\0"[..]), Ok(Piped::Archive(_))));
        for text in ["", "FROM scratch\n", &"# long\n".repeat(200)] {
            assert!(matches!(piped(text.as_bytes()), Ok(Piped::Dockerfile(own)) if own == text));
        }
        assert!(piped(&b"\xff\xfe"[..]).is_err() && piped(&b"# M\xfcller\n"[..]).is_ok());
    }

    #[test]
    fn finds_default_dockerfile_and_its_dockerignore() {
        let folder = tempfile::tempdir().unwrap();
        let of = |file: Option<&str>| {
            Script::of(folder.path(), file.map(Path::new), &Foreign::default())
        };
        let write = |name: &str| fs::write(folder.path().join(name), name).unwrap();
        assert!(of(None).unwrap_err().to_string().contains("there is no Dockerfile in"));
        for name in ["Containerfile", "Dockerfile", "Dockerfile.dockerignore", "other"] {
            write(name);
        }
        let usual = of(None).unwrap();
        assert_eq!(usual.text.as_deref(), Some("Dockerfile"));
        assert_eq!(usual.ignore.as_deref(), Some("Dockerfile.dockerignore"));
        let other = of(Some("other")).unwrap();
        let expected = Script { name: "other".into(), text: Some("other".into()), ignore: None };
        assert_eq!(other, expected);
        assert!(format!("{:#}", of(Some("none")).unwrap_err()).contains("/none: "));
        fs::create_dir(folder.path().join("folder")).unwrap();
        let refused = format!("{:#}", of(Some("folder")).unwrap_err());
        assert!(refused.ends_with("is a directory"), "{refused}");
    }

    #[test]
    fn context_symlinks_cannot_expose_host_files() {
        let (folder, host) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let secret = host.path().join("secret");
        fs::write(&secret, "secret").unwrap();
        let link = |target: &Path, name: &str| {
            std::os::unix::fs::symlink(target, folder.path().join(name)).unwrap();
        };
        let of = |file: Option<&str>| {
            Script::of(folder.path(), file.map(Path::new), &Foreign::default())
        };
        link(&secret, "Dockerfile");
        let refused = format!("{:#}", of(None).unwrap_err());
        assert!(refused.contains("a symlink points outside the build context"), "{refused}");
        let named = Script::named(
            folder.path(),
            &folder.path().join("Dockerfile"),
            String::new(),
            &Foreign::default(),
        );
        assert!(named.is_err(), "an explicit path must not follow the symlink either");
        // Symlinked parent directories and ignore files are rejected too.
        link(host.path(), "out");
        fs::write(folder.path().join("own"), "own").unwrap();
        assert!(of(Some("out/secret")).is_err() && of(Some("own")).is_ok());
        link(&secret, "own.dockerignore");
        assert!(of(Some("own")).is_err());
        // Symlinks within the context and explicit paths outside it are allowed.
        link(Path::new("own"), "other");
        assert_eq!(of(Some("other")).unwrap().text.as_deref(), Some("own"));
        fs::create_dir(folder.path().join("sub")).unwrap();
        for (context, file) in [("sub/..", "other"), ("sub", "../other")] {
            Script::of(&folder.path().join(context), Some(Path::new(file)), &Foreign::default())
                .unwrap();
        }
        assert_eq!(of(secret.to_str()).unwrap().text.as_deref(), Some("secret"));
    }

    #[test]
    fn detects_remote_context_by_prefix() {
        for address in ["https://a/b.git#c:d", "git@a:b.git", "github.com/a/b"] {
            assert!(is_address(address), "{address}");
        }
        for path in [".", "github.com", "/srv/http:"] {
            assert!(!is_address(path), "{path}");
        }
    }
}
