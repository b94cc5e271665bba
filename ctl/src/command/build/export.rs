//! Build outputs: `-o`, `--load` and `--push`.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::{Context, bail};
use shoal_proto::v1::build_output::Kind;
use tokio::task::JoinHandle;

use crate::cli::bool_flag::parse_bool;
use crate::command::container::copy::ChunkReader;
use crate::command::container::copy::unpack::Extractor;
use crate::command::container::mount::fields;
use crate::host::atomic_file::AtomicFile;
use crate::host::untrusted_path::{ResolveMode, UntrustedDirs};

/// Number of archive chunks buffered for the extractor.
const CHANNEL_CAPACITY: usize = 8;

/// A parsed `-o` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::command) struct Export {
    pub(super) kind: Kind,
    /// Destination of the exported archive.
    pub(super) target: Target,
    /// Additional image names.
    pub(super) names: Vec<String>,
    /// Whether to also push the image to its registry.
    pub(super) push: bool,
    /// Whether the push leaves the tags in the registry unchanged.
    pub(super) by_digest: bool,
    /// The fields that request a format which Shoal does not write.
    ignored: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    /// No archive is produced.
    Discard,
    Stdout,
    File(PathBuf),
    /// The archive is extracted into this directory.
    Dir(PathBuf),
}

impl Export {
    /// Returns the default output, the node's image store.
    pub(in crate::command) fn image() -> Self {
        Self {
            kind: Kind::Image,
            target: Target::Discard,
            names: Vec::new(),
            push: false,
            by_digest: false,
            ignored: Vec::new(),
        }
    }

    /// Returns a warning that lists the fields without effect, if there are any.
    pub(super) fn warning(&self) -> Option<String> {
        (!self.ignored.is_empty()).then(|| {
            format!(
                "warning: --output {} has no effect: images use OCI media types, and a push \
                 compresses new layers with gzip",
                self.ignored.join(",")
            )
        })
    }

    /// Parses an output: fields such as `type=local,dest=DIR`, a bare directory, or `-` for a tar
    /// archive on stdout.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut export = Self::image();
        if !text.contains('=') {
            export.kind = Kind::Files;
            export.target = match text {
                "-" => Target::Stdout,
                dir => Target::Dir(dir.into()),
            };
            return Ok(export);
        }

        let mut kind = String::new();
        let mut dest = None;
        let mut unpacked = None;
        for field in fields(text) {
            let (key, value) = field.split_once('=').unwrap_or((&field, ""));
            let flag = || match value {
                "" => Ok(true),
                _ => parse_bool(value).map_err(|error| format!("invalid {key}={value}: {error}")),
            };
            match key {
                "type" => kind = value.to_owned(),
                "dest" | "destination" => dest = Some(value.to_owned()),
                "tar" => unpacked = Some(!flag()?),
                "name" => export.names.extend(value.split(',').map(str::to_owned)),
                "push" => export.push = flag()?,
                "push-by-digest" => export.by_digest = flag()?,
                // A pushed image is always also known by its digest.
                "name-canonical" => {}
                // These two values request what Shoal does anyway.
                "oci-mediatypes" if flag()? => {}
                "force-compression" if !flag()? => {}
                "oci-mediatypes" | "compression" | "compression-level" | "force-compression" => {
                    export.ignored.push(field.clone());
                }
                // SOURCE_DATE_EPOCH always applies to file timestamps too.
                "rewrite-timestamp" if flag()? => {}
                _ => {
                    return Err(format!(
                        "unknown key {key:?}; valid keys: type, dest, tar, name, push and \
                         push-by-digest"
                    ));
                }
            }
        }

        export.kind = Self::parse_kind(&kind, dest.is_some())?;
        export.push |= kind == "registry";

        let is_unpacked = unpacked.unwrap_or(kind == "local");
        export.target = match (export.kind, dest.as_deref()) {
            (Kind::Image | Kind::None, _) => Target::Discard,
            (_, None | Some("" | "-")) if is_unpacked => {
                return Err(format!("type={kind} requires a directory: dest=DIR"));
            }
            (_, None | Some("" | "-")) => Target::Stdout,
            (_, Some(dir)) if is_unpacked => Target::Dir(dir.into()),
            (_, Some(file)) => Target::File(file.into()),
        };
        Ok(export)
    }

    /// Parses the value of `type=`.
    fn parse_kind(kind: &str, has_dest: bool) -> Result<Kind, String> {
        match kind {
            "local" | "tar" => Ok(Kind::Files),
            "oci" => Ok(Kind::Oci),
            "docker" if has_dest => Ok(Kind::Docker),
            "docker" | "image" | "registry" => Ok(Kind::Image),
            "cacheonly" => Ok(Kind::None),
            _ => {
                let known = "local, tar, oci, docker, image, registry and cacheonly";
                Err(format!("unknown type={kind}; valid values: {known}"))
            }
        }
    }
}

