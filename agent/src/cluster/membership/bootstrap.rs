//! Bootstraps the first node of a cluster: from scratch, from a backup, or from a surviving
//! manager's state.

use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use shoal_core::node::raft_id;
use shoal_core::settings::{CERTIFICATE_VALIDITY, Settings};
use shoal_manager::backup::Backup;
use shoal_manager::ca::{ClusterCa, RootCa};
use shoal_manager::keys;
use shoal_manager::raft::Begin;
use shoal_manager::{Founder, Founding};
use shoal_proto::NodeId;
use shoal_proto::v1::NodeRole;

use super::NodeFolder;
use crate::config::Config;
use crate::host;
use crate::host::identity::{Identity, random_bits};

/// Raft ID of a new cluster's first manager.
const FIRST: NonZeroU64 = NonZeroU64::MIN;

/// Creates a new single-node cluster.
pub(super) fn found(
    config: &Config,
    folder: &NodeFolder,
    identity: &Identity,
    address: &str,
) -> anyhow::Result<()> {
    let now = SystemTime::now();
    let ca = match &config.root {
        None => ClusterCa::open_or_create(&folder.ca_dir(), &identity.cluster, now)?,
        Some((cert, key)) => {
            let read = |path: &Path| {
                std::fs::read_to_string(path)
                    .with_context(|| format!("can't read {}", path.display()))
            };
            let root = RootCa { cert_pem: read(cert)?, key_pem: read(key)? };
            ClusterCa::adopt(&folder.ca_dir(), root, &identity.cluster, now)?
        }
    };
    settle(folder, &ca, identity.node, &[address.to_owned()], CERTIFICATE_VALIDITY, FIRST)
}

/// Writes the state of a cluster's first manager. The certificate is written last.
fn settle(
    folder: &NodeFolder,
    ca: &ClusterCa,
    node: NodeId,
    managers: &[String],
    validity: Duration,
    raft_id: NonZeroU64,
) -> anyhow::Result<()> {
    folder.become_manager(raft_id)?;
    folder.keep_managers(managers)?;
    let key = keys::load_or_create(folder.path(), None)?;
    let now = SystemTime::now();
    let certificate = ca.issue(node, NodeRole::Manager, validity, now)?;
    Ok(certificate.store(folder.path(), Some(&key))?)
}

/// Creates a single-manager cluster from a backup. Workers reconnect if this host has the address
/// of a former manager.
pub(super) fn restore(
    config: &Config,
    folder: &NodeFolder,
    file: &Path,
    address: &str,
) -> anyhow::Result<Identity> {
    let bytes = std::fs::read(file).with_context(|| format!("can't read {}", file.display()))?;
    let backup = Backup::open(&bytes, config.unlock_key.as_ref())
        .with_context(|| format!("can't restore {}", file.display()))?;
    let identity = Identity {
        node: NodeId::from_random(random_bits()?),
        cluster: backup.ca.cluster().to_owned(),
    };
    let validity = Settings::of(&backup.store).certificate_validity;
    // Use a random Raft ID, because managers of the old cluster may come back and contact this one.
    let raft_id = raft_id(random_bits()?);
    settle(folder, &backup.ca, identity.node, &[address.to_owned()], validity, raft_id)?;
    folder.write_bytes("restore", &bytes)?;
    identity.save(&config.data_dir)?;
    Ok(identity)
}

/// Returns the bootstrap or restore that still has to be committed, if any.
pub(super) fn pending(
    config: &Config,
    folder: &NodeFolder,
    identity: &Identity,
    address: &str,
    raft_id: NonZeroU64,
) -> anyhow::Result<Option<(Begin, Founding)>> {
    let founder = founder(config, identity, address, raft_id);
    let file = folder.restore_file();
    if file.exists() {
        let bytes = std::fs::read(&file);
        let bytes = bytes.with_context(|| format!("can't read {}", file.display()))?;
        let backup = Backup::open(&bytes, config.unlock_key.as_ref())
            .with_context(|| format!("can't restore {}", file.display()))?;
        let founding = Founding { founder, ca: None, alone: true };
        return Ok(Some((Begin::Restore(Box::new(backup.store)), founding)));
    }
    if folder.ca_dir().exists() {
        let now = SystemTime::now();
        let ca = ClusterCa::open_or_create(&folder.ca_dir(), &identity.cluster, now)?;
        return Ok(Some((Begin::Found, Founding { founder, ca: Some(ca), alone: false })));
    }
    Ok(None)
}

/// Prepares to continue as the only manager (`--force-new-cluster`).
pub(super) fn alone(
    config: &Config,
    identity: &Identity,
    address: &str,
    raft_id: NonZeroU64,
    folder: &NodeFolder,
) -> anyhow::Result<(Begin, Option<Founding>)> {
    // The marker lets an interrupted attempt resume even without the flag.
    folder.go_alone()?;
    let founder = founder(config, identity, address, raft_id);
    Ok((Begin::Alone, Some(Founding { founder, ca: None, alone: true })))
}

fn founder(config: &Config, identity: &Identity, address: &str, raft_id: NonZeroU64) -> Founder {
    Founder {
        node: identity.node,
        name: config.name.clone().unwrap_or_else(host::name),
        address: address.to_owned(),
        raft_id,
    }
}

/// Rejects `--force-new-cluster` on a node that is not in a cluster.
pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
    if config.force_new_cluster && !Identity::exists(&config.data_dir) {
        bail!(
            "--force-new-cluster is for a manager that has lost the others; {} belongs to no cluster",
            config.data_dir.display()
        );
    }
    Ok(())
}
