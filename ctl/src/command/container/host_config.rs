//! Host configuration flags shared by standalone containers and services: devices, privileges,
//! namespaces and logging.

use anyhow::Context;
use clap::Args;
use shoal_proto::v1::{ContainerSpec, Device, LogDriver};

use super::limits::bytes;
use super::options::pairs;

use crate::host::untrusted_path::UntrustedDirs;

/// Host configuration flags. Each flag that is set replaces the existing value.
#[derive(Debug, Args)]
pub(in crate::command) struct HostConfigArgs {
    /// Domain name
    #[arg(long)]
    domainname: Option<String>,
    /// Size of /dev/shm [default: 64m]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    shm_size: Option<i64>,
    /// Add a host device (HOST_PATH[:CONTAINER_PATH[:rwm]]) or CDI device (VENDOR/CLASS=NAME)
    #[arg(long, value_parser = device)]
    device: Vec<DeviceArg>,
    /// GPUs to add, as named in the node's CDI specs ("all" or "device=0,1")
    #[arg(long, value_name = "GPUS", value_parser = gpus)]
    gpus: Option<Gpus>,
    /// Add a rule to the cgroup allowed devices list (e.g. "c 189:* rwm")
    #[arg(long, value_name = "RULE")]
    device_cgroup_rule: Vec<String>,
    /// Grant all capabilities and devices, and disable path masking and seccomp
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    privileged: Option<bool>,
    /// Security options (seccomp=FILE|unconfined, no-new-privileges, apparmor=PROFILE,
    /// label=user|role|type|level|filetype:VALUE, label=disable, systempaths=unconfined)
    #[arg(long, value_name = "OPTION")]
    security_opt: Vec<String>,
    /// User namespace: host, or remapped to use IDs that are unassigned on the host
    #[arg(long, value_name = "MODE")]
    userns: Option<String>,
    /// PID namespace: host or container:NAME
    #[arg(long, value_name = "MODE")]
    pid: Option<String>,
    /// IPC namespace: private, shareable, none (without /dev/shm), host or container:NAME
    #[arg(long, value_name = "MODE")]
    ipc: Option<String>,
    /// UTS namespace: host or container:NAME
    #[arg(long, value_name = "MODE")]
    uts: Option<String>,
    /// Cgroup namespace: private or host
    #[arg(long, value_name = "MODE")]
    cgroupns: Option<String>,
    /// Parent cgroup, relative to the cgroup root; containers in it share its limits
    #[arg(long, value_name = "GROUP")]
    cgroup_parent: Option<String>,
    /// Add an annotation, which is passed to device hooks (NAME=VALUE)
    #[arg(long)]
    annotation: Vec<String>,
    /// Adjust the OOM killer score (-1000 to 1000)
    #[arg(long, value_name = "NUMBER", allow_hyphen_values = true)]
    oom_score_adj: Option<i32>,
    /// Logging driver (json-file, local, journald, syslog, gelf, fluentd, loki, none) [default: the
    /// node's]
    #[arg(long, value_name = "DRIVER")]
    log_driver: Option<String>,
    /// Log driver option, such as max-size=20m, tag={{.Name}} or syslog-address=tcp://HOST:514
    #[arg(long, value_name = "OPTION")]
    log_opt: Vec<String>,
}

