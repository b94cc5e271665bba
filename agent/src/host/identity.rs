//! The node's permanent identity, created at its first start.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use shoal_engine::host::random_bits;
use shoal_proto::NodeId;

/// The node ID and cluster ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) cluster: String,
}

fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("identity")
}

impl Identity {
    /// Returns whether the data directory holds a node identity.
    pub(crate) fn exists(data_dir: &Path) -> bool {
        file(data_dir).exists()
    }

    /// Loads the identity, or generates one for the first node of a new cluster.
    pub(crate) fn load_or_create(data_dir: &Path) -> anyhow::Result<Self> {
        if Self::exists(data_dir) {
            return Self::load(data_dir);
        }
        let identity = Self {
            node: NodeId::from_random(random_bits()?),
            cluster: NodeId::from_random(random_bits()?).to_string(),
        };
        identity.save(data_dir)?;
        Ok(identity)
    }

    pub(crate) fn load(data_dir: &Path) -> anyhow::Result<Self> {
        let path = file(data_dir);
        let text =
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Self::parse(&text).with_context(|| format!("{} is damaged; restore it", path.display()))
    }

    /// Parses two lines: the node ID and the cluster ID.
    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut lines = text.lines();
        let node = lines.next().unwrap_or_default().parse()?;
        let cluster = lines.next().context("the cluster ID is missing")?.to_owned();
        Ok(Self { node, cluster })
    }

    pub(crate) fn save(&self, data_dir: &Path) -> anyhow::Result<()> {
        let path = file(data_dir);
        let text = format!("{}\n{}\n", self.node, self.cluster);
        shoal_files::atomic::write(&path, text)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}
