//! Bootstraps the first node of a cluster: from scratch, from a backup, or from a surviving
//! manager's state.

use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use shoal_core::node::raft_id;
use shoal_core::rules::settings::{CERTIFICATE_VALIDITY, Settings};
use shoal_manager::ca::{ClusterCa, RootCa};
use shoal_manager::keys;
use shoal_manager::raft::BootstrapMode;
use shoal_manager::state_file::{self, Backup};
use shoal_manager::{Bootstrap, BootstrapNode};
use shoal_proto::NodeId;
use shoal_proto::v1::{ClusterRecovery, NodeRole, RecoveryMode};

use super::NodeDir;
use crate::config::Config;
use crate::host;
use crate::host::identity::Identity;
use crate::host::random_bits;

/// Raft ID of a new cluster's first manager.
const FIRST_RAFT_ID: NonZeroU64 = NonZeroU64::MIN;

/// Creates a new single-node cluster.
pub(super) fn create_cluster(
    config: &Config,
    dir: &NodeDir,
    identity: &Identity,
    address: &str,
) -> anyhow::Result<()> {
    let now = SystemTime::now();
    let ca = match &config.root_ca {
        None => ClusterCa::open_or_create(&dir.ca_dir(), &identity.cluster, now)?,
        Some((cert, key)) => {
            let read = |path: &Path| {
                std::fs::read_to_string(path)
                    .with_context(|| format!("cannot read {}", path.display()))
            };
            let root = RootCa { cert_pem: read(cert)?, key_pem: read(key)? };
            ClusterCa::adopt(&dir.ca_dir(), root, &identity.cluster, now)?
        }
    };
    write_manager_state(
        dir,
        &ca,
        identity.node,
        &[address.to_owned()],
        CERTIFICATE_VALIDITY,
        FIRST_RAFT_ID,
    )
}

/// Writes the state of a cluster's first manager. The certificate is written last.
fn write_manager_state(
    dir: &NodeDir,
    ca: &ClusterCa,
    node: NodeId,
    managers: &[String],
    validity: Duration,
    raft_id: NonZeroU64,
) -> anyhow::Result<()> {
    dir.become_manager(raft_id)?;
    dir.save_managers(managers)?;
    let key = keys::load_or_create(dir.path(), None)?;
    let now = SystemTime::now();
    let certificate = ca.issue(node, NodeRole::Manager, validity, now)?;
    Ok(certificate.store(dir.path(), Some(&key))?)
}

/// Creates a single-manager cluster from a backup. Workers reconnect if this host has the address
/// of a former manager.
pub(super) fn restore(
    config: &Config,
    dir: &NodeDir,
    file: &Path,
    address: &str,
) -> anyhow::Result<Identity> {
    if file.is_dir() || file.to_string_lossy().starts_with("s3:") {
        bail!(
            "--restore needs a backup file; for a repository, start the agent without it and run \
             \"ctl cluster restore\""
        );
    }
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut backup =
        Backup::open_exported(&bytes, config.unlock_key.as_ref(), config.recovery_key.as_ref())
            .with_context(|| format!("cannot restore {}", file.display()))?;
    let origin = ClusterRecovery { mode: RecoveryMode::Unconfirmed.into(), ..Default::default() };
    backup.begin_recovery(origin, |_| {})?;
    let accounts: Vec<String> = backup.store.tokens().map(|record| record.author_name()).collect();
    if !accounts.is_empty() {
        tracing::warn!(
            accounts = %accounts.join(", "),
            "the backup's tokens and users have access again, even if they were revoked since; \
             remove them with \"ctl token revoke\" and \"ctl user rm\""
        );
    }
    tracing::warn!(
        "backups and notifiers are paused; run \"ctl cluster resume\" if this cluster replaces the \
         original, or \"ctl cluster drill\" to rehearse"
    );
    install(config, dir, &backup, &state_file::encode(&backup.store), address)
}

