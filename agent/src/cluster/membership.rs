//! Cluster membership: bootstrapping or joining a cluster, and loading the stored membership at
//! startup.

mod bootstrap;
mod join;
mod reconcile;
mod state_dir;

use std::num::NonZeroU64;

use anyhow::{Context, bail};
use shoal_core::node::{REJOIN_HINT, RESET_HINT};
use shoal_core::rules::version;
use shoal_manager::Bootstrap;
use shoal_manager::ca::NodeCertificate;
use shoal_manager::keys::{self, KeyError, UnlockKey};
use shoal_manager::raft::{BootstrapMode, DataKey};
use shoal_proto::OLDEST_NODE_PROTOCOL;
use shoal_proto::v1::NodeRole;

use crate::config::{Config, prompt_for_token};
use crate::host::identity::Identity;

pub(crate) use bootstrap::check;
pub(crate) use reconcile::MembershipReconciler;
pub(crate) use state_dir::NodeDir;

/// A node's stored cluster membership.
pub(crate) struct Membership {
    pub(crate) certificate: NodeCertificate,
    /// Manager addresses.
    pub(crate) managers: Vec<String>,
    /// Manager startup state, or `None` on a worker.
    pub(crate) manager: Option<ManagerState>,
}

/// State needed to start a manager.
pub(crate) struct ManagerState {
    pub(crate) raft_id: NonZeroU64,
    pub(crate) key: DataKey,
    pub(crate) unlock: Option<UnlockKey>,
    pub(crate) mode: BootstrapMode,
    /// A bootstrap that is not known to have completed.
    pub(crate) bootstrap: Option<Bootstrap>,
}

/// Outcome of loading the stored membership.
pub(crate) enum LoadOutcome {
    /// The membership was loaded.
    Member(Box<Membership>),
    /// A manager whose data key is sealed.
    Locked,
}

/// Rejects a manager that would skip a release while it has peers. `data_version` is that of the data
/// directory before its migration. Writes nothing, so that the skipped release can still use it.
pub(crate) fn check_upgrade(config: &Config, data_version: Option<u32>) -> anyhow::Result<()> {
    let Some(found) = data_version.filter(|found| *found < OLDEST_NODE_PROTOCOL) else {
        return Ok(());
    };
    let dir = NodeDir::new(&config.data_dir);
    if dir.raft_id()?.is_none() || config.force_new_cluster {
        return Ok(());
    }

    version::check_upgrade(found, dir.managers()?.len())
        .context("this manager cannot skip a release; nothing was changed")
}

/// Returns the node's identity. On the first start, creates, restores or joins a cluster.
pub(crate) async fn establish(config: &Config, address: &str) -> anyhow::Result<Identity> {
    let dir = NodeDir::new(&config.data_dir);
    if dir.staged_restore_file().exists() {
        return bootstrap::restore_staged(config, &dir, address);
    }

    if !Identity::exists(&config.data_dir) {
        if let Some(file) = &config.restore {
            return bootstrap::restore(config, &dir, file, address);
        }
        if !config.join.is_empty() {
            let token = config.token.clone().map_or_else(prompt_for_token, Ok)?;
            return join::join(config, &dir, &config.join, &token, address).await;
        }
    } else if config.restore.is_some() && !dir.restore_file().exists() {
        bail!(
            "{} belongs to a cluster already; to restore a backup, {RESET_HINT}",
            config.data_dir.display()
        );
    } else if !config.join.is_empty() && dir.is_first_node()? && dir.managers()?.len() <= 1 {
        bail!(
            "{} belongs to a cluster of its own already; to join another, {RESET_HINT}",
            config.data_dir.display()
        );
    }

    let identity = Identity::load_or_create(&config.data_dir)?;
    if !dir.has_certificate() {
        bootstrap::create_cluster(config, &dir, &identity, address)?;
    }
    Ok(identity)
}

