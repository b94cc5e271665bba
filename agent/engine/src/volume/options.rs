//! Stores a volume's driver options and decides when they may change.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shoal_files::MountTable;
use shoal_proto::spec::volume::{self, Kind, Source};
use shoal_proto::v1::{Mount, VolumeOptions};

use super::{DATA_DIR, VolumeError, Volumes};

const OPTIONS: &str = "options.json";

/// A volume's stored options. Without options, the volume is a plain local directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredOptions {
    pub(super) options: BTreeMap<String, String>,
    /// Whether the options came from a container's mount, so that a later mount may replace them.
    declared: bool,
}

impl Volumes {
    /// Returns a volume's backing source.
    ///
    /// # Errors
    ///
    /// Returns an error if its stored options are unreadable or invalid.
    pub(crate) fn source(&self, name: &str) -> Result<Source, VolumeError> {
        parse(name, &self.recorded(name)?.options)
    }

    /// Returns whether the volume's files are also visible to the host with host ownership: a host
    /// directory, or a disk or share that the host has mounted. Returns `true` if this cannot be
    /// determined.
    pub(crate) fn is_host_visible(&self, name: &str) -> bool {
        let Ok(source) = self.source(name) else { return true };
        if source.is_host_backed() {
            return true;
        }
        if source.is_private() {
            return false;
        }
        let (Ok(host), Ok(volumes_dir)) = (MountTable::read(), self.dir.canonicalize()) else {
            return true;
        };
        // Ignore other volumes on the same disk and aliases of the agent's own directory.
        let is_volume = |mount_point: &PathBuf| {
            // The mounts of volume operations are one level deeper.
            let mut dirs = mount_point.ancestors().skip(2).take(2);
            mount_point.ends_with(DATA_DIR) && dirs.any(|dir| is_same_file(dir, &volumes_dir))
        };
        let aliases = host.aliases(&volumes_dir.join(name).join(DATA_DIR));
        aliases.iter().any(|alias| !is_volume(alias))
    }

    /// Returns whether the volume was created by hand as a network filesystem or a tmpfs. Options
    /// that a mount has declared do not count, because the next mount may replace them.
    pub(super) fn is_portable(&self, name: &str) -> bool {
        let recorded = self.recorded(name).unwrap_or_default();
        !recorded.declared
            && volume::source(&recorded.options).is_ok_and(|source| source.kind.is_portable())
    }

    /// Returns the host path of a volume's data.
    pub(crate) fn mountpoint(&self, name: &str) -> PathBuf {
        self.bind_source(name).unwrap_or_else(|| self.dir(name).join(DATA_DIR))
    }

    /// Returns the host directory behind a bind volume, or `None` for other volumes.
    pub(crate) fn bind_source(&self, name: &str) -> Option<PathBuf> {
        match self.source(name) {
            Ok(Source { kind: Kind::Bind, device, .. }) => Some(device.into()),
            _ => None,
        }
    }

    /// Returns the host directories with the data of a volume that is not a bind volume: its
    /// data directory and any overlay upper directory.
    pub(crate) fn dirs_of(&self, name: &str) -> Vec<PathBuf> {
        let options = self.source(name).map(|source| source.options).unwrap_or_default();
        let upper = options.iter().filter_map(|option| option.strip_prefix("upperdir="));
        upper.map(PathBuf::from).chain([self.path(name)]).collect()
    }

    /// Returns whether the volume is a bind volume, or will become one for this mount.
    pub(crate) fn will_be_bind(&self, name: &str, mount: &Mount) -> bool {
        self.future_bind_source(name, mount).is_some()
    }

    /// Returns the host path that will back the volume for this mount, if any.
    pub(crate) fn future_bind_source(&self, name: &str, mount: &Mount) -> Option<PathBuf> {
        let recorded = self.recorded(name).unwrap_or_default();
        let options = match requested_options(mount) {
            Some(wanted) if recorded.declared || recorded.options.is_empty() => &wanted.options,
            _ => &recorded.options,
        };
        let source = volume::source(options).ok()?;
        (source.kind == Kind::Bind).then(|| source.device.into())
    }

