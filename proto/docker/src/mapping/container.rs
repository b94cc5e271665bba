//! Maps the configuration of a container: create and update requests, and the matching sections of
//! an inspect response.
//!
//! Every field of Docker's request is converted, refused, or has no effect on Linux. The reference
//! page of the Docker API lists the last two groups.

mod config;
mod host_config;
pub mod network;
mod ports;
mod resources;

use std::collections::BTreeSet;
use std::mem::take;
use std::path::PathBuf;

use serde_json::{Value as Json, json};
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{
    ContainerConfig, ContainerLimits, ContainerSpec, InspectContainerResponse, Mount, Network,
    UpdateContainerRequest,
};
use shoal_proto::{TaskId, docker_id};

pub use self::config::grace_period;
pub(crate) use self::host_config::{MASKED_PATHS, READONLY_PATHS};
use self::network::NetworkingConfig;
use super::field::{Field, Settings, to_repeat};
use crate::request::{self, Result};
use crate::{Value, mount};

const CONFIG: &[&[Field]] = &[config::FIELDS];
const HOST_CONFIG: &[&[Field]] = &[host_config::FIELDS, resources::FIELDS];

const UNSUPPORTED: [(&str, &str); 10] = [
    ("HostConfig.Capabilities", "use CapAdd and CapDrop"),
    ("HostConfig.Cgroup", "use CgroupParent"),
    ("HostConfig.CpuCount", "use NanoCpus"),
    ("HostConfig.CpuPercent", "use NanoCpus"),
    ("HostConfig.DeviceRequests.Options", "configure the device in its CDI spec"),
    ("HostConfig.DiskQuota", "use a tmpfs or a volume of limited size"),
    ("HostConfig.IOMaximumBandwidth", "use BlkioDeviceReadBps and BlkioDeviceWriteBps"),
    ("HostConfig.IOMaximumIOps", "use BlkioDeviceReadIOps and BlkioDeviceWriteIOps"),
    ("HostConfig.LxcConf", "remove the field"),
    ("HostConfig.StorageOpt", "use a tmpfs or a volume of limited size"),
];

/// The form in which a view shows container IDs.
#[derive(Debug, Clone, Copy)]
pub enum IdForm {
    /// The ID that `ctl` prints.
    Native,
    /// The 64 digits that Docker clients expect.
    Docker,
}

impl IdForm {
    pub(crate) fn id(self, id: &str) -> String {
        match self {
            Self::Native => id.to_owned(),
            Self::Docker => docker_id(id),
        }
    }

    /// Converts a namespace mode that refers to a container by ID. Returns `None` for other modes.
    pub(crate) fn mode(self, mode: &str) -> Option<String> {
        let id =
            NamespaceMode::parse(mode).container().filter(|id| id.parse::<TaskId>().is_ok())?;
        Some(NamespaceMode::Container(&self.id(id)).to_string())
    }
}

/// Returns `Config` and `HostConfig` of an inspect response.
pub(crate) fn show(found: &InspectContainerResponse, ids: IdForm) -> (Value, Value) {
    let mut config = found.config().clone();
    let mut spec = config.spec.take().unwrap_or_default();
    let mut limits = spec.limits.take().unwrap_or_default();
    let block_io = limits.block_io.take().unwrap_or_default();
    for mode in [&mut spec.network_mode, &mut spec.pid_mode, &mut spec.ipc_mode] {
        if let Some(converted) = ids.mode(mode) {
            *mode = converted;
        }
    }

    let sent: Json = serde_json::from_str(&config.docker_settings).unwrap_or_default();
    let image: Json = serde_json::from_str(&found.image_config).unwrap_or_default();
    let image = image["config"].clone();
    let summary = found.summary().clone();
    let mut settings =
        Settings { config, spec, limits, block_io, summary, image, pending: Pending::default() };
    config::apply_defaults(&mut settings);
    (settings.show(CONFIG, &sent["Config"]), settings.show(HOST_CONFIG, &sent["HostConfig"]))
}

/// The parts of a request that take effect only after all fields are read.
#[derive(Default)]
pub(super) struct Pending {
    has_empty_entrypoint: bool,
    references: Vec<Reference>,
    anonymous_volumes: Vec<String>,
    masked_paths: Option<Vec<String>>,
    readonly_paths: Option<Vec<String>>,
    network_disabled: bool,
    network_mode: String,
    mac_address: String,
    limits_kernel_memory: bool,
}

/// A link to another container, or a request for its mounts.
pub struct Reference {
    /// The name or ID of the other container.
    pub container: String,
    kind: ReferenceKind,
}

enum ReferenceKind {
    Link { alias: String },
    Volumes { read_only: bool },
}

/// A create request. The caller looks up the objects that it refers to.
pub struct CreateRequest {
    settings: Settings,
    networking: NetworkingConfig,
}

