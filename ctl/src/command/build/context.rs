//! Build contexts and Dockerfiles. The agent reads a context in place, receives it as an upload or
//! fetches it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Chain, Cursor, ErrorKind, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
pub(in crate::command) use shoal_deploy::build::is_url;
use shoal_deploy::default_files::DOCKERFILES;
use shoal_files::platform::file_id;
use shoal_files::{SafeDir, split};
use shoal_lock::Mutex;
use shoal_proto::v1::build_context::Source as Wire;
use shoal_proto::v1::{BuildContext, ClientFile};

use crate::host::untrusted_path::{UntrustedDirs, is_symlink_escape, read_all};

/// Maximum Dockerfile size in bytes.
const MAX_DOCKERFILE_BYTES: u64 = 4 << 20;
/// Number of bytes needed to detect an archive (tar(5), "Header").
const TAR_HEADER_LEN: usize = 512;

/// A build's contexts by name. The main context has an empty name.
pub(in crate::command) type Contexts = BTreeMap<String, Source>;

/// The source of a build context.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Dir(Arc<ContextDir>),
    Archive(Archive),
    /// URL of a Git repository or archive.
    Url(String),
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
        self.0.lock().take()
    }
}

/// An open context directory. Renaming or replacing its path does not affect the build.
#[derive(Debug)]
pub(crate) struct ContextDir {
    pub(super) dir: SafeDir,
    pub(super) path: PathBuf,
    /// Ignore rules that override the directory's `.dockerignore`.
    pub(super) ignore: Option<String>,
}

impl ContextDir {
    pub(in crate::command) fn open(path: &Path, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        let dir = untrusted.open_dir(path).map_err(|error| match error.kind() {
            ErrorKind::NotADirectory => {
                anyhow!("{} is not a directory; use -f to specify a Dockerfile", path.display())
            }
            _ => anyhow!("cannot read directory {}: {error}", path.display()),
        })?;
        Ok(Self { dir, path: path.to_owned(), ignore: None })
    }

    /// Converts the directory to a context source that uses the Dockerfile's ignore rules.
    pub(in crate::command) fn source(self, dockerfile: &Dockerfile) -> Source {
        Source::Dir(Arc::new(Self { ignore: dockerfile.ignore.clone(), ..self }))
    }

    /// Returns the effective ignore rules in `.dockerignore` syntax.
    pub(super) fn ignore_rules(&self) -> anyhow::Result<String> {
        let read_dockerignore = || match self.dir.open_file_beneath(".dockerignore".as_ref()) {
            Ok(file) => read_limited(file.ok_or_else(|| io::Error::other("not a regular file"))?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error),
        };
        let text = self.ignore.clone().map_or_else(read_dockerignore, Ok);
        text.with_context(|| format!("cannot read {}/.dockerignore", self.path.display()))
    }

