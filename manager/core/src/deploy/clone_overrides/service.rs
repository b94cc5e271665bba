//! Removes the settings through which a clone's service would take the original's place.

use std::mem::take;

use shoal_proto::spec::label::{CLONE_CONFINED_LABEL, CLONE_HOST_ACCESS_LABEL};
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{NetworkAttachmentSpec, PortSpec, ServiceSpec, StackNetwork, TaskSpec};

use super::Overrides;

/// A service with this label, set to the clone's name, keeps the ports and host names that the
/// original does not have.
const PUBLISH_LABEL: &str = "shoal.clone.publish";
/// Prefixes of the labels from which third-party reverse proxies take host names.
const PROXY_LABELS: [&str; 2] = ["traefik.", "caddy"];
/// The environment variables from which nginx-proxy takes host names.
const PROXY_VARIABLES: [&str; 3] =
    ["VIRTUAL_HOST=", "VIRTUAL_HOST_MULTIPORTS=", "LETSENCRYPT_HOST="];

impl Overrides<'_> {
    /// Applies the overrides to one service, and notes each of them.
    pub(super) fn service(&mut self, spec: &mut ServiceSpec, networks: &mut Vec<StackNetwork>) {
        let mut notes = self.unpublish(spec);
        if remove_proxy_settings(spec) {
            notes.push("has no labels or variables for reverse proxies".to_owned());
        }
        if let Some(schedule) = spec.schedule.as_mut().filter(|schedule| !schedule.suspended) {
            schedule.suspended = true;
            notes.push("has its schedule suspended".to_owned());
        }
        if spec.image_update.take().is_some() {
            notes.push("does not follow new images".to_owned());
        }

        spec.depends_on.retain_mut(|dependency| self.redirect(&mut dependency.service, &mut notes));
        if let Some(task) = &mut spec.task {
            task.volumes_from.retain_mut(|source| self.redirect(&mut source.service, &mut notes));
            self.namespaces(task, networks, &mut notes);
            self.addresses(&spec.name, task, &mut notes);
            self.placement(&spec.name, task, &mut notes);
        }
        self.confine(spec, &mut notes);
        self.outbound(spec);

        notes.into_iter().for_each(|text| self.note("service", &spec.name, text));
    }

    /// Points a reference to a service at the clone. Returns `false` for a service of a third stack.
    fn redirect(&self, service: &mut String, notes: &mut Vec<String>) -> bool {
        let Some(counterpart) = self.names.counterpart(service) else {
            notes.push(format!("does not use service {service}"));
            return false;
        };

        let is_later_change = self.store.stack_by_name(self.names.clone).is_some();
        if is_later_change && counterpart != *service {
            notes.push(format!("does not use service {service}"));
        }
        *service = counterpart;
        true
    }

    /// Returns whether a label of the service or its containers is set to the clone's name. A branch
    /// cannot exempt its own preview.
    fn has_label(&self, spec: &ServiceSpec, key: &str) -> bool {
        if self.origin.preview.is_some() {
            return false;
        }
        let labels = [&spec.labels, &spec.task().container().labels];
        labels.iter().any(|all| all.get(key).is_some_and(|name| name == self.names.clone))
    }

    /// Drops the privileges and devices with which a container could write to the original's disks.
    fn confine(&self, spec: &mut ServiceSpec, notes: &mut Vec<String>) {
        let is_exempt = self.has_label(spec, CLONE_HOST_ACCESS_LABEL);
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        if is_exempt {
            container.labels.remove(CLONE_CONFINED_LABEL);
            return;
        }
        container.labels.insert(CLONE_CONFINED_LABEL.to_owned(), self.names.clone.to_owned());
        let removed = container.remove_host_access();
        notes.extend(removed.iter().map(|key| format!("does not use \"{key}\"")));
    }

    /// Removes the ports and routes, except those that [`PUBLISH_LABEL`] keeps. Returns notes.
    fn unpublish(&self, spec: &mut ServiceSpec) -> Vec<String> {
        let store = self.store;
        let is_preview = self.origin.preview.is_some();
        let may_publish = self.has_label(spec, PUBLISH_LABEL);
        let mut ports = Vec::<PortSpec>::new();
        let mut hosts = Vec::<String>::new();
        if let Some(original) = store.stack_by_name(self.names.original) {
            for service in store.stack_services(original.id) {
                ports.extend(
                    service.spec.ports.iter().filter(|port| port.published_port != 0).cloned(),
                );
                hosts.extend(service.spec.routes.iter().map(|route| route.host.clone()));
            }
        }

        // The label is named only where it would help.
        let reason = |is_taken: bool| match is_taken {
            _ if is_preview => String::new(),
            true => format!(", which stack {} has", self.names.original),
            false => format!(" without the label {PUBLISH_LABEL}={}", self.names.clone),
        };
        let mut notes = Vec::new();

        let is_taken = |port: &PortSpec| ports.iter().any(|taken| taken.overlaps(port));
        for port in spec.ports.extract_if(.., |port| !may_publish || is_taken(port)) {
            let name = match port.published_port {
                0 => format!("container port {}", port.target_port),
                number => format!("port {number}/{}", port.protocol()),
            };
            notes.push(format!("does not publish {name}{}", reason(is_taken(&port))));
        }

        // A preview's routes get other hosts instead.
        if is_preview {
            return notes;
        }
        for route in spec.routes.extract_if(.., |route| !may_publish || hosts.contains(&route.host))
        {
            let host = route.host;
            notes.push(format!("does not serve {host}{}", reason(hosts.contains(&host))));
        }
        notes
    }

    /// Points shared namespaces at the clone's services, and drops those of the host, of containers
    /// and of third stacks.
    fn namespaces(
        &self,
        task: &mut TaskSpec,
        networks: &mut Vec<StackNetwork>,
        notes: &mut Vec<String>,
    ) {
        let Some(container) = &mut task.container else { return };
        let had_network_mode = !container.network_mode.is_empty();

        for (key, mode) in [
            ("network_mode", &mut container.network_mode),
            ("pid", &mut container.pid_mode),
            ("ipc", &mut container.ipc_mode),
            ("uts", &mut container.uts_mode),
        ] {
            if let Some(mut service) = NamespaceMode::parse(mode).service().map(str::to_owned) {
                let is_kept = self.redirect(&mut service, notes);
                *mode = if is_kept { format!("service:{service}") } else { String::new() };
            } else if mode == "host" || NamespaceMode::parse(mode).container().is_some() {
                notes.push(format!("does not use \"{key}: {}\"", take(mode)));
            }
        }

        if had_network_mode && container.network_mode.is_empty() {
            let network_id = self.default_network(networks);
            task.networks = vec![NetworkAttachmentSpec { network_id, ..Default::default() }];
        }
    }

    /// Drops fixed names and addresses. The original's names become aliases in the clone's networks,
    /// so that configuration files that contain them reach the clone.
    fn addresses(&self, service: &str, task: &mut TaskSpec, notes: &mut Vec<String>) {
        let name = task
            .container
            .as_mut()
            .map(|container| take(&mut container.name))
            .filter(|name| !name.is_empty());
        notes.extend(name.iter().map(|name| format!("has no container_name {name}")));
        let original = service
            .strip_prefix(self.names.clone)
            .map(|rest| format!("{}{rest}", self.names.original));

        for attached in &mut task.networks {
            let mac = attached.interface.as_mut().map(|interface| take(&mut interface.mac_address));
            let fixed = [
                take(&mut attached.address),
                take(&mut attached.address6),
                mac.unwrap_or_default(),
            ];
            notes.extend(
                fixed
                    .iter()
                    .filter(|address| !address.is_empty())
                    .map(|address| format!("has no fixed address {address}")),
            );
            for alias in name.iter().chain(&original) {
                if !attached.aliases.contains(alias) {
                    attached.aliases.push(alias.clone());
                }
            }
        }
    }

    /// Drops the priority, points affinities at the clone, and pins the service to its recorded
    /// node.
    fn placement(&self, service: &str, task: &mut TaskSpec, notes: &mut Vec<String>) {
        if task.priority > 0 {
            notes.push(format!(
                "has no priority {}, which could preempt the original",
                take(&mut task.priority)
            ));
        }

        for affinity in task.placement.iter_mut().flat_map(|placement| &mut placement.affinities) {
            if let Some(counterpart) = self.names.counterpart(&affinity.service) {
                affinity.service = counterpart;
            }
        }

        if let Some(node) = self.origin.nodes.get(service).and_then(|id| self.store.host(id)) {
            let pin = format!("node.id=={}", node.id);
            let constraints = &mut task.placement.get_or_insert_default().constraints;
            if !constraints.contains(&pin) {
                constraints.push(pin);
            }
        }
    }
}

/// Removes the settings that would add the service to the original's backends in a third-party
/// reverse proxy. Returns whether there were any.
fn remove_proxy_settings(spec: &mut ServiceSpec) -> bool {
    let mut has_found = false;
    let mut keep = |text: &str, prefixes: &[&str]| {
        let is_match = prefixes.iter().any(|prefix| text.starts_with(prefix));
        has_found |= is_match;
        !is_match
    };
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    container.env.retain(|variable| keep(variable, &PROXY_VARIABLES));
    for labels in [&mut spec.labels, &mut container.labels] {
        labels.retain(|key, value| {
            (key == "traefik.enable" && value == "false") || keep(key, &PROXY_LABELS)
        });
    }
    has_found
}
