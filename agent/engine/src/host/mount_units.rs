//! Queries systemd's mount units, and orders the agent before them at shutdown
//! (docs/internals/host.md#the-data-directory).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::LazyLock;

use anyhow::bail;
use shoal_findings::HostCheck;
use shoal_spawn::sync::Mutex;
use tokio::process::Command;

/// Returns the name of the agent's unit, if it runs as a service of `Type=notify`.
pub fn own_service() -> Option<&'static str> {
    static NAME: LazyLock<Option<String>> = LazyLock::new(|| {
        std::env::var_os("NOTIFY_SOCKET")?;
        Some(shoal_runtime::service_cgroup()?.file_name()?.to_str()?.to_owned())
    });
    NAME.as_deref()
}

/// A mount that is configured or present.
#[derive(Debug)]
pub struct MountUnit {
    name: String,
    /// The mount point.
    pub path: String,
    /// Whether it is mounted.
    pub is_active: bool,
    /// Whether systemd is about to mount it.
    pub(crate) is_pending: bool,
    /// Whether it is configured to be mounted at boot, but is not mounted.
    pub(crate) is_missing: bool,
    /// Whether it is ordered after the agent, as for a share that a container serves.
    follows_agent: bool,
}

impl MountUnit {
    /// Returns the units whose mount points are among `paths`, which must not be empty. Returns none
    /// if systemd does not respond, because the records of the data still detect a missing mount.
    pub async fn find(paths: &BTreeSet<PathBuf>) -> Vec<Self> {
        let mut command = Command::new("systemctl");
        // systemctl(1) converts each path to the name of its mount unit.
        command.args(["show", "--property=Id,Where,LoadState,ActiveState,FragmentPath,Job,After"]);
        command.arg("--property=WantedBy,RequiredBy,ConditionResult,ConditionTimestampMonotonic");
        match run(command.args(paths)).await {
            Ok(text) => text.split("\n\n").filter_map(Self::parse).collect(),
            Err(error) => {
                tracing::warn!(%error, "cannot query systemd for mounts");
                Vec::new()
            }
        }
    }

    fn parse(properties: &str) -> Option<Self> {
        let value = |key: &str| properties.lines().find_map(|line| line.strip_prefix(key));
        if value("LoadState=")? != "loaded" {
            return None;
        }

        let is_active = value("ActiveState=")? == "active";
        // The unit of a manual mount can stay loaded after the unmount, but cannot be started.
        let has_unit_file = !value("FragmentPath=")?.is_empty();
        if !is_active && !has_unit_file {
            return None;
        }

        let mut after = value("After=").unwrap_or_default().split(' ');
        let is_wanted = ["WantedBy=", "RequiredBy="]
            .into_iter()
            .any(|key| value(key).is_some_and(|units| units.contains(".target")));
        // The result is also "no" while the conditions have never been checked.
        let is_skipped = value("ConditionResult=") == Some("no")
            && value("ConditionTimestampMonotonic=") != Some("0");
        Some(Self {
            name: value("Id=")?.to_owned(),
            path: value("Where=")?.to_owned(),
            is_active,
            is_pending: !is_active && value("Job=").is_some_and(|job| !matches!(job, "" | "0")),
            is_missing: !is_active && is_wanted && !is_skipped,
            follows_agent: after.any(|unit| Some(unit) == own_service()),
        })
    }

    /// Has systemd mount the filesystem, and waits for it.
    ///
    /// # Errors
    ///
    /// Returns an error if the mount fails or times out.
    pub async fn start(&self) -> anyhow::Result<()> {
        run(Command::new("systemctl").args(["start", "--"]).arg(&self.name)).await.map(drop)
    }

    /// Keeps the filesystem mounted at shutdown until the agent has stopped. A failure becomes a
    /// warning about the node.
    pub async fn outlive_agent(&self) {
        let Some(service) = own_service() else { return };
        if self.follows_agent {
            return;
        }

        let Self { name, path, .. } = self;
        let finding = self.order_before(service).await.err().map(|error| {
            HostCheck::Disk.warning(
                format!("a shutdown may unmount {path} before the containers stop: {error:#}"),
                format!("run \"systemctl edit {service}\" and add After={name} under [Unit]"),
            )
        });
        shoal_findings::set(name, finding);
    }

    /// Puts a transient unit without a process between this mount and `service`, because a running
    /// unit cannot gain dependencies.
    async fn order_before(&self, service: &str) -> anyhow::Result<()> {
        /// Keeps containers that start together from creating the same unit.
        static LOCK: LazyLock<Mutex<()>> = LazyLock::new(Mutex::default);
        let _guard = LOCK.lock().await;
        let hash = shoal_proto::stable_hash(format!("{service} {}", self.name));
        let name = format!("shoal-mount-{hash:016x}.service");
        if run(Command::new("systemctl").arg("is-active").arg(&name)).await.is_ok() {
            return Ok(());
        }
        let mut command = Command::new("systemd-run");
        command.args(["--collect", "--remain-after-exit", "--service-type=oneshot"]);
        command.arg(format!("--unit={name}"));
        command.arg(format!("--description=Shoal uses {}", self.path));
        // The values are unquoted, which would remove the backslashes of escapes such as \x2d.
        command.arg(format!("--property=After={}", self.name.replace('\\', r"\\")));
        command.arg(format!("--property=Before={}", service.replace('\\', r"\\")));
        run(command.arg("true")).await.map(drop)
    }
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
    fn only_a_loaded_unit_with_a_job_is_pending() {
        let is_pending = |rest: &str| {
            let text =
                format!("Where=/a\nId=a.mount\nFragmentPath=/f\nActiveState=inactive\n{rest}");
            MountUnit::parse(&text).map(|unit| unit.is_pending)
        };
        assert_eq!(is_pending("LoadState=not-found\nJob="), None);
        assert_eq!(is_pending("LoadState=loaded\nJob="), Some(false));
        assert_eq!(is_pending("LoadState=loaded\nJob=17"), Some(true));
    }
}