    /// Returns the `HOSTNAME:PATH` key under which a remote agent caches this context.
    fn cache_key(&self) -> String {
        let path = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), path.display())
    }

    fn to_proto(&self) -> anyhow::Result<ClientFile> {
        let (device, inode) = file_id(&self.dir.stat()?);
        Ok(ClientFile {
            descriptor: u32::try_from(self.dir.as_fd().as_raw_fd())?,
            device,
            inode,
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
    pub(in crate::command) fn parse(text: &str, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        if let Some(image) = text.strip_prefix("docker-image://") {
            return Ok(Self::Image(image.to_owned()));
        }
        if text.starts_with("oci-layout://") {
            bail!(
                "{text}: OCI layouts are not supported as contexts; import it with ctl load, \
                 then use docker-image://NAME"
            );
        }
        match is_url(text) {
            true => Ok(Self::Url(text.to_owned())),
            false => Ok(Self::Dir(Arc::new(ContextDir::open(Path::new(text), untrusted)?))),
        }
    }

    /// Converts the source to its protobuf form. `upload` selects uploading over reading
    /// directories in place.
    pub(super) fn to_proto(&self, upload: bool) -> anyhow::Result<BuildContext> {
        let source = match self {
            Self::Dir(context_dir) if !upload => Wire::Directory(context_dir.to_proto()?),
            Self::Dir(context_dir) => Wire::Listed(context_dir.cache_key()),
            Self::Archive(_) => Wire::Sent(true),
            Self::Url(address) => Wire::Url(address.clone()),
            Self::Image(image) => Wire::Image(image.clone()),
        };
        Ok(BuildContext { source: Some(source) })
    }
}

/// The Dockerfile of a build.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::command) struct Dockerfile {
    /// Name shown in messages. If `text` is `None`, also the Dockerfile's path within the context.
    pub(in crate::command) name: String,
    pub(in crate::command) text: Option<String>,
    /// Contents of the adjacent `NAME.dockerignore`, which overrides the context's `.dockerignore`.
    pub(in crate::command) ignore: Option<String>,
}

impl Dockerfile {
    /// Reads a context's Dockerfile. `file` is relative to the context; if it is `None`, the
    /// default names are tried.
    ///
    /// The user may name a file outside the context, but symlinks may not escape it: the context
    /// may be untrusted, and error messages reveal lines of the file.
    pub(in crate::command) fn from_context(
        dir: &Path,
        file: Option<&Path>,
        untrusted: &UntrustedDirs,
    ) -> anyhow::Result<Self> {
        let is_named = file.is_some();
        let file = match file {
            Some(file) => file,
            None => {
                let found = DOCKERFILES.into_iter().find(|name| dir.join(name).exists());
                found.map(Path::new).ok_or_else(|| {
                    anyhow!("there is no Dockerfile in {}; specify one with -f", dir.display())
                })?
            }
        };
        let path = dir.join(file);
        let name = path.strip_prefix(dir).unwrap_or(&path).display().to_string();
        Self::load(dir, &path, name, untrusted, is_named)
    }

    /// Reads the Dockerfile at `path`, which is relative to the working directory and may be inside
    /// the context. Messages refer to it as `name`.
    pub(in crate::command) fn from_path(
        dir: &Path,
        path: &Path,
        name: String,
        untrusted: &UntrustedDirs,
    ) -> anyhow::Result<Self> {
        Self::load(dir, path, name, untrusted, true)
    }

    /// Reads the Dockerfile at `path` without following symlinks out of the context `dir`.
    /// `is_named` is whether the user chose the file, which may then belong to another user.
    fn load(
        dir: &Path,
        path: &Path,
        name: String,
        untrusted: &UntrustedDirs,
        is_named: bool,
    ) -> anyhow::Result<Self> {
        let context = untrusted.with([dir]);
        // The user did not name the adjacent files, so treat the Dockerfile's directory as
        // untrusted.
        let siblings = context.with([Path::new(".").join(split(path).0)]);
        Self::open(path, name, |wanted| {
            let opened = if is_named && wanted == path {
                context.open_file(wanted)
            } else {
                siblings.open_implicit_file(wanted)
            };
            opened.map_err(|error| match is_symlink_escape(&error) {
                true => io::Error::other(
                    "a symlink points outside the build context; specify its target directly",
                ),
                false => error,
            })
        })
    }

    /// Reads the Dockerfile and its optional `NAME.dockerignore`, opening both with `open`.
    fn open(
        path: &Path,
        name: String,
        open: impl Fn(&Path) -> io::Result<fs::File>,
    ) -> anyhow::Result<Self> {
        let read = |path: &Path| read_text_file(open(path)?);
        let dockerfile = read(path).with_context(|| format!("cannot read {}", path.display()))?;

        let mut ignore_path = path.as_os_str().to_owned();
        ignore_path.push(".dockerignore");
        let ignore_path = PathBuf::from(ignore_path);
        let ignore = match read(&ignore_path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                return Err(error)
                    .with_context(|| format!("cannot read {}", ignore_path.display()));
            }
        };
        Ok(Self { name, text: Some(dockerfile), ignore })
    }
}

fn read_text_file(file: fs::File) -> io::Result<String> {
    // Avoid showing a raw OS error number for a directory.
    match file.metadata()?.is_dir() {
        true => Err(ErrorKind::IsADirectory.into()),
        false => read_limited(file),
    }
}

/// Reads text with a size limit, since the input may be an endless pipe or device.
pub(super) fn read_limited(file: impl Read) -> io::Result<String> {
    let too_large =
        || io::Error::other(format!("the file is larger than {} MiB", MAX_DOCKERFILE_BYTES >> 20));
    let bytes = read_all(file, MAX_DOCKERFILE_BYTES)?.ok_or_else(too_large)?;
    shoal_dockerfile::decode(&bytes)
}

/// The standard input of `ctl build -`.
pub(super) enum StdinInput<R> {
    Dockerfile(String),
    Archive(Chain<Cursor<Vec<u8>>, R>),
}