    /// Checks that accessing a stopped container's files would not change the volume for other
    /// users.
    ///
    /// # Errors
    ///
    /// Returns an error if this mount would change the volume's options.
    pub(crate) fn check_unchanged(&self, name: &str, mount: &Mount) -> Result<(), VolumeError> {
        let recorded = self.recorded(name)?;
        match requested_options(mount) {
            Some(wanted) if recorded.declared && wanted.options != recorded.options => {
                Err(VolumeError::Changed(name.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Applies a mount's options to the volume, unless it was created manually or they would hide
    /// data. Returns the backing source and whether it changed.
    pub(super) fn declare(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
        holder: &str,
    ) -> Result<(Source, bool), VolumeError> {
        // Fail if the options are unreadable, because data would be written to the wrong place.
        let recorded = self.recorded(name)?;
        let new = parse(name, options)?;
        if *options == recorded.options {
            return Ok((new, false));
        }

        self.check_new_options(name, &recorded, options)?;
        // Exempt volumes that had options before: a rollback restores them while newer tasks are
        // still running.
        let is_plain_dir = recorded.options.is_empty() && !recorded.declared;
        if is_plain_dir && self.dir_holders.get(name).iter().any(|other| other != holder) {
            return Err(VolumeError::DirInUse { name: name.to_owned(), mount: new.to_string() });
        }
        // A mount without options uses a manually created volume as it is.
        if !recorded.options.is_empty() && !recorded.declared {
            return Ok((parse(name, &recorded.options)?, false));
        }

        let is_declared_by_mount = true;
        self.store_options(name, options, is_declared_by_mount)?;
        Ok((new, true))
    }

    /// Checks that `options` neither hide the volume's data nor contradict those that it was manually
    /// created with.
    pub(super) fn check_new_options(
        &self,
        name: &str,
        recorded: &StoredOptions,
        options: &BTreeMap<String, String>,
    ) -> Result<(), VolumeError> {
        if *options == recorded.options {
            return Ok(());
        }

        let has_files = || fs::read_dir(self.path(name)).is_ok_and(|mut all| all.next().is_some());
        if recorded.options.is_empty() {
            if self.device(name).is_some() || has_files() {
                let mount = parse(name, options)?.to_string();
                return Err(VolumeError::HasFiles { name: name.to_owned(), mount });
            }
        } else if !recorded.declared && !options.is_empty() {
            return Err(VolumeError::OptionsDiffer(name.to_owned()));
        }
        Ok(())
    }

    /// Writes the volume's options file. See [`StoredOptions`] for `declared`.
    pub(super) fn store_options(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
        declared: bool,
    ) -> Result<(), VolumeError> {
        self.write(name, OPTIONS, &StoredOptions { options: options.clone(), declared })
    }

    /// Reads the volume's options file. A volume without the file has no options.
    pub(super) fn recorded(&self, name: &str) -> Result<StoredOptions, VolumeError> {
        let text = match fs::read(self.dir(name).join(OPTIONS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(StoredOptions::default());
            }
            text => text,
        };
        let recorded = text.and_then(|text| Ok(serde_json::from_slice(&text)?));
        recorded.map_err(self.failed(name))
    }
}

/// Returns the options that a mount requests, or `None` if it uses the volume as it is.
pub(super) fn requested_options(mount: &Mount) -> Option<&VolumeOptions> {
    mount.volume.as_ref().filter(|wanted| !wanted.labels_only)
}

/// Parses driver options into a backing source.
pub(super) fn parse(name: &str, options: &BTreeMap<String, String>) -> Result<Source, VolumeError> {
    let wrong = |error| VolumeError::Options { name: name.to_owned(), error };
    volume::source(options).map_err(wrong)
}

fn is_same_file(first: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(first).is_some_and(|found| Some(found) == identity(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a volume mount whose options bind a host directory.
    fn bound(device: &Path) -> Mount {
        let device = device.display().to_string();
        let options = [("type", "none"), ("o", "bind"), ("device", &device)];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let volume = Some(VolumeOptions { options, ..VolumeOptions::default() });
        Mount { volume, ..Mount::default() }
    }

    #[test]
    fn rejects_new_options_while_in_use_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Volumes::open(dir.path().join("volumes")).unwrap();
        let plain = Mount { volume: Some(VolumeOptions::default()), ..Mount::default() };
        open().acquire("data", &plain, "first").unwrap();
        let bind = || open().acquire("data", &bound(dir.path()), "second");
        assert!(matches!(bind(), Err(VolumeError::DirInUse { .. })));
        open().release_others(&[].into());
        bind().unwrap();
        open().acquire("data", &plain, "updated").unwrap();
        bind().expect("a rollback should restore the options");
    }

    #[test]
    fn new_options_replace_old_ones_and_hide_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let provide = |name: &str, mount: &Mount| {
            let provided = volumes.acquire(name, mount, "container");
            provided.map_err(|error| error.to_string())
        };
        let dirs = ["one", "two"].map(|name| dir.path().join(name));
        fs::create_dir(&dirs[0]).unwrap();
        assert!(volumes.will_be_bind("data", &bound(&dirs[0])));
        assert!(!volumes.will_be_bind("data", &Mount::default()));
        assert!(
            provide("data", &bound(&dirs[1])).unwrap_err().contains("does not exist on this node")
        );
        assert_eq!(provide("data", &bound(&dirs[0])).unwrap(), dirs[0]);
        fs::create_dir(&dirs[1]).unwrap();
        assert_eq!(provide("data", &bound(&dirs[1])).unwrap(), dirs[1]);
        // A mount without options uses the volume as it is.
        assert_eq!(provide("data", &Mount::default()).unwrap(), dirs[1]);
        let labelled = Some(VolumeOptions { labels_only: true, ..VolumeOptions::default() });
        assert_eq!(
            provide("data", &Mount { volume: labelled, ..Mount::default() }).unwrap(),
            dirs[1]
        );
        assert_eq!(volumes.bind_source("data").as_ref(), Some(&dirs[1]));
        assert!(volumes.will_be_bind("data", &Mount::default()));

        let own = provide("own", &Mount::default()).unwrap();
        fs::write(own.join("file"), "kept").unwrap();
        let refused = provide("own", &bound(&dirs[0])).unwrap_err();
        assert!(refused.contains("contains local data"), "{refused}");
        assert!(own.join("file").exists());

        let external = Mount { external: true, ..Mount::default() };
        assert!(provide("none", &external).unwrap_err().contains("external volume none not found"));
        assert!(!volumes.path("none").exists());

        let manual = bound(&dirs[0]).volume.unwrap().options;
        volumes.create("hand", &BTreeMap::new(), &manual).unwrap();
        assert!(provide("hand", &bound(&dirs[1])).unwrap_err().contains("created manually"));
        let plain = Mount { volume: Some(VolumeOptions::default()), ..Mount::default() };
        assert_eq!(provide("hand", &plain).unwrap(), dirs[0]);
        volumes.remove("hand", || Ok(Vec::new())).unwrap();
        assert!(dirs[0].exists(), "the bound directory must not be deleted");
    }
}