impl CreateRequest {
    /// Parses the body of `POST /containers/create`.
    ///
    /// # Errors
    /// Fails if a field is invalid or unsupported.
    pub fn parse(body: &Json) -> Result<Self> {
        request::refuse(body, &UNSUPPORTED)?;

        let mut settings = Settings::default();
        let host = request::field(body, "HostConfig");
        settings.read(CONFIG, "Config", body)?;
        settings.read(HOST_CONFIG, "HostConfig", host)?;
        host_config::finish(&mut settings)?;

        // An inspect response, which always names the runtime, shows the default mode as "private".
        // Only the default lets other containers join the namespace.
        if settings.spec.ipc_mode == "private" && host["Runtime"] == "runc" {
            settings.spec.ipc_mode.clear();
        }

        // Store the fields that an inspect response repeats as the client sent them.
        let mut config = to_repeat(CONFIG, body);
        config.retain(|_, value| !value.is_null());
        settings.config.docker_settings = json!({
            "Config": config,
            "HostConfig": to_repeat(HOST_CONFIG, host),
            "Empty": host_config::empty_fields(host),
        })
        .to_string();

        let networking = request::decode(request::field(body, "NetworkingConfig"))?;
        Ok(Self { settings, networking })
    }

    /// Returns the name of the image.
    pub fn image(&self) -> &str {
        &self.settings.spec.image
    }

    /// Describes the settings that have no effect.
    pub fn warnings(&self) -> Vec<String> {
        resources::warnings(&self.settings)
    }

    /// Returns whether the request needs [`Self::use_image_command`]. An empty list clears the
    /// image's entrypoint, but unlike `[""]` it keeps the command.
    pub fn needs_image_command(&self) -> bool {
        self.settings.pending.has_empty_entrypoint && self.settings.spec.args.is_empty()
    }

    /// Takes the command from the image's JSON configuration.
    pub fn use_image_command(&mut self, image_config: &str) {
        let image: Json = serde_json::from_str(image_config).unwrap_or_default();
        self.settings.spec.args = config::strings(&image["config"]["Cmd"]);
    }

    /// Returns the references to other containers. Pass each to [`Self::resolve`].
    pub fn take_references(&mut self) -> Vec<Reference> {
        let mut references = take(&mut self.settings.pending.references);
        // The CLI repeats the links of an endpoint, whose targets need not exist yet.
        references.retain(|reference| match reference.kind {
            ReferenceKind::Link { .. } => !self.networking.links_to(&reference.container),
            ReferenceKind::Volumes { .. } => true,
        });
        references
    }

    /// Adds a link to the container `other`, or the mounts inherited from it.
    pub fn resolve(&mut self, reference: Reference, other: InspectContainerResponse) {
        let spec = &mut self.settings.spec;
        match reference.kind {
            ReferenceKind::Link { alias } => {
                spec.links.push(format!("{alias}={}", other.summary().name));
            }
            ReferenceKind::Volumes { read_only } => {
                mount::inherit(&mut spec.mounts, other.mounts, read_only);
            }
        }
    }

    /// Returns the configuration of a container called `name`. `known` are the node's networks.
    ///
    /// # Errors
    /// Fails if the network settings are invalid.
    pub fn into_config(mut self, name: String, known: &[Network]) -> Result<ContainerConfig> {
        let limits = resources::take_limits(&mut self.settings);
        let Settings { mut config, mut spec, pending, .. } = self.settings;
        spec.limits = Some(ContainerLimits { pids: limits.pids.max(0), ..limits });
        add_anonymous_volumes(&mut spec, pending.anonymous_volumes.into_iter());
        if pending.network_disabled {
            spec.network_mode = "none".to_owned();
        } else {
            self.networking.apply(&mut config, &mut spec, &pending.network_mode, known)?;
        }

        // The container's MAC address applies to the first network, if that is the primary network
        // and has none of its own.
        if let Some(first) =
            config.networks.first_mut().filter(|attachment| attachment.mac_address.is_empty())
            && (config.primary_network.is_empty() || config.primary_network == first.network)
        {
            first.mac_address = pending.mac_address;
        }
        Ok(ContainerConfig { name, spec: Some(spec), ..config })
    }
}

/// Adds an anonymous volume at each target that has no mount yet.
fn add_anonymous_volumes(spec: &mut ContainerSpec, targets: impl Iterator<Item = String>) {
    let mut taken: BTreeSet<PathBuf> =
        spec.mounts.iter().map(|mount| PathBuf::from(&mount.target)).collect();
    let free = targets.filter(|target| taken.insert(PathBuf::from(target)));
    spec.mounts.extend(free.map(|target| Mount { target, ..Mount::default() }));
}

/// Parses the body of `POST /containers/{id}/update`. Also returns warnings.
///
/// # Errors
/// Fails if a field is invalid or cannot be updated.
pub fn parse_update(
    container: String,
    body: &Json,
) -> Result<(UpdateContainerRequest, Vec<String>)> {
    let fixed = [
        "CgroupParent",
        "Devices",
        "DeviceCgroupRules",
        "DeviceRequests",
        "OomKillDisable",
        "Ulimits",
    ];
    let advice = "it cannot be updated, so recreate the container";
    request::refuse(body, &fixed.map(|field| (field, advice)))?;
    let mut settings = Settings::default();
    settings.read(&[resources::FIELDS], "Resources", body)?;
    let limits = resources::take_limits(&mut settings);
    let limits = Some(limits).filter(|limits| *limits != ContainerLimits::default());
    let request = UpdateContainerRequest { container, limits, restart: settings.config.restart };
    Ok((request, resources::warnings(&settings)))
}
