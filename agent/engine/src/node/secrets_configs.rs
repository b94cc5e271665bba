//! Stores this node's secrets, configs and registry credentials in a dedicated tmpfs. They never
//! reach the disk but survive an agent restart, even if no manager is reachable.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use prost::Message;
use shoal_image::Digest;
use shoal_proto::v1::{Payload, PayloadKind};
use shoal_proto::volume::file_copy::UpdateName;
use tokio::sync::watch;

/// Name of the temporary file for atomic writes.
const PARTIAL: &str = "partial";
/// Prefix of a symlink from the name of an update of project files to its payload.
const UPDATE_LINK: &str = "update-";

/// The node's payload store.
pub struct Payloads {
    dir: PathBuf,
    /// Signals each update of project files.
    updates: watch::Sender<()>,
}

impl Payloads {
    /// Opens the store, mounting the tmpfs unless it is already mounted.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        let builder = || DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        builder()?;
        if !is_mounted(&dir)? {
            // Do not set noexec, because a payload may be an executable.
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            let mount =
                |options: &str| mount(Some("shoal"), &dir, Some("tmpfs"), flags, Some(options));
            // Swapping would write secrets to disk. `noswap` requires Linux 6.4.
            match mount("mode=0700,noswap") {
                Err(Errno::EINVAL) => mount("mode=0700")?,
                mounted => mounted?,
            }
        }
        DirBuilder::new().recursive(true).mode(0o700).create(dir.join("tasks"))?;
        Ok(Self { dir, updates: watch::Sender::new(()) })
    }

    fn path(&self, id: &str) -> PathBuf {
        self.dir.join(id)
    }

    /// Stores a payload from the managers.
    pub(crate) fn store(&self, payload: &Payload) -> io::Result<()> {
        let partial = self.dir.join(PARTIAL);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&partial)?.write_all(&payload.encode_to_vec())?;
        fs::rename(&partial, self.path(&payload.id))?;

        let files = payload.spec.as_ref().filter(|spec| spec.kind() == PayloadKind::Files);
        if let Some(spec) = files.filter(|spec| UpdateName::parse(&spec.name).is_some()) {
            let link = self.update_link(&spec.name);
            let staged = link.with_extension("new");
            let _ = fs::remove_file(&staged);
            symlink(&payload.id, &staged)?;
            fs::rename(staged, link)?;
            self.updates.send_replace(());
        }
        Ok(())
    }

    fn update_link(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{UPDATE_LINK}{}", Digest::of(name.as_bytes()).hex()))
    }

    /// Returns the ID of the newest payload with the name of an update of project files.
    pub(crate) fn update_id(&self, name: &str) -> Option<String> {
        fs::read_link(self.update_link(name)).ok()?.into_os_string().into_string().ok()
    }

    /// Returns a receiver that is notified of each later update of project files.
    pub(crate) fn watch_updates(&self) -> watch::Receiver<()> {
        self.updates.subscribe()
    }

    /// Returns a payload, or `None` if the managers have not sent it.
    pub(crate) fn get(&self, id: &str) -> Option<Payload> {
        let bytes = fs::read(self.path(id)).ok()?;
        Payload::decode(&*bytes).ok()
    }

    /// Returns all stored payloads.
    pub(crate) fn all(&self) -> Vec<Payload> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let ids = names.filter(|name| *name != PARTIAL && !name.starts_with(UPDATE_LINK));
        ids.filter_map(|id| self.get(&id)).collect()
    }

    /// Deletes all payloads except `ids`.
    pub(crate) fn retain(&self, ids: &BTreeSet<&str>) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            let linked = name.starts_with(UPDATE_LINK).then(|| fs::read_link(self.path(&name)));
            let linked = linked.transpose()?.unwrap_or_default();
            let is_kept = ids.contains(&*name) || ids.contains(&*linked.to_string_lossy());
            if name != "tasks" && !is_kept {
                fs::remove_file(self.path(&name))?;
            }
        }
        Ok(())
    }

    /// Returns the directory for a task's generated files.
    pub(crate) fn task_dir(&self, task: &str) -> PathBuf {
        self.dir.join("tasks").join(task)
    }

    /// Returns the file with a container's secret variables, as NUL-terminated `NAME=value`
    /// entries. It exists only if the container has such variables.
    pub(crate) fn env_file(&self, container: &str) -> PathBuf {
        self.task_dir(container).join("env")
    }

    /// Decodes the output of a health check or hook, which is stored and listed, and masks the
    /// values of the container's secret variables in it.
    pub(crate) fn redact(&self, container: &str, output: &[u8]) -> String {
        let entries = fs::read_to_string(self.env_file(container)).unwrap_or_default();
        let values = entries.split('\0').filter_map(|entry| Some(entry.split_once('=')?.1.trim()));
        let mut values: Vec<&str> = values.filter(|value| !value.is_empty()).collect();
        // One value may contain another.
        values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        let output = String::from_utf8_lossy(output).into_owned();
        values.into_iter().fold(output, |output, value| output.replace(value, "***"))
    }

    /// Unmounts the tmpfs. The node must have no containers left.
    pub fn close(&self) -> io::Result<()> {
        umount2(&self.dir, MntFlags::MNT_DETACH)?;
        fs::remove_dir(&self.dir)
    }
}

fn is_mounted(dir: &Path) -> io::Result<bool> {
    let parent = dir.parent().unwrap_or(Path::new("/"));
    Ok(fs::metadata(dir)?.dev() != fs::metadata(parent)?.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(id: &str, data: &[u8]) -> Payload {
        Payload { id: id.to_owned(), data: data.to_vec(), ..Payload::default() }
    }

    #[test]
    fn stores_payloads_privately_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let payloads = Payloads { dir: dir.path().to_owned(), updates: watch::Sender::new(()) };
        let task_dir = payloads.task_dir("t");
        fs::create_dir_all(&task_dir).unwrap();
        payloads.store(&payload("a", b"hush")).unwrap();
        payloads.store(&payload("b", b"")).unwrap();
        assert_eq!(payloads.get("a"), Some(payload("a", b"hush")));
        assert_eq!(payloads.get("c"), None);
        assert_eq!(payloads.all().len(), 2);
        let mode = fs::metadata(dir.path().join("a")).unwrap().mode();
        assert_eq!(mode & 0o777, 0o600);

        fs::write(dir.path().join("partial"), "left by a crash").unwrap();
        payloads.retain(&BTreeSet::from(["b", "elsewhere"])).unwrap();
        assert_eq!(payloads.get("a"), None);
        assert_eq!(payloads.get("b"), Some(payload("b", b"")));
        assert!(task_dir.exists() && !dir.path().join("partial").exists());
    }
}
