//! Cluster membership: bootstrapping or joining a cluster, and loading the stored membership at
//! startup.

mod bootstrap;
mod join;
mod reconcile;
mod state_dir;

use std::num::NonZeroU64;

use anyhow::{Context, bail};
use shoal_manager::Founding;
use shoal_manager::ca::NodeCertificate;
use shoal_manager::keys::{self, KeyError, UnlockKey};
use shoal_manager::raft::{Begin, DataKey};
use shoal_proto::v1::NodeRole;

use crate::config::Config;
use crate::host::identity::Identity;

pub(crate) use bootstrap::check;
pub(crate) use reconcile::Keeper;
pub(crate) use state_dir::NodeFolder;

/// A node's stored cluster membership.
pub(crate) struct Membership {
    pub(crate) certificate: NodeCertificate,
    /// Manager addresses.
    pub(crate) managers: Vec<String>,
    /// Manager startup state, or `None` on a worker.
    pub(crate) manager: Option<ManagerPart>,
}

/// State needed to start a manager.
pub(crate) struct ManagerPart {
    pub(crate) raft_id: NonZeroU64,
    pub(crate) key: DataKey,
    pub(crate) unlock: Option<UnlockKey>,
    pub(crate) begin: Begin,
    /// A bootstrap that is not known to have completed.
    pub(crate) founding: Option<Founding>,
}

/// Outcome of loading the stored membership.
pub(crate) enum Found {
    /// The membership was loaded.
    Member(Box<Membership>),
    /// A manager whose data key is sealed.
    Locked,
}

/// Returns the node's identity. On the first start, creates, restores or joins a cluster.
pub(crate) async fn establish(config: &Config, address: &str) -> anyhow::Result<Identity> {
    let folder = NodeFolder::new(&config.data_dir);
    if !Identity::exists(&config.data_dir) {
        if let Some(file) = &config.restore {
            return bootstrap::restore(config, &folder, file, address);
        }
        if let Some((addresses, token)) = &config.join {
            return join::join(config, &folder, addresses, token, address).await;
        }
    } else if config.restore.is_some() && !folder.restore_file().exists() {
        bail!(
            "{} belongs to a cluster already; to restore a backup, use an empty --data-dir",
            config.data_dir.display()
        );
    } else if config.join.is_some() && folder.is_founders()? {
        bail!(
            "{} belongs to a cluster of its own already; to join another, use an empty --data-dir",
            config.data_dir.display()
        );
    }
    let identity = Identity::load_or_create(&config.data_dir)?;
    if !folder.has_certificate() {
        bootstrap::found(config, &folder, &identity, address)?;
    }
    Ok(identity)
}

/// Loads the membership from disk.
pub(crate) fn load(
    config: &Config,
    identity: &Identity,
    address: &str,
    unlock: Option<&UnlockKey>,
) -> anyhow::Result<Found> {
    let folder = NodeFolder::new(&config.data_dir);
    let managers = folder.managers()?;
    if !keys::exist(folder.path()) {
        if config.force_new_cluster {
            bail!("--force-new-cluster is for managers, and this node is a worker");
        }
        let certificate = folder.certificate(&identity.cluster, None)?;
        if certificate.identity().role == NodeRole::Manager {
            bail!("{} lacks a manager's key; restore it from a backup", folder.path().display());
        }
        return Ok(Found::Member(Box::new(Membership { certificate, managers, manager: None })));
    }
    let key = match keys::load_or_create(folder.path(), unlock) {
        Ok(key) => key,
        Err(KeyError::Locked) => return Ok(Found::Locked),
        Err(error) => return Err(error.into()),
    };
    let certificate = folder.certificate(&identity.cluster, Some(&key))?;
    if certificate.identity().role == NodeRole::Worker {
        // The node was demoted but stopped before its manager state was removed.
        folder.leave_managers()?;
        return Ok(Found::Member(Box::new(Membership { certificate, managers, manager: None })));
    }
    let raft_id = folder.raft_id()?.context("the manager's raft-id file is missing")?;
    let founding = bootstrap::pending(config, &folder, identity, address, raft_id)?;
    let (begin, founding) = match founding {
        Some((begin, founding)) => (begin, Some(founding)),
        None if folder.is_going_alone() => {
            bootstrap::alone(config, identity, address, raft_id, &folder)?
        }
        None if !config.force_new_cluster => {
            folder.forget_alone();
            (Begin::Join, None)
        }
        None if folder.was_alone() => {
            tracing::warn!("--force-new-cluster was already applied; start the agent without it");
            (Begin::Join, None)
        }
        None => bootstrap::alone(config, identity, address, raft_id, &folder)?,
    };
    if matches!(begin, Begin::Join | Begin::Alone) && !folder.raft_dir().exists() {
        bail!(
            "{} is missing, but the node is a manager; restore it, or remove the node from the \
             cluster and rejoin with an empty --data-dir",
            folder.raft_dir().display()
        );
    }
    // An unlock key that was not needed has not been verified, so ignore it.
    let unlock = unlock.filter(|_| keys::are_sealed(folder.path())).cloned();
    let manager = Some(ManagerPart { raft_id, key, unlock, begin, founding });
    Ok(Found::Member(Box::new(Membership { certificate, managers, manager })))
}