impl LoadOutcome {
    fn worker(certificate: NodeCertificate, managers: Vec<String>) -> Self {
        Self::Member(Box::new(Membership { certificate, managers, manager: None }))
    }
}

/// Loads the membership from disk.
pub(crate) fn load(
    config: &Config,
    identity: &Identity,
    address: &str,
    unlock: Option<&UnlockKey>,
) -> anyhow::Result<LoadOutcome> {
    let dir = NodeDir::new(&config.data_dir);
    let mut managers = dir.managers()?;
    for address in &config.join {
        if !managers.contains(address) {
            managers.push(address.clone());
        }
    }

    if !keys::exist(dir.path()) {
        if config.force_new_cluster {
            bail!("--force-new-cluster is for managers, and this node is a worker");
        }
        let certificate = dir.certificate(&identity.cluster, None)?;
        if certificate.identity().role == NodeRole::Manager {
            bail!("{} lacks a manager's key; restore it from a backup", dir.path().display());
        }
        return Ok(LoadOutcome::worker(certificate, managers));
    }

    let key = match keys::load_or_create(dir.path(), unlock) {
        Ok(key) => key,
        Err(KeyError::Locked) => return Ok(LoadOutcome::Locked),
        Err(error) => return Err(error.into()),
    };
    let certificate = dir.certificate(&identity.cluster, Some(&key))?;
    if certificate.identity().role == NodeRole::Worker {
        // The node was demoted but stopped before its manager state was removed.
        dir.remove_manager_state()?;
        return Ok(LoadOutcome::worker(certificate, managers));
    }

    let raft_id = dir.raft_id()?.context("the manager's raft-id file is missing")?;
    let (mode, bootstrap) = bootstrap_mode(config, identity, address, raft_id, &dir)?;
    // An unlock key that was not needed has not been verified, so ignore it.
    let unlock = unlock.filter(|_| keys::are_sealed(dir.path())).cloned();
    let manager = Some(ManagerState { raft_id, key, unlock, mode, bootstrap });
    Ok(LoadOutcome::Member(Box::new(Membership { certificate, managers, manager })))
}

/// Decides how a manager starts its Raft member, and checks that the log exists if it needs one.
fn bootstrap_mode(
    config: &Config,
    identity: &Identity,
    address: &str,
    raft_id: NonZeroU64,
    dir: &NodeDir,
) -> anyhow::Result<(BootstrapMode, Option<Bootstrap>)> {
    let bootstrap = bootstrap::pending(config, dir, identity, address, raft_id)?;
    let (mode, bootstrap) = match bootstrap {
        Some((mode, bootstrap)) => (mode, Some(bootstrap)),
        // Resume an interrupted `--force-new-cluster`, with or without the flag.
        None if dir.is_forcing_new_cluster() => {
            bootstrap::force_new_cluster(config, identity, address, raft_id, dir)?
        }
        None if !config.force_new_cluster => {
            // After a start without the flag, the flag takes effect again.
            dir.clear_forced();
            (BootstrapMode::Join, None)
        }
        None if dir.was_forced() => {
            // A stored marker may come from a restore, so this must say how to clear it.
            tracing::warn!(
                fix = "start the agent without the flag; to force a new cluster again, then \
                       restart it with the flag",
                "--force-new-cluster was already applied, and is ignored"
            );
            (BootstrapMode::Join, None)
        }
        None => bootstrap::force_new_cluster(config, identity, address, raft_id, dir)?,
    };

    if matches!(mode, BootstrapMode::Join | BootstrapMode::ForceNewCluster)
        && !dir.raft_dir().exists()
    {
        bail!(
            "{} is missing, but the node is a manager; restore it, or remove the node from the \
             cluster, {RESET_HINT}; {REJOIN_HINT}. If it was the only manager, start it without \
             them and run \"ctl cluster restore\" with the latest backup",
            dir.raft_dir().display()
        );
    }
    Ok((mode, bootstrap))
}
