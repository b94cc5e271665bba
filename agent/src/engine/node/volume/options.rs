//! What a volume's files are: the options that it was made with, in a file beside them, and who may give it others.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shoal_files::MountTable;
use shoal_proto::spec::volume::{self, Kind, Source};
use shoal_proto::v1::{Mount, VolumeOptions};

use super::{FILES, VolumeError, Volumes};

const OPTIONS: &str = "options.json";

/// What a volume was made with; without options it is a folder of the node's own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recorded {
    pub(super) options: BTreeMap<String, String>,
    /// By those who use it, whose newer options take the place of these.
    declared: bool,
}

impl Volumes {
    /// What its files are, and what its options allow.
    ///
    /// # Errors
    /// It can't be read what it was made with.
    pub(crate) fn source(&self, name: &str) -> Result<Source, VolumeError> {
        parse(name, &self.recorded(name)?.options)
    }

    /// Whether its files are the host's too, with the owners that they have there: its folders, or a disk or share that it has
    /// mounted itself. So they are where that can't be told.
    pub(crate) fn is_of_host(&self, name: &str) -> bool {
        let Ok(source) = self.source(name) else { return true };
        if source.is_private() || source.is_of_host() {
            return source.is_of_host();
        }
        let (Ok(host), Ok(all)) = (MountTable::read(), self.dir.canonicalize()) else {
            return true;
        };
        // Another volume of the same disk is not the host's, nor this one where the agent's folder is seen twice.
        let is_volume = |place: &PathBuf| {
            let folder = place.parent().and_then(Path::parent).filter(|_| place.ends_with(FILES));
            folder.is_some_and(|folder| is_same(folder, &all))
        };
        !host.other_places(&all.join(name).join(FILES)).iter().all(is_volume)
    }

    /// Where its files are to be seen on the host.
    pub(crate) fn mountpoint(&self, name: &str) -> PathBuf {
        self.bound(name).unwrap_or_else(|| self.path(name))
    }

    /// The folder of the host's that it is made of; none when it has one of its own.
    pub(crate) fn bound(&self, name: &str) -> Option<PathBuf> {
        match self.source(name) {
            Ok(Source { kind: Kind::Bind, device, .. }) => Some(device.into()),
            _ => None,
        }
    }

    /// Where the host sees the files of one that is not [bound](Self::bound): in its own folder, and in an overlay's upper one.
    pub(crate) fn folders_of(&self, name: &str) -> Vec<PathBuf> {
        let options = self.source(name).map(|source| source.options).unwrap_or_default();
        let upper = options.iter().filter_map(|option| option.strip_prefix("upperdir="));
        upper.map(PathBuf::from).chain([self.path(name)]).collect()
    }

    /// Whether it is made of a folder of the host's, or will be when it is provided for the mount.
    pub(crate) fn is_to_be_bound(&self, name: &str, mount: &Mount) -> bool {
        let recorded = self.recorded(name).unwrap_or_default();
        let options = match asked_options(mount) {
            Some(wanted) if recorded.declared || recorded.options.is_empty() => &wanted.options,
            _ => &recorded.options,
        };
        volume::source(options).is_ok_and(|source| source.kind == Kind::Bind)
    }

