//! Stores this node's secrets, configs and registry credentials in a dedicated tmpfs. They never
//! reach the disk but survive an agent restart, even if no manager is reachable.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use prost::Message;
use shoal_proto::v1::Payload;

/// Name of the temporary file for atomic writes.
const PARTIAL: &str = "partial";

/// The node's payload store.
pub struct Payloads {
    dir: PathBuf,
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
        Ok(Self { dir })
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
        fs::rename(partial, self.path(&payload.id))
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
        names.filter(|name| *name != PARTIAL).filter_map(|name| self.get(&name)).collect()
    }

    /// Deletes all payloads except `ids`.
    pub(crate) fn retain(&self, ids: &BTreeSet<&str>) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            if name != "tasks" && !ids.contains(&*name) {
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
        let payloads = Payloads { dir: dir.path().to_owned() };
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
