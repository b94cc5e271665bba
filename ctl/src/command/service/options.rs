//! Options shared by `service create` and `service update`. Only flags that are set change the
//! spec. In lists, an entry replaces any with the same key, such as a name or target.

mod container;
mod dns;
mod network;
pub(super) mod placement;
pub(super) mod port;
mod resources;
mod restart;
mod rollout;
mod schedule;
mod secrets_configs;
mod shellwords;

use std::collections::BTreeMap;

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_deploy::credentials_to_send;
use shoal_deploy::pin_images::{DeployedImage, PinTarget, ResolvePolicy, pin};
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{EndpointMode, NetworkAttachmentSpec, RegistryAuth, ServiceSpec};

pub(super) use container::{host, same_variable};
pub(super) use dns::option_name;
pub(super) use shellwords::ShellWords;

use super::mode;
use crate::client::Client;
use crate::command::container::options::pairs;
use crate::command::container::port::PublishedPorts;
use crate::host::credentials;
use crate::ui::output;

/// Flags that configure a service.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// Number of tasks, or of successful completions for a replicated job
    #[arg(long, value_name = "NUMBER")]
    replicas: Option<u64>,
    /// Number of job tasks to run concurrently; 0 for all
    #[arg(long, value_name = "NUMBER")]
    max_concurrent: Option<u64>,
    /// Set a service label (NAME=VALUE)
    #[arg(short, long, alias = "label-add")]
    label: Vec<String>,
    /// Attach to a network: a name or ID, name=NETWORK,alias=NAME,…, host, or none
    #[arg(long, alias = "network-add", value_parser = network::parse)]
    network: Vec<NetworkAttachmentSpec>,
    /// Publish a port: [[ADDRESS:]PORT:]PORT[/udp], or
    /// target=PORT,published=PORT,mode=ingress|host,protocol=tcp|udp|sctp,proxy-protocol=true|false
    ///
    /// With mode=host, each node picks a free port if published is omitted, or the first free port
    /// if it is a range.
    #[arg(short, long, alias = "publish-add", value_name = "PORT", value_parser = port::parse)]
    publish: Vec<PublishedPorts>,
    /// Resolve the service name to a virtual IP (vip) or to the task IPs (dnsrr) [default: vip]
    #[arg(long, value_enum, value_name = "MODE")]
    endpoint_mode: Option<Endpoint>,
    /// Route all of a client's connections to the same task while it is available
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    sticky: Option<bool>,
    /// Let the tasks reach the cloud provider's metadata service, and thereby use their node's role
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    cloud_metadata: Option<bool>,
    /// Replace an unreachable task only after it is known to have stopped. This is the default for a
    /// single replica that writes to shared storage
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    fenced: Option<bool>,
    /// Send your registry credentials to the managers, which store them encrypted for the service's
    /// nodes
    #[arg(long)]
    with_registry_auth: bool,
    /// Do not query the registry to resolve the image digest; each node resolves the tag itself
    #[arg(long)]
    no_resolve_image: bool,
    /// Agent to connect to (--host in other commands)
    // Reusing the global option's ID overrides it and frees `--host` for /etc/hosts entries.
    #[arg(id = "host", long = "socket", value_name = "URL")]
    socket: Option<String>,
    #[command(flatten, next_help_heading = "Container")]
    container: container::Container,
    #[command(flatten, next_help_heading = "Container")]
    resolving: dns::DnsArgs,
    #[command(flatten, next_help_heading = "Placement")]
    placement: placement::PlacementArgs,
    #[command(flatten, next_help_heading = "Resources")]
    resources: resources::ResourceArgs,
    #[command(flatten, next_help_heading = "Restart")]
    restart: restart::Restart,
    #[command(flatten, next_help_heading = "Updates")]
    update: rollout::UpdateConfigArgs,
    #[command(flatten, next_help_heading = "Rollbacks")]
    rollback: rollout::RollbackConfigArgs,
    #[command(flatten, next_help_heading = "Job schedule")]
    schedule: schedule::ScheduleArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Endpoint {
    Vip,
    Dnsrr,
}

/// Maps network names to IDs.
pub(super) type Networks = BTreeMap<String, String>;

impl Options {
    /// Returns whether any `--network` flag needs a name lookup.
    pub(super) fn has_networks(&self) -> bool {
        !self.network.is_empty()
    }

    /// Returns the registry credentials to send if `--with-registry-auth` is set.
    pub(super) fn login(&self, spec: &ServiceSpec) -> Option<RegistryAuth> {
        let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
        let image = container.map(|container| &container.image).filter(|_| self.with_registry_auth);
        image.and_then(|image| credentials_to_send(image, &credentials::for_image, &output::note))
    }