    /// For who only comes for a container's files, and is to change nothing for others.
    ///
    /// # Errors
    /// To provide it for that mount would give it other options.
    pub(crate) fn check_unchanged(&self, name: &str, mount: &Mount) -> Result<(), VolumeError> {
        let recorded = self.recorded(name)?;
        match asked_options(mount) {
            Some(wanted) if recorded.declared && wanted.options != recorded.options => {
                Err(VolumeError::Changed(name.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Gives it the options of who uses it, unless it was made by hand, or they would hide files. Returns what it is
    /// made of, and whether that is something else now than it was.
    pub(super) fn declare(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
        holder: &str,
    ) -> Result<(Source, bool), VolumeError> {
        // Without its options it would be another one, and what is written would be lost.
        let recorded = self.recorded(name)?;
        let new = parse(name, options)?;
        if *options == recorded.options {
            return Ok((new, false));
        }
        let has_files = || fs::read_dir(self.path(name)).is_ok_and(|mut all| all.next().is_some());
        if recorded.options.is_empty() {
            let (name, mount) = (name.to_owned(), new.to_string());
            if has_files() {
                return Err(VolumeError::HasFiles { name, mount });
            }
            // One that had options before gets them back in a rollback, whose later tasks still run.
            if !recorded.declared && self.folder_holders.of(&name).iter().any(|one| one != holder) {
                return Err(VolumeError::Held { name, mount });
            }
        } else if !recorded.declared {
            // Whoever names it without options takes what somebody has made.
            return match options.is_empty() {
                true => Ok((parse(name, &recorded.options)?, false)),
                false => Err(VolumeError::Differs(name.to_owned())),
            };
        }
        self.record(name, options, true)?;
        Ok((new, true))
    }

    pub(super) fn record(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
        declared: bool,
    ) -> Result<(), VolumeError> {
        self.write(name, OPTIONS, &Recorded { options: options.clone(), declared })
    }

    pub(super) fn recorded(&self, name: &str) -> Result<Recorded, VolumeError> {
        let text = match fs::read(self.folder(name).join(OPTIONS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Recorded::default()),
            text => text,
        };
        let recorded = text.and_then(|text| Ok(serde_json::from_slice(&text)?));
        recorded.map_err(self.failed(name))
    }
}

/// None where a mount takes its volume as it is.
pub(super) fn asked_options(mount: &Mount) -> Option<&VolumeOptions> {
    mount.volume.as_ref().filter(|wanted| !wanted.labels_alone)
}

/// What such a volume is made of.
pub(super) fn parse(name: &str, options: &BTreeMap<String, String>) -> Result<Source, VolumeError> {
    let wrong = |error| VolumeError::Options { name: name.to_owned(), error };
    volume::source(options).map_err(wrong)
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mount with these options, of a folder of the node's.
    fn bound(device: &Path) -> Mount {
        let device = device.display().to_string();
        let options = [("type", "none"), ("o", "bind"), ("device", &device)];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let volume = Some(VolumeOptions { options, ..VolumeOptions::default() });
        Mount { volume, ..Mount::default() }
    }

    #[test]
    fn who_has_its_own_folder_stands_against_its_first_options_also_after_the_agents_end() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Volumes::open(dir.path().join("volumes")).unwrap();
        let plain = Mount { volume: Some(VolumeOptions::default()), ..Mount::default() };
        open().provide("data", &plain, "first").unwrap();
        let bind = || open().provide("data", &bound(dir.path()), "second");
        assert!(matches!(bind(), Err(VolumeError::Held { .. })));
        open().release_others(&[].into());
        bind().unwrap();
        open().provide("data", &plain, "updated").unwrap();
        bind().expect("a rollback");
    }

    #[test]
    fn new_options_replace_old_ones_and_hide_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let provide = |name: &str, mount: &Mount| {
            let provided = volumes.provide(name, mount, "container");
            provided.map_err(|error| error.to_string())
        };
        let folders = ["one", "two"].map(|name| dir.path().join(name));
        fs::create_dir(&folders[0]).unwrap();
        assert!(volumes.is_to_be_bound("data", &bound(&folders[0])));
        assert!(!volumes.is_to_be_bound("data", &Mount::default()));
        assert!(provide("data", &bound(&folders[1])).unwrap_err().contains("there is no"));
        assert_eq!(provide("data", &bound(&folders[0])).unwrap(), folders[0]);
        fs::create_dir(&folders[1]).unwrap();
        assert_eq!(provide("data", &bound(&folders[1])).unwrap(), folders[1]);
        // Who says nothing of it takes it as it is.
        assert_eq!(provide("data", &Mount::default()).unwrap(), folders[1]);
        let labelled = Some(VolumeOptions { labels_alone: true, ..VolumeOptions::default() });
        assert_eq!(
            provide("data", &Mount { volume: labelled, ..Mount::default() }).unwrap(),
            folders[1]
        );
        assert_eq!(volumes.bound("data").as_ref(), Some(&folders[1]));
        assert!(volumes.is_to_be_bound("data", &Mount::default()));

        let own = provide("own", &Mount::default()).unwrap();
        fs::write(own.join("file"), "kept").unwrap();
        let refused = provide("own", &bound(&folders[0])).unwrap_err();
        assert!(refused.contains("has files of its own"), "{refused}");
        assert!(own.join("file").exists());

        let external = Mount { external: true, ..Mount::default() };
        assert!(provide("none", &external).unwrap_err().contains("made elsewhere"));
        assert!(!volumes.path("none").exists());

        let by_hand = bound(&folders[0]).volume.unwrap().options;
        volumes.create("hand", &BTreeMap::new(), &by_hand).unwrap();
        assert!(provide("hand", &bound(&folders[1])).unwrap_err().contains("by hand"));
        let plain = Mount { volume: Some(VolumeOptions::default()), ..Mount::default() };
        assert_eq!(provide("hand", &plain).unwrap(), folders[0]);
        volumes.remove("hand", || Ok(Vec::new())).unwrap();
        assert!(folders[0].exists(), "what is bound is not the volume's to remove");
    }
}
