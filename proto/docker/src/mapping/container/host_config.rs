//! Converts Docker's `container.HostConfig`, except for resource limits and networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use shoal_docker::mount;
use shoal_proto::v1::{self, ContainerConfig, ContainerSpec, LogDriver, MountType};

use super::mounts::Mount;
use super::ports::{self, PortBinding};
use super::resources::RestartPolicy;
use crate::error::{ApiError, Result};
use crate::volumes::check_driver;

/// Maximum `Count` of a device request.
const MAX_GPUS: i64 = 64;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HostConfig {
    pub(super) network_mode: String,
    pub(super) links: Vec<String>,
    pub(super) volumes_from: Vec<String>,
    annotations: BTreeMap<String, String>,
    auto_remove: bool,
    binds: Vec<String>,
    cap_add: Vec<String>,
    cap_drop: Vec<String>,
    cgroup_parent: String,
    cgroupns_mode: String,
    /// Rows and columns.
    console_size: Vec<u32>,
    device_cgroup_rules: Vec<String>,
    device_requests: Vec<DeviceRequest>,
    devices: Vec<Device>,
    dns: Vec<String>,
    dns_options: Vec<String>,
    dns_search: Vec<String>,
    extra_hosts: Vec<String>,
    group_add: Vec<String>,
    init: bool,
    ipc_mode: String,
    isolation: String,
    log_config: LogConfig,
    masked_paths: Option<Vec<String>>,
    mounts: Vec<Mount>,
    oom_score_adj: i32,
    pid_mode: String,
    port_bindings: BTreeMap<String, Vec<PortBinding>>,
    privileged: bool,
    publish_all_ports: bool,
    readonly_paths: Option<Vec<String>>,
    readonly_rootfs: bool,
    restart_policy: RestartPolicy,
    runtime: String,
    security_opt: Vec<String>,
    shm_size: i64,
    sysctls: BTreeMap<String, String>,
    tmpfs: BTreeMap<String, String>,
    ulimits: Vec<Ulimit>,
    userns_mode: String,
    uts_mode: String,
    volume_driver: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Device {
    path_on_host: String,
    path_in_container: String,
    cgroup_permissions: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DeviceRequest {
    driver: String,
    count: i64,
    device_ids: Vec<String>,
    capabilities: Vec<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LogConfig {
    r#type: String,
    config: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

impl HostConfig {
    /// Adds the settings to `spec` and returns a configuration that contains it.
    pub(super) fn into_config(mut self, spec: ContainerSpec) -> Result<ContainerConfig> {
        self.check_runtime()?;
        let device = |device: Device| v1::Device {
            host_path: device.path_on_host,
            container_path: device.path_in_container,
            access: device.cgroup_permissions,
        };
        let ulimit = |Ulimit { name, soft, hard }| v1::Ulimit { name, soft, hard };
        let (mounts, security) = (self.take_mounts()?, self.security()?);
        let log = LogDriver { name: self.log_config.r#type, options: self.log_config.config };
        let spec = ContainerSpec {
            mounts,
            security,
            annotations: self.annotations,
            cap_add: self.cap_add,
            cap_drop: self.cap_drop,
            cdi_devices: cdi_devices(self.device_requests)?,
            cgroup_mode: self.cgroupns_mode,
            cgroup_parent: self.cgroup_parent,
            device_cgroup_rules: self.device_cgroup_rules,
            devices: self.devices.into_iter().map(device).collect(),
            dns: self.dns,
            dns_options: self.dns_options,
            dns_search: self.dns_search,
            extra_hosts: self
                .extra_hosts
                .iter()
                .map(|one| extra_host(one))
                .collect::<Result<_>>()?,
            group_add: self.group_add,
            init: self.init,
            ipc_mode: self.ipc_mode,
            log: Some(log).filter(|log| *log != LogDriver::default()),
            oom_score_adj: Some(self.oom_score_adj).filter(|score| *score != 0),
            pid_mode: self.pid_mode,
            privileged: self.privileged,
            read_only: self.readonly_rootfs,
            shm_size_bytes: self.shm_size,
            sysctls: self.sysctls,
            ulimits: self.ulimits.into_iter().map(ulimit).collect(),
            userns_mode: self.userns_mode,
            uts_mode: self.uts_mode,
            ..spec
        };
        Ok(ContainerConfig {
            spec: Some(spec),
            auto_remove: self.auto_remove,
            restart: self.restart_policy.to_proto()?,
            ports: ports::published(self.port_bindings)?,
            publish_all: self.publish_all_ports,
            console_rows: self.console_size.first().copied().unwrap_or(0),
            console_columns: self.console_size.get(1).copied().unwrap_or(0),
            ..ContainerConfig::default()
        })
    }

    fn check_runtime(&self) -> Result<()> {
        if !["", "runc", "io.containerd.runc.v2", "shoal"].contains(&self.runtime.as_str()) {
            let feature = format!("the runtime {:?}", self.runtime);
            return Err(ApiError::unsupported(
                &feature,
                "use the default runtime, and --gpus for GPUs",
            ));
        }
        match self.isolation.as_str() {
            "" | "default" => Ok(()),
            _ => Err(ApiError::unsupported("HostConfig.Isolation", "use the default isolation")),
        }
    }

    fn take_mounts(&mut self) -> Result<Vec<v1::Mount>> {
        check_driver(&self.volume_driver)?;
        let binds = self.binds.iter().map(|text| mount::volume(text));
        let tmpfs = self.tmpfs.iter().map(|(target, options)| mount::tmpfs(target, options));
        let short = binds.chain(tmpfs).map(|mount| mount.map_err(ApiError::bad_request));
        let mounts: Vec<v1::Mount> =
            short.chain(self.mounts.drain(..).map(Mount::into_proto)).collect::<Result<_>>()?;
        for one in &mounts {
            let source = &one.source;
            match one.r#type() {
                MountType::Volume => {
                    mount::check_volume_name(source).map_err(ApiError::bad_request)?
                }
                MountType::Bind if !source.starts_with('/') => {
                    return Err(ApiError::bad_request(format!(
                        "invalid mount path {source:?}: it must be absolute"
                    )));
                }
                _ => {}
            }
        }
        Ok(mounts)
    }

    fn security(&self) -> Result<Vec<String>> {
        let mut options = self.security_opt.clone();
        // These name Docker's default profiles, whose equivalents apply anyway.
        options.retain(|option| {
            !["seccomp=builtin", "apparmor=docker-default"].contains(&option.as_str())
        });
        match (self.masked_paths.as_deref(), self.readonly_paths.as_deref()) {
            (None, None) => {}
            (Some([]), Some([])) => options.push("systempaths=unconfined".to_owned()),
            _ => {
                return Err(ApiError::unsupported(
                    "custom MaskedPaths and ReadonlyPaths",
                    "omit both for the defaults, or leave both empty to expose all paths",
                ));
            }
        }
        Ok(options)
    }
}

/// Converts `NAME:ADDRESS` to the native `NAME=ADDRESS`.
fn extra_host(text: &str) -> Result<String> {
    let (name, address) = text.split_once([':', '=']).unwrap_or_default();
    let address = address.trim_matches(['[', ']']);
    let is_address = address == "host-gateway" || address.parse::<IpAddr>().is_ok();
    if name.is_empty() || name.contains(char::is_whitespace) || !is_address {
        return Err(ApiError::bad_request(format!(
            "invalid extra host {text:?}: expected NAME:ADDRESS"
        )));
    }
    Ok(format!("{name}={address}"))
}

/// Returns the CDI names of the requested devices. The node determines the vendor of a GPU.
fn cdi_devices(requests: Vec<DeviceRequest>) -> Result<Vec<String>> {
    let (mut names, mut count) = (Vec::new(), 0);
    for request in requests {
        let is_gpu = request.driver == "nvidia"
            || request.capabilities.iter().flatten().any(|one| one == "gpu");
        if request.driver == "cdi" {
            names.extend(request.device_ids);
        } else if !is_gpu || request.count > MAX_GPUS {
            return Err(ApiError::unsupported(
                "this device request",
                "request CDI devices by name",
            ));
        } else if request.count < 0 {
            names.push("gpu=all".to_owned());
        } else {
            names.extend(request.device_ids.iter().map(|id| format!("gpu={id}")));
            count = request.count.max(count);
        }
    }
    names.extend((0..count).map(|index| format!("gpu={index}")));
    Ok(names)
}