/// Replaces this node's cluster with the state that `ctl cluster restore` has staged. An interrupted
/// attempt is repeated at the next start.
pub(super) fn restore_staged(
    config: &Config,
    dir: &NodeDir,
    address: &str,
) -> anyhow::Result<Identity> {
    let file = dir.staged_restore_file();
    let failed = || format!("cannot restore {}", file.display());
    let bytes = std::fs::read(&file).with_context(failed)?;
    let backup = Backup::open(&bytes, None).with_context(failed)?;
    dir.clear()?;
    let identity = install(config, dir, &backup, &bytes, address)?;
    std::fs::remove_file(&file).with_context(failed)?;
    // A file that returned after a power failure would replace the cluster again.
    std::fs::File::open(&config.data_dir)?.sync_all().with_context(failed)?;
    Ok(identity)
}

/// Writes the state of a manager that starts from `backup`, which is encoded as `bytes`.
fn install(
    config: &Config,
    dir: &NodeDir,
    backup: &Backup,
    bytes: &[u8],
    address: &str,
) -> anyhow::Result<Identity> {
    let identity = Identity {
        node: NodeId::from_random(random_bits()?),
        cluster: backup.ca.cluster().to_owned(),
    };
    let validity = Settings::from_store(&backup.store).certificate_validity;
    // Use a random Raft ID, because managers of the old cluster may come back and contact this one.
    let raft_id = raft_id(random_bits()?);
    write_manager_state(dir, &backup.ca, identity.node, &[address.to_owned()], validity, raft_id)?;
    dir.write_bytes("restore", bytes)?;
    identity.save(&config.data_dir)?;
    Ok(identity)
}

/// Returns the bootstrap or restore that still has to be committed, if any.
pub(super) fn pending(
    config: &Config,
    dir: &NodeDir,
    identity: &Identity,
    address: &str,
    raft_id: NonZeroU64,
) -> anyhow::Result<Option<(BootstrapMode, Bootstrap)>> {
    let node = founder(config, identity, address, raft_id);
    let file = dir.restore_file();
    if file.exists() {
        let bytes = std::fs::read(&file);
        let bytes = bytes.with_context(|| format!("cannot read {}", file.display()))?;
        let backup = Backup::open(&bytes, config.unlock_key.as_ref())
            .with_context(|| format!("cannot restore {}", file.display()))?;
        let bootstrap = Bootstrap { node, ca: None, force_new_cluster: true };
        return Ok(Some((BootstrapMode::Restore(Box::new(backup.store)), bootstrap)));
    }
    if dir.ca_dir().exists() {
        let now = SystemTime::now();
        let ca = ClusterCa::open_or_create(&dir.ca_dir(), &identity.cluster, now)?;
        return Ok(Some((
            BootstrapMode::New,
            Bootstrap { node, ca: Some(ca), force_new_cluster: false },
        )));
    }
    Ok(None)
}

/// Prepares to continue as the only manager (`--force-new-cluster`).
pub(super) fn force_new_cluster(
    config: &Config,
    identity: &Identity,
    address: &str,
    raft_id: NonZeroU64,
    dir: &NodeDir,
) -> anyhow::Result<(BootstrapMode, Option<Bootstrap>)> {
    // The marker lets an interrupted attempt resume even without the flag.
    dir.begin_force_new_cluster()?;
    let node = founder(config, identity, address, raft_id);
    Ok((
        BootstrapMode::ForceNewCluster,
        Some(Bootstrap { node, ca: None, force_new_cluster: true }),
    ))
}

fn founder(
    config: &Config,
    identity: &Identity,
    address: &str,
    raft_id: NonZeroU64,
) -> BootstrapNode {
    BootstrapNode {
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
            "--force-new-cluster is for a manager that has lost quorum; {} belongs to no cluster",
            config.data_dir.display()
        );
    }
    Ok(())
}
