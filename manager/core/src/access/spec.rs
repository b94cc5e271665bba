//! Checks the values in a deployer's service specs, and the objects that they refer to.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::spec::log::{self, OptionAccess};
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{ContainerSpec, LogDriver, PayloadKind, PayloadReference, TaskSpec};

use super::grant::capability_name;
use super::{Denied, GrantKind, Policy};
use crate::store::{Key, Object, Payload, Service};

/// Docker's default capabilities, which compose files add back after `cap_drop: [ALL]`.
const DEFAULT_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD \
    NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
/// Namespace modes that share nothing with the host or another container.
const PRIVATE_MODES: [&str; 5] = ["", "none", "private", "shareable", "remapped"];

impl Policy<'_> {
    /// Checks that the user may deploy the spec of `service`.
    pub(super) fn check_service(&self, service: &Service) -> Result<(), Denied> {
        self.check_fields(&*service.spec)?;
        self.check_ports(service)?;
        self.check_routes(service)?;

        // Routes also reach the tasks of earlier specs, which may be in the host's namespace.
        for task in self.store.service_tasks(service.id).filter(|_| !service.routes().is_empty()) {
            if task.holds_resources() && crate::ingress::backends::shares_namespace(&task.spec) {
                self.check_task(service, &task.spec)?;
            }
        }

        let Some(task) = &service.spec.task else { return Ok(()) };
        if task.priority > 0 {
            self.require_host("a priority above 0, which preempts other stacks' tasks,")?;
        }
        if let Some(container) = &task.container {
            if !self.keeps_cloned_image(service) {
                self.check_image_use(&container.image)?;
            }
            container.log.iter().try_for_each(|driver| self.check_log_driver(driver))?;
        }
        self.check_task(service, task)
    }

    /// Checks that a process in a task of `service` can reach nothing that is denied to the user.
    pub(crate) fn check_task(&self, service: &Service, task: &TaskSpec) -> Result<(), Denied> {
        self.require_imposed(service)?;
        self.check_sandbox(service, task)?;
        self.check_entered(task.colocated_services())
    }

    /// Checks the named services, whose containers the user's processes can enter, and the services
    /// that they share namespaces or volumes with. Earlier specs count too: their tasks may still
    /// run, or return in an automatic rollback.
    pub(super) fn check_entered(&self, names: Vec<&str>) -> Result<(), Denied> {
        let mut queue: Vec<String> = names.into_iter().map(str::to_owned).collect();
        let mut seen = BTreeSet::new();
        while let Some(name) = queue.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }

            let subject = format!("sharing with service {name}, which does not exist,");
            let service = self.service_by_name(&name).ok_or(Denied::Admin { subject })?;
            self.require_owner(service.stack, "service", &name)?;
            self.require_source_access_by_id(service.stack)?;

            let revisions =
                self.store.revisions(service.id).flat_map(|revision| &revision.spec.task);
            let tasks = self.store.service_tasks(service.id).filter(|task| task.holds_resources());
            let mut specs: Vec<&TaskSpec> = tasks.map(|task| &*task.spec).collect();
            specs.extend(revisions.chain(&service.spec.task));
            specs.dedup();
            for spec in specs {
                let checked = self.check_sandbox(service, spec);
                checked.map_err(|denied| denied.within("sharing with service", &name))?;
                queue.extend(spec.colocated_services().into_iter().map(str::to_owned));
            }
        }
        Ok(())
    }

    /// Returns a service as it will be after the pending changes.
    pub(super) fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        let pending = self.pending.values().find_map(|object| match object {
            Object::Service(service) if service.spec.name == name => Some(service),
            _ => None,
        });
        pending.or_else(|| self.store.service_by_name(name))
    }

    /// Checks what the task itself can reach: its networks, privileges, payloads and mounts.
    fn check_sandbox(&self, service: &Service, task: &TaskSpec) -> Result<(), Denied> {
        self.check_fields(task)?;
        if service.spec.cloud_metadata == Some(true) {
            self.require_grant(GrantKind::CloudMetadata, "", "x-shoal-cloud-metadata")?;
        }
        for attached in &task.networks {
            match attached.network_id.parse().ok().and_then(|id| self.object(Key::Network(id))) {
                Some(Object::Network(network)) if self.manages_id(network.stack) => {
                    self.check_fields(&*network.spec)?;
                }
                Some(Object::Network(network)) => {
                    self.require_shared(GrantKind::Network, &network.spec.name)?;
                }
                _ => self.require_shared(GrantKind::Network, &attached.network_id)?,
            }
        }

        let Some(container) = &task.container else { return Ok(()) };
        self.check_privileges(container)?;
        container.payloads.iter().try_for_each(|used| self.check_reference(used))?;
        container.mounts.iter().try_for_each(|mount| self.check_mount(service, mount))
    }

    fn check_privileges(&self, container: &ContainerSpec) -> Result<(), Denied> {
        for (namespace, mode) in [
            ("network", &container.network_mode),
            ("PID", &container.pid_mode),
            ("IPC", &container.ipc_mode),
            ("UTS", &container.uts_mode),
            ("cgroup", &container.cgroup_mode),
            ("user", &container.userns_mode),
        ] {
            let is_colocated = matches!(namespace, "network" | "PID" | "IPC")
                && NamespaceMode::parse(mode).service().is_some();
            if !is_colocated && !PRIVATE_MODES.contains(&mode.as_str()) {
                self.require_host(&format!("the {namespace} namespace mode {mode}"))?;
            }
        }

        for name in container.cap_add.iter().map(|name| capability_name(name)) {
            if !DEFAULT_CAPABILITIES.split(' ').any(|default| default == name) {
                self.require_grant(GrantKind::Capability, &name, "cap_add")?;
            }
        }
        for name in container.security.iter().filter_map(|option| option.split(['=', ':']).next()) {
            if name != "no-new-privileges" {
                self.require_host(&format!("the security option {name}"))?;
            }
        }

        if container.oom_score_adj.is_some_and(|score| score < 0) {
            self.require_host("a negative oom_score_adj")?;
        }
        self.check_ulimits(&container.ulimits)
    }

    /// Checks a reference by both ID and name, because new versions of a secret are matched by name.
    pub(super) fn check_reference(&self, used: &PayloadReference) -> Result<(), Denied> {
        match used.payload_id.parse().ok().and_then(|id| self.object(Key::Payload(id))) {
            Some(Object::Payload(payload))
                if payload.kind() == used.kind() && payload.spec.name == used.name =>
            {
                self.check_payload_use(&payload)
            }
            _ => Err(Denied::Admin {
                subject: format!("an unknown version of the {} {}", used.kind(), used.name),
            }),
        }
    }

    pub(super) fn check_payload_use(&self, payload: &Payload) -> Result<(), Denied> {
        use PayloadKind::{Config, Files, Secret};
        let name = &payload.spec.name;
        match payload.kind() {
            Secret | Config | Files if self.owns_payload(payload) => Ok(()),
            Secret => self.require_shared(GrantKind::Secret, name),
            Config => self.require_shared(GrantKind::Config, name),
            kind => Err(Denied::Admin { subject: format!("mounting the {kind} {name}") }),
        }
    }

    /// Checks where logs go. The agent connects to collectors as root, from the host's network.
    fn check_log_driver(&self, driver: &LogDriver) -> Result<(), Denied> {
        for (name, value) in &driver.options {
            let subject = format!("the log option {name}");
            match log::option_access(name, value) {
                OptionAccess::Harmless => {}
                OptionAccess::Destination if name.ends_with("-skip-verify") => {}
                OptionAccess::Destination => {
                    self.require_grant(GrantKind::Log, &without_credentials(value), &subject)?;
                }
                OptionAccess::HostFile => self.require_host(&subject)?,
            }
        }

        let name = &driver.name;
        let has_option = |suffix| driver.options.contains_key(&format!("{name}-{suffix}"));
        if log::is_remote(name) && !has_option("address") && !has_option("url") {
            self.require_grant(GrantKind::Log, name, "the log driver's default address")?;
        }
        Ok(())
    }
}

/// Removes the user information from a URL, so that it can neither pose as the host nor appear in
/// an audit event.
fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |start| start + "://".len()));
    let authority = rest.split(['/', '\\', '?', '#']).next().unwrap_or_default();
    format!("{scheme}{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}
