//! On-disk membership state. `identity` holds the IDs and is written last, `raft/` holds a
//! manager's log, and `node/` holds everything else.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use shoal_manager::ca::NodeCertificate;
use shoal_manager::keys;
use shoal_manager::raft::DataKey;

/// The directory that stores a node's membership.
#[derive(Debug, Clone)]
pub(crate) struct NodeDir {
    data_dir: PathBuf,
    path: PathBuf,
}

impl NodeDir {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), path: data_dir.join("node") }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn raft_dir(&self) -> PathBuf {
        self.data_dir.join("raft")
    }

    /// Returns the directory that holds the root CA until the bootstrap has completed.
    pub(crate) fn ca_dir(&self) -> PathBuf {
        self.data_dir.join("ca")
    }

    /// Returns the file that holds a backup until its restore has completed.
    pub(crate) fn restore_file(&self) -> PathBuf {
        self.path.join("restore")
    }

    /// Returns the file with the state that replaces this node's cluster at the next start.
    pub(crate) fn staged_restore_file(&self) -> PathBuf {
        self.data_dir.join("staged-restore")
    }

    /// Deletes the node's keys, certificates and cluster state.
    pub(crate) fn clear(&self) -> anyhow::Result<()> {
        let dirs = [self.path.clone(), self.raft_dir(), self.ca_dir()];
        dirs.iter().try_for_each(|dir| ignore_missing(fs::remove_dir_all(dir)))
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.path.join("node.pem").exists()
    }

    pub(crate) fn certificate(
        &self,
        cluster: &str,
        key: Option<&DataKey>,
    ) -> anyhow::Result<NodeCertificate> {
        NodeCertificate::load(&self.path, cluster, key)?
            .with_context(|| format!("{} holds no certificate", self.path.display()))
    }

    /// Returns the last known manager addresses. Empty if none were saved.
    pub(crate) fn managers(&self) -> anyhow::Result<Vec<String>> {
        let file = self.path.join("managers");
        match fs::read_to_string(&file) {
            Ok(text) => {
                let lines = text.lines().filter(|line| !line.is_empty());
                Ok(lines.map(str::to_owned).collect())
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    pub(crate) fn save_managers(&self, addresses: &[String]) -> anyhow::Result<()> {
        self.write("managers", &(addresses.join("\n") + "\n"))
    }

    pub(crate) fn raft_id(&self) -> anyhow::Result<Option<NonZeroU64>> {
        let file = self.path.join("raft-id");
        match fs::read_to_string(&file) {
            Ok(text) => text
                .trim()
                .parse()
                .map(Some)
                .with_context(|| format!("{} is damaged; restore it", file.display())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    /// Prepares the directory for a new manager with this Raft ID, deleting any previous Raft
    /// state.
    pub(crate) fn become_manager(&self, raft_id: NonZeroU64) -> anyhow::Result<()> {
        let raft = self.raft_dir();
        ignore_missing(fs::remove_dir_all(&raft))?;
        DirBuilder::new()
            .mode(0o700)
            .create(&raft)
            .with_context(|| format!("cannot create {}", raft.display()))?;
        self.write("raft-id", &format!("{raft_id}\n"))
    }

    /// Deletes the manager state. The key goes first, which makes the rest undecryptable.
    pub(crate) fn remove_manager_state(&self) -> anyhow::Result<()> {
        keys::remove(&self.path).context("cannot remove the manager's key")?;
        ignore_missing(fs::remove_dir_all(self.raft_dir()))?;
        ignore_missing(fs::remove_file(self.path.join("raft-id")))
    }

    /// Returns whether this node created its own cluster.
    pub(crate) fn is_first_node(&self) -> anyhow::Result<bool> {
        Ok(!self.has_certificate() || self.raft_id()? == Some(NonZeroU64::MIN))
    }

    /// Records that `--force-new-cluster` is in progress.
    pub(crate) fn begin_force_new_cluster(&self) -> anyhow::Result<()> {
        self.write("going-alone", "")
    }

    pub(crate) fn is_forcing_new_cluster(&self) -> bool {
        self.path.join("going-alone").exists()
    }

    /// Records that `--force-new-cluster` was applied, so that the next start does not evict
    /// managers that have joined since.
    pub(crate) fn mark_forced(&self) -> anyhow::Result<()> {
        self.write("alone", "")
    }

    pub(crate) fn was_forced(&self) -> bool {
        self.path.join("alone").exists()
    }

    pub(crate) fn clear_forced(&self) {
        // The marker is usually absent. If it remains, the next --force-new-cluster is skipped with
        // a warning.
        let _ = fs::remove_file(self.path.join("alone"));
    }

    /// Removes the bootstrap files once their content is in the Raft store.
    pub(crate) fn finish_bootstrap(&self) {
        let ca = fs::remove_dir_all(self.ca_dir());
        let restore = fs::remove_file(self.restore_file());
        let force_marker = fs::remove_file(self.path.join("going-alone"));
        for error in [ca, restore, force_marker].into_iter().filter_map(Result::err) {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, "cannot remove the cluster bootstrap files");
            }
        }
    }

    /// Writes a file atomically.
    pub(crate) fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        self.write_bytes(name, text.as_bytes())
    }

    pub(crate) fn write_bytes(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let path = self.path.join(name);
        shoal_files::atomic::write(&path, bytes)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Treats a missing file as successfully removed.
fn ignore_missing(result: std::io::Result<()>) -> anyhow::Result<()> {
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).context("cannot remove the manager's state")
        }
        _ => Ok(()),
    }
}