impl HostConfigArgs {
    /// Applies the flags that are set to `spec`.
    ///
    /// # Errors
    ///
    /// Returns an error if a seccomp profile cannot be read.
    pub(in crate::command) fn apply(&self, spec: &mut ContainerSpec) -> anyhow::Result<()> {
        fn set<T: Clone>(field: &mut T, value: &Option<T>) {
            if let Some(value) = value {
                field.clone_from(value);
            }
        }

        set(&mut spec.domainname, &self.domainname);
        set(&mut spec.shm_size_bytes, &self.shm_size);
        set(&mut spec.privileged, &self.privileged);
        set(&mut spec.userns_mode, &self.userns);
        set(&mut spec.pid_mode, &self.pid);
        set(&mut spec.ipc_mode, &self.ipc);
        set(&mut spec.uts_mode, &self.uts);
        set(&mut spec.cgroup_mode, &self.cgroupns);
        set(&mut spec.cgroup_parent, &self.cgroup_parent);
        if !self.annotation.is_empty() {
            spec.annotations = pairs(&self.annotation);
        }
        spec.oom_score_adj = self.oom_score_adj.or(spec.oom_score_adj);

        if !self.device.is_empty() || self.gpus.is_some() {
            spec.devices.clear();
            spec.cdi_devices = self.gpus.as_ref().map(|gpus| gpus.0.clone()).unwrap_or_default();
        }
        for value in &self.device {
            match value {
                DeviceArg::Path(device) => spec.devices.push(device.clone()),
                DeviceArg::Cdi(name) => spec.cdi_devices.push(name.clone()),
            }
        }
        if !self.device_cgroup_rule.is_empty() {
            spec.device_cgroup_rules.clone_from(&self.device_cgroup_rule);
        }

        if !self.security_opt.is_empty() {
            spec.security = security(&self.security_opt)?;
        }
        if self.log_driver.is_some() || !self.log_opt.is_empty() {
            let name = self.log_driver.clone().unwrap_or_default();
            spec.log = Some(LogDriver { name, options: pairs(&self.log_opt) });
        }
        Ok(())
    }
}

/// A `--device` value: a host path or a CDI name.
#[derive(Debug, Clone)]
enum DeviceArg {
    Path(Device),
    Cdi(String),
}

/// CDI names of the requested GPUs.
#[derive(Debug, Clone)]
struct Gpus(Vec<String>);

fn gpus(text: &str) -> Result<Gpus, String> {
    // The node determines the vendor.
    let named = |name: &str| format!("gpu={name}");
    let text = text.trim_matches('"');
    match text.strip_prefix("device=") {
        Some(list) if !list.is_empty() => Ok(Gpus(list.split(',').map(named).collect())),
        None if text == "all" => Ok(Gpus(vec![named("all")])),
        // A count selects the first GPUs, which CDI numbers from 0.
        _ => match text.parse::<u32>() {
            Ok(count @ 1..) => {
                Ok(Gpus((0..count).map(|index| named(&index.to_string())).collect()))
            }
            _ => Err(format!(
                "invalid GPU request {text:?}: expected all, a number, or device=NAME,…"
            )),
        },
    }
}

fn device(text: &str) -> Result<DeviceArg, String> {
    if !text.starts_with('/') && text.contains('=') {
        return Ok(DeviceArg::Cdi(text.to_owned()));
    }
    parse_device_path(text).map(DeviceArg::Path)
}

fn parse_device_path(text: &str) -> Result<Device, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let is_access = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
    let (host, container, access) = match parts[..] {
        [host] => (host, "", ""),
        [host, access] if is_access(access) => (host, "", access),
        [host, container] => (host, container, ""),
        [host, container, access] if is_access(access) => (host, container, access),
        _ => return Err(format!("{text:?} is not of the form PATH[:PATH[:rwm]]")),
    };
    Ok(Device {
        host_path: host.to_owned(),
        container_path: container.to_owned(),
        access: access.to_owned(),
    })
}

/// Inlines seccomp profiles. The client reads them so that the agent never opens the user's files.
fn security(options: &[String]) -> anyhow::Result<Vec<String>> {
    let read = |option: &String| match option.strip_prefix("seccomp=") {
        None | Some("unconfined") => Ok(option.clone()),
        Some(path) => {
            let text = UntrustedDirs::default()
                .read_to_string(path)
                .with_context(|| format!("cannot read the seccomp profile {path}"))?;
            Ok(format!("seccomp={text}"))
        }
    };
    options.iter().map(read).collect()
}
