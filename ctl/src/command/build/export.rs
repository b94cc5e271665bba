//! Where what is built goes: `-o`, `--load` and `--push`.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::{Context, bail};
use shoal_proto::v1::build_output::Kind;
use tokio::task::JoinHandle;

use crate::command::container::copy::Chunks;
use crate::command::container::copy::unpack::Unpack;
use crate::command::container::mount::fields;
use crate::host::atomic_file::Unfinished;
use crate::host::untrusted_path::{Foreign, How};

/// Messages under way to the disk.
const BACKLOG: usize = 8;

/// One `-o`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::command) struct Export {
    pub(super) kind: Kind,
    /// Where the archive goes that comes of it.
    pub(super) target: Target,
    /// Further names of an image.
    pub(super) names: Vec<String>,
    /// It is sent to its registry, too.
    pub(super) push: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    /// There is none.
    Nowhere,
    Stdout,
    File(PathBuf),
    /// It is unpacked.
    Folder(PathBuf),
}

impl Export {
    /// Among the node's images.
    pub(in crate::command) fn image() -> Self {
        Self { kind: Kind::Image, target: Target::Nowhere, names: Vec::new(), push: false }
    }

    /// `type=local,dest=FOLDER` and the like; a folder alone; `-` for an archive of the files.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut export = Self::image();
        if !text.contains('=') {
            export.kind = Kind::Files;
            export.target = match text {
                "-" => Target::Stdout,
                folder => Target::Folder(folder.into()),
            };
            return Ok(export);
        }
        let (mut kind, mut dest, mut unpacked) = (String::new(), None, None);
        for field in fields(text) {
            let (key, value) = field.split_once('=').unwrap_or((&field, ""));
            let flag = || value.is_empty() || value == "true";
            match key {
                "type" => kind = value.to_owned(),
                "dest" | "destination" => dest = Some(value.to_owned()),
                "tar" => unpacked = Some(!flag()),
                "name" => export.names.extend(value.split(',').map(str::to_owned)),
                "push" => export.push = flag(),
                // The format of layers is that of registries, wherever they go.
                "oci-mediatypes" | "compression" | "compression-level" | "force-compression" => {}
                // SOURCE_DATE_EPOCH always holds for the files, too.
                "rewrite-timestamp" if flag() => {}
                _ => {
                    return Err(format!(
                        "{key:?} is unknown; there are type, dest, tar, name and push"
                    ));
                }
            }
        }
        export.kind = match kind.as_str() {
            "local" | "tar" => Kind::Files,
            "oci" => Kind::Oci,
            "docker" if dest.is_some() => Kind::Docker,
            "docker" | "image" => Kind::Image,
            "registry" => {
                export.push = true;
                Kind::Image
            }
            "cacheonly" => Kind::None,
            _ => {
                let known = "local, tar, oci, docker, image, registry and cacheonly";
                return Err(format!("type={kind} is unknown; there are {known}"));
            }
        };
        let is_unpacked = unpacked.unwrap_or(kind == "local");
        export.target = match (export.kind, dest.as_deref()) {
            (Kind::Image | Kind::None, _) => Target::Nowhere,
            (_, None | Some("" | "-")) if is_unpacked => {
                return Err(format!("type={kind} needs a folder: dest=FOLDER"));
            }
            (_, None | Some("" | "-")) => Target::Stdout,
            (_, Some(folder)) if is_unpacked => Target::Folder(folder.into()),
            (_, Some(file)) => Target::File(file.into()),
        };
        Ok(export)
    }
}

/// With the folder of a file that a build writes: an earlier one may have been unpacked there.
pub(super) fn around_result(file: &Path, foreign: &Foreign) -> Foreign {
    foreign.and([Path::new(".").join(shoal_files::split(file).0)])
}

/// Takes an archive in, piece by piece.
pub(super) enum Sink {
    Nowhere,
    Stdout,
    File(Box<Unfinished>),
    Folder { pieces: SyncSender<Vec<u8>>, unpacking: JoinHandle<anyhow::Result<()>> },
}

impl Sink {
    /// Makes sure that there is a place for it, before much work is done.
    pub(super) fn open(target: &Target, foreign: &Foreign) -> anyhow::Result<Self> {
        Ok(match target {
            Target::Nowhere => Self::Nowhere,
            Target::Stdout if io::stdout().is_terminal() => {
                bail!(
                    "an archive is not for a terminal; name a file by dest=, or redirect the output"
                )
            }
            Target::Stdout => Self::Stdout,
            Target::File(path) => {
                Self::File(Unfinished::discreet(path, &around_result(path, foreign))?.into())
            }
            Target::Folder(folder) => Self::folder(folder, foreign)?,
        })
    }

    fn folder(folder: &Path, foreign: &Foreign) -> anyhow::Result<Self> {
        foreign
            .find(folder, How::MakeFolders)
            .with_context(|| format!("can't make {}", folder.display()))?;
        let unpack = Unpack::new("/.", folder, true, false, foreign)?;
        let (pieces, received) = sync_channel(BACKLOG);
        // One that is interrupted takes away what is not whole before this process ends.
        let unpack = move || unpack.run(Chunks::new(received), "");
        let unpacking = tokio::task::spawn_blocking(unpack);
        Ok(Self::Folder { pieces, unpacking })
    }

    pub(super) fn write(&mut self, piece: &[u8]) -> anyhow::Result<()> {
        match self {
            Self::Nowhere => Ok(()),
            Self::Stdout => Ok(io::stdout().write_all(piece)?),
            Self::File(file) => file.write(piece),
            Self::Folder { pieces, .. } => {
                // Blocks while the disk is behind. Gone: the end tells why.
                let _ = tokio::task::block_in_place(|| pieces.send(piece.to_vec()));
                Ok(())
            }
        }
    }

    /// Waits until all of it is where it belongs.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        match self {
            Self::Nowhere => Ok(()),
            Self::Stdout => Ok(io::stdout().flush()?),
            Self::File(file) => file.finish(),
            Self::Folder { pieces, unpacking } => {
                drop(pieces);
                unpacking.await?
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_named_as_docker_names_them() {
        let of = |text: &str| Export::parse(text).unwrap();
        for (text, kind, target) in [
            ("out", Kind::Files, Target::Folder("out".into())),
            ("-", Kind::Files, Target::Stdout),
            ("type=local,dest=out", Kind::Files, Target::Folder("out".into())),
            ("type=tar,dest=a.tar", Kind::Files, Target::File("a.tar".into())),
            ("type=tar", Kind::Files, Target::Stdout),
            ("type=oci,\"dest=a,b.tar\"", Kind::Oci, Target::File("a,b.tar".into())),
            ("type=oci,dest=out,tar=false", Kind::Oci, Target::Folder("out".into())),
            ("type=docker,dest=-", Kind::Docker, Target::Stdout),
            ("type=docker", Kind::Image, Target::Nowhere),
            ("type=cacheonly", Kind::None, Target::Nowhere),
        ] {
            assert_eq!((of(text).kind, of(text).target), (kind, target), "{text}");
        }
        let pushed = of("type=image,name=a:1,push=true");
        assert_eq!((pushed.push, pushed.names), (true, vec!["a:1".to_owned()]));
        assert!(of("type=registry").push);
        for wrong in ["type=local", "type=oci,tar=false", "type=zip,dest=x", "kind=oci"] {
            assert!(Export::parse(wrong).is_err(), "{wrong}");
        }
    }
}
