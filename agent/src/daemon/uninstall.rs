//! Removes the host's containers, mounts and networking when Shoal is uninstalled.

use anyhow::Context;
use shoal_engine::Mirrors;

use super::INGRESS_DIR;
use super::startup::{check_privileges, open_host, open_payloads};
use crate::config::Config;
use crate::host::{self, dir_lock};

/// Stops all containers on this host and removes their networking, for uninstalling Shoal.
pub(crate) async fn end_containers(config: &Config) -> anyhow::Result<()> {
    // Containers outlive a data directory that was unmounted or deleted.
    let is_lost = host::data_record::verify(config).is_err();
    if !is_lost && !config.data_dir.exists() {
        return Ok(());
    }

    check_privileges()?;
    let lock_data = || dir_lock::acquire(&config.data_dir, 0o700, "--data-dir and --run-dir");
    let _data = (!is_lost).then(lock_data).transpose()?;
    let _run = dir_lock::acquire(&config.run_dir, 0o755, "--run-dir")?;
    let (runtime, network) = open_host(config).await?;

    shoal_engine::FloatingAddresses::release_all(&runtime, &config.run_dir).await;
    let containers = runtime.list()?;
    futures_util::future::join_all(containers.iter().map(|id| runtime.stop_gracefully(id))).await;
    // A process that writes to a suspended mirror exits only when the device is stopped.
    let mirrors = Mirrors::stop_all(&runtime, &config.data_dir);
    // Continue with the other containers if one fails.
    let deleted: Vec<_> = containers.iter().map(|container| runtime.delete(container)).collect();

    let volumes = shoal_engine::unmount_volumes(&config.data_dir);
    let payloads = open_payloads(config)?.close().context("cannot unmount the secrets tmpfs");
    shoal_ingress::kill_all(&config.run_dir.join(INGRESS_DIR)).await;
    let network = network.remove_all().await;
    if let Ok(Some(warning)) = &network {
        tracing::warn!("{warning}");
    }
    runtime.close();

    // Report errors only now that every step has been attempted.
    deleted.into_iter().collect::<Result<(), _>>()?;
    network?;
    mirrors.context("cannot stop a mirrored volume")?;
    volumes.context("cannot unmount a volume")?;
    payloads
}