/// Detects from the first bytes whether `input` is an archive or a Dockerfile, as Docker does.
///
/// # Errors
///
/// Returns an error if the input cannot be read or is neither.
pub(super) fn detect_input<R: Read>(mut input: R) -> io::Result<StdinInput<R>> {
    let mut head = Vec::with_capacity(TAR_HEADER_LEN);
    input.by_ref().take(TAR_HEADER_LEN as u64).read_to_end(&mut head)?;
    let is_archive = is_archive(&head);
    let all = Cursor::new(head).chain(input);
    match is_archive {
        true => Ok(StdinInput::Archive(all)),
        false => read_limited(all).map(StdinInput::Dockerfile),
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
        header.cksum().is_ok_and(|checksum| checksum == sum.sum::<u32>())
    };
    MAGIC.iter().any(|magic| head.starts_with(magic)) || (head.len() == TAR_HEADER_LEN && is_tar())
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
        let StdinInput::Archive(mut whole) = detect_input(&archive[..]).unwrap() else {
            panic!("expected an archive")
        };
        let mut read = Vec::new();
        whole.read_to_end(&mut read).unwrap();
        assert_eq!(read, archive);
        assert!(matches!(detect_input(&b"\x1f\x8b\x08\0"[..]), Ok(StdinInput::Archive(_))));
        for text in ["", "FROM scratch\n", &"# long\n".repeat(200)] {
            assert!(
                matches!(detect_input(text.as_bytes()), Ok(StdinInput::Dockerfile(own)) if own == text)
            );
        }
        assert!(
            detect_input(&b"\xff\xfe"[..]).is_err() && detect_input(&b"# M\xfcller\n"[..]).is_ok()
        );
    }

    #[test]
    fn finds_default_dockerfile_and_its_dockerignore() {
        let dir = tempfile::tempdir().unwrap();
        let of = |file: Option<&str>| {
            Dockerfile::from_context(dir.path(), file.map(Path::new), &UntrustedDirs::default())
        };
        let write = |name: &str| fs::write(dir.path().join(name), name).unwrap();
        assert!(of(None).unwrap_err().to_string().contains("there is no Dockerfile in"));
        for name in ["Containerfile", "Dockerfile", "Dockerfile.dockerignore", "other"] {
            write(name);
        }
        let usual = of(None).unwrap();
        assert_eq!(usual.text.as_deref(), Some("Dockerfile"));
        assert_eq!(usual.ignore.as_deref(), Some("Dockerfile.dockerignore"));
        let other = of(Some("other")).unwrap();
        let expected =
            Dockerfile { name: "other".into(), text: Some("other".into()), ignore: None };
        assert_eq!(other, expected);
        assert!(format!("{:#}", of(Some("none")).unwrap_err()).contains("/none: "));
        fs::create_dir(dir.path().join("directory")).unwrap();
        let refused = format!("{:#}", of(Some("directory")).unwrap_err());
        assert!(refused.ends_with("is a directory"), "{refused}");
    }

    #[test]
    fn context_symlinks_cannot_expose_host_files() {
        let (dir, host) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let secret = host.path().join("secret");
        fs::write(&secret, "secret").unwrap();
        let link = |target: &Path, name: &str| {
            std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
        };
        let of = |file: Option<&str>| {
            Dockerfile::from_context(dir.path(), file.map(Path::new), &UntrustedDirs::default())
        };
        link(&secret, "Dockerfile");
        let refused = format!("{:#}", of(None).unwrap_err());
        assert!(refused.contains("a symlink points outside the build context"), "{refused}");
        let named = Dockerfile::from_path(
            dir.path(),
            &dir.path().join("Dockerfile"),
            String::new(),
            &UntrustedDirs::default(),
        );
        assert!(named.is_err(), "an explicit path must not follow the symlink either");
        // Symlinked parent directories and ignore files are rejected too.
        link(host.path(), "out");
        fs::write(dir.path().join("own"), "own").unwrap();
        assert!(of(Some("out/secret")).is_err() && of(Some("own")).is_ok());
        link(&secret, "own.dockerignore");
        assert!(of(Some("own")).is_err());
        // Symlinks within the context and explicit paths outside it are allowed.
        link(Path::new("own"), "other");
        assert_eq!(of(Some("other")).unwrap().text.as_deref(), Some("own"));
        fs::create_dir(dir.path().join("sub")).unwrap();
        for (context, file) in [("sub/..", "other"), ("sub", "../other")] {
            Dockerfile::from_context(
                &dir.path().join(context),
                Some(Path::new(file)),
                &UntrustedDirs::default(),
            )
            .unwrap();
        }
        assert_eq!(of(secret.to_str()).unwrap().text.as_deref(), Some("secret"));
    }

    #[test]
    fn detects_remote_context_by_prefix() {
        for address in ["https://a/b.git#c:d", "git@a:b.git", "github.com/a/b"] {
            assert!(is_url(address), "{address}");
        }
        for path in [".", "github.com", "/srv/http:"] {
            assert!(!is_url(path), "{path}");
        }
    }
}