/// Adds an output file's directory to the untrusted set, because an earlier build may have been
/// extracted there.
pub(super) fn with_output_dir(file: &Path, untrusted: &UntrustedDirs) -> UntrustedDirs {
    untrusted.with([Path::new(".").join(shoal_files::split(file).0)])
}

/// A destination that receives an exported archive in chunks.
pub(super) enum Sink {
    Discard,
    Stdout,
    File(Box<AtomicFile>),
    Dir { chunks: SyncSender<Vec<u8>>, unpacking: JoinHandle<anyhow::Result<()>> },
}

impl Sink {
    /// Opens the destination, so that errors surface before the build starts.
    pub(super) fn open(target: &Target, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        Ok(match target {
            Target::Discard => Self::Discard,
            Target::Stdout if io::stdout().is_terminal() => {
                bail!(
                    "refusing to write an archive to a terminal; set dest=FILE or redirect the \
                     output"
                )
            }
            Target::Stdout => Self::Stdout,
            Target::File(path) => Self::File(
                AtomicFile::private_if_new(path, &with_output_dir(path, untrusted))?.into(),
            ),
            Target::Dir(dir) => Self::dir(dir, untrusted)?,
        })
    }

    fn dir(dir: &Path, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        untrusted
            .resolve(dir, ResolveMode::CreateDirs)
            .with_context(|| format!("cannot create {}", dir.display()))?;
        let (is_dir, keep_all) = (true, false);
        let extractor = Extractor::new("/.", dir, is_dir, keep_all, untrusted)?;
        let (chunks, received) = sync_channel(CHANNEL_CAPACITY);
        // If interrupted, the blocking task removes partial files before the process exits.
        let unpack = move || extractor.run(ChunkReader::new(received), "");
        let unpacking = tokio::task::spawn_blocking(unpack);
        Ok(Self::Dir { chunks, unpacking })
    }

    pub(super) fn write(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        match self {
            Self::Discard => Ok(()),
            Self::Stdout => Ok(io::stdout().write_all(chunk)?),
            Self::File(file) => file.write(chunk),
            Self::Dir { chunks, .. } => {
                // Blocks while the extractor is behind. If it has failed, `finish` returns the
                // error.
                let _ = tokio::task::block_in_place(|| chunks.send(chunk.to_vec()));
                Ok(())
            }
        }
    }

    /// Waits until the output is completely written.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        match self {
            Self::Discard => Ok(()),
            Self::Stdout => Ok(io::stdout().flush()?),
            Self::File(file) => file.finish(),
            Self::Dir { chunks, unpacking } => {
                drop(chunks);
                unpacking.await?
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_docker_output_syntax() {
        let of = |text: &str| Export::parse(text).unwrap();
        for (text, kind, target) in [
            ("out", Kind::Files, Target::Dir("out".into())),
            ("-", Kind::Files, Target::Stdout),
            ("type=local,dest=out", Kind::Files, Target::Dir("out".into())),
            ("type=tar,dest=a.tar", Kind::Files, Target::File("a.tar".into())),
            ("type=tar", Kind::Files, Target::Stdout),
            ("type=oci,\"dest=a,b.tar\"", Kind::Oci, Target::File("a,b.tar".into())),
            ("type=oci,dest=out,tar=false", Kind::Oci, Target::Dir("out".into())),
            ("type=docker,dest=-", Kind::Docker, Target::Stdout),
            ("type=docker", Kind::Image, Target::Discard),
            ("type=cacheonly", Kind::None, Target::Discard),
        ] {
            assert_eq!((of(text).kind, of(text).target), (kind, target), "{text}");
        }
        let pushed = of("type=image,name=a:1,push=true");
        assert_eq!((pushed.push, pushed.names), (true, vec!["a:1".to_owned()]));
        assert!(of("type=registry").push);
        assert!(of("type=image,push=1").push);
        assert!(Export::parse("type=image,push=yes").is_err());
        assert!(of("type=registry,push-by-digest=true,name-canonical=true").by_digest);
        assert_eq!(of("type=image,oci-mediatypes=true").warning(), None);
        let ignored = "compression=zstd,force-compression=true,oci-mediatypes=false";
        assert!(of(&format!("type=image,{ignored}")).warning().unwrap().contains(ignored));
        for wrong in ["type=local", "type=oci,tar=false", "type=zip,dest=x", "kind=oci"] {
            assert!(Export::parse(wrong).is_err(), "{wrong}");
        }
    }
}
