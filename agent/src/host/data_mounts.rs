//! Waits for the mounts of the data directory, and orders the agent before them at shutdown.
//!
//! `RequiresMountsFor=` cannot do that: the unit file does not know the configured path, systemd
//! does not follow symlinks, and a failed dependency is never retried (decision 0097).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context, bail};
use shoal_findings::HostCheck;
use tokio::process::Command;

use crate::config::Config;
use crate::host::{dir_permissions, systemd};

/// Parts of the data directory that operators put on disks of their own.
const SUBDIRECTORIES: [&str; 4] = ["volumes", "images", "logs", "raft"];

/// Returns the paths at which a mount would provide the data directory or a part of it.
pub(super) fn possible_mount_points(data_dir: &Path) -> BTreeSet<PathBuf> {
    SUBDIRECTORIES.iter().flat_map(|name| traversed(&data_dir.join(name))).collect()
}

/// Returns the paths below the root that resolving `path` visits, whether or not they exist.
pub(super) fn traversed(path: &Path) -> Vec<PathBuf> {
    // Opening the data directory reports a path that cannot be resolved.
    let (mut steps, _) = dir_permissions::trace_path(path).unwrap_or_default();
    steps.retain(|step| step.parent().is_some());
    steps
}

/// Has systemd mount everything that the data directory needs. Does nothing without systemd, or for
/// an agent that was started by hand with another directory than the host's.
///
/// # Errors
///
/// Returns an error if a mount fails or times out.
pub(crate) async fn wait(config: &Config) -> anyhow::Result<()> {
    let service = systemd::own_service();
    let is_installed = service.is_some() || config.is_host_data_dir;
    if !is_installed || !Path::new("/run/systemd/system").exists() {
        return Ok(());
    }
    let mut units = BTreeSet::new();
    // Query again after each mount, which can reveal a symlink to another disk.
    'query: loop {
        for unit in mount_units(&config.data_dir).await {
            if units.insert(unit.name.clone()) && !unit.is_active {
                mount(&unit).await?;
                continue 'query;
            }
        }
        break;
    }
    if let Some(service) = service.filter(|_| !units.is_empty()) {
        let units = Vec::from_iter(units).join(" ");
        if let Err(error) = order_after(&service, &units).await {
            let finding = HostCheck::Disk.warning(
                format!("a shutdown may unmount the data before the containers stop: {error:#}"),
                format!("run \"systemctl edit {service}\" and add After={units} under [Unit]"),
            );
            shoal_findings::set("data-mounts", Some(finding));
        }
    }
    Ok(())
}

#[derive(Debug, PartialEq)]
struct MountUnit {
    name: String,
    path: String,
    is_active: bool,
}

async fn mount_units(data_dir: &Path) -> Vec<MountUnit> {
    let mut command = Command::new("systemctl");
    // systemctl(1) converts each path to the name of its mount unit.
    command.args(["show", "--property=Id,Where,LoadState,ActiveState"]);
    match run(command.args(possible_mount_points(data_dir))).await {
        Ok(text) => parse_units(&text),
        Err(error) => {
            // The record still prevents a start without the data.
            tracing::warn!(%error, "cannot query systemd for the mounts of the data directory");
            Vec::new()
        }
    }
}

fn parse_units(text: &str) -> Vec<MountUnit> {
    let parse = |unit: &str| {
        let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key));
        value("LoadState=").filter(|state| *state == "loaded")?;
        Some(MountUnit {
            name: value("Id=")?.to_owned(),
            path: value("Where=")?.to_owned(),
            is_active: value("ActiveState=")? == "active",
        })
    };
    text.split("\n\n").filter_map(parse).collect()
}

async fn mount(MountUnit { name, path, .. }: &MountUnit) -> anyhow::Result<()> {
    tracing::info!(%path, "waiting for the mount of the data directory");
    systemd::notify_status(&format!("Waiting for {path} to be mounted"));
    run(Command::new("systemctl").args(["start", "--", name.as_str()])).await.with_context(|| {
        format!(
            "cannot mount {path} for the data directory; if its disk is lost, update /etc/fstab \
             or the mount unit and run \"systemctl daemon-reload\""
        )
    })?;
    systemd::notify_status("");
    Ok(())
}

/// Makes systemd stop `service` before `units`. A running unit cannot gain dependencies, so this
/// puts a transient unit without a process between them.
async fn order_after(service: &str, units: &str) -> anyhow::Result<()> {
    let hash = shoal_proto::stable_hash(format!("{service} {units}").as_bytes());
    let name = format!("shoal-mounts-{hash:016x}.service");
    if run(Command::new("systemctl").arg("is-active").arg(&name)).await.is_ok() {
        return Ok(());
    }
    let mut command = Command::new("systemd-run");
    command.args(["--collect", "--remain-after-exit", "--service-type=oneshot"]);
    command.arg("--description=Mounts of the Shoal data directory").arg(format!("--unit={name}"));
    // The list is unquoted, which would remove the backslashes of escapes such as \x2d.
    command.arg(format!("--property=After={}", units.replace('\\', r"\\")));
    command.arg(format!("--property=Before={}", service.replace('\\', r"\\")));
    run(command.arg("true")).await.map(drop)
}

/// Runs `command` and returns its standard output.
async fn run(command: &mut Command) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } =
        command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).output().await?;
    if !status.success() {
        bail!("{}", String::from_utf8_lossy(&stderr).trim().replace('\n', " "));
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_a_symlink_to_a_disk_that_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("mnt/disk/shoal", top.join("data")).unwrap();
        let paths = possible_mount_points(&top.join("data"));
        assert!(paths.contains(&top.join("mnt/disk")) && !paths.contains(Path::new("/")));
    }

    #[test]
    fn skips_paths_without_a_mount_unit() {
        let text = "Where=/a\nId=a.mount\nLoadState=not-found\nActiveState=inactive\n\n\
                    Where=/a/b\nId=a-b.mount\nLoadState=loaded\nActiveState=activating\n";
        let unit = MountUnit { name: "a-b.mount".into(), path: "/a/b".into(), is_active: false };
        assert_eq!(parse_units(text), [unit]);
    }
}