    /// Pins the image to its current digest, unless `--no-resolve-image` is set.
    pub(super) async fn pin(
        &self,
        client: &Client,
        spec: &mut ServiceSpec,
        old: Option<&ServiceSpec>,
    ) {
        if !self.no_resolve_image {
            let services = vec![PinTarget { spec, current: old.and_then(DeployedImage::of) }];
            pin(
                client,
                services,
                ResolvePolicy::Always,
                self.with_registry_auth,
                &credentials::for_image,
                &output::note,
            )
            .await;
        }
    }

    /// Returns whether a schedule was specified.
    pub(super) fn has_schedule(&self) -> bool {
        self.schedule.is_set()
    }

    /// Applies the flags that are set to `spec`. Network names missing from `networks` are left
    /// unresolved.
    ///
    /// # Errors
    ///
    /// Returns an error if a flag is invalid for the service's mode or a file cannot be read.
    pub(super) fn apply(&self, spec: &mut ServiceSpec, networks: &Networks) -> anyhow::Result<()> {
        self.apply_mode_flags(spec)?;
        spec.labels.extend(pairs::<Vec<_>>(&self.label));
        port::add(&mut spec.ports, &self.publish);
        match self.endpoint_mode {
            Some(Endpoint::Vip) => spec.set_endpoint_mode(EndpointMode::Vip),
            Some(Endpoint::Dnsrr) => spec.set_endpoint_mode(EndpointMode::Dnsrr),
            None => {}
        }
        spec.sticky = self.sticky.unwrap_or(spec.sticky);
        spec.cloud_metadata = self.cloud_metadata.or(spec.cloud_metadata);

        self.update.apply(&mut spec.update);
        self.rollback.apply(&mut spec.rollback);
        self.schedule.apply(spec)?;

        let task = spec.task.get_or_insert_default();
        for attached in &self.network {
            let mut attached = attached.clone();
            if let Some(id) = networks.get(&attached.network_id) {
                attached.network_id.clone_from(id);
            }
            // `host` and `none` replace all networks, and any network replaces them.
            match ["host", "none"].contains(&attached.network_id.as_str()) {
                true => task.networks.clear(),
                false => task.container.get_or_insert_default().network_mode.clear(),
            }
            upsert(&mut task.networks, attached, |a, b| a.network_id == b.network_id);
        }

        if let Some(fenced) = self.fenced {
            task.fenced = fenced;
            spec.unfenced = !fenced;
        }
        self.placement.apply(task);
        self.resources.apply(task);
        self.restart.apply(task);
        let container = task.container.get_or_insert_default();
        self.resolving.apply(container);
        self.container.apply(container)
    }

    /// Applies the replica flags and checks the flags that depend on the service mode.
    fn apply_mode_flags(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        let mode_name = mode::name(spec);
        let is_job = matches!(
            spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()),
            Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_))
        );
        if is_job && self.restart.is_always() {
            bail!(
                "--restart-condition any is not valid for a {mode_name}, whose tasks never restart \
                 after succeeding; use on-failure or none"
            );
        }

        let mut mode = spec.mode.as_mut().and_then(|mode| mode.mode.as_mut());
        if let Some(replicas) = self.replicas {
            match &mut mode {
                Some(Mode::Replicated(mode)) => mode.replicas = replicas,
                Some(Mode::ReplicatedJob(mode)) => mode.total_completions = replicas,
                _ => {
                    bail!("cannot use --replicas: a {mode_name} service has one task on each node")
                }
            }
        }
        if let Some(concurrent) = self.max_concurrent {
            match &mut mode {
                Some(Mode::ReplicatedJob(mode)) => mode.max_concurrent = concurrent,
                _ => bail!("--max-concurrent requires a replicated job, not a {mode_name} service"),
            }
        }
        Ok(())
    }
}

/// Replaces the first item for which `same` holds, or appends `new`.
fn upsert<T>(list: &mut Vec<T>, new: T, same: impl Fn(&T, &T) -> bool) {
    match list.iter_mut().find(|old| same(old, &new)) {
        Some(old) => *old = new,
        None => list.push(new),
    }
}

/// Edits an optional message, leaving it `None` if nothing changes. Replacing `None` with an empty
/// message would change the spec and recreate the tasks.
pub(super) fn edit<T: Clone + Default + PartialEq>(
    field: &mut Option<T>,
    change: impl FnOnce(&mut T),
) {
    let old = field.clone().unwrap_or_default();
    let mut new = old.clone();
    change(&mut new);
    if new != old {
        *field = Some(new);
    }
}

#[cfg(test)]
mod tests;
