//! The `--*-rm` flags of `ctl service update`.

use std::net::IpAddr;

use clap::Args;
use shoal_proto::net::port::coalesce;
use shoal_proto::v1::{ContainerSpec, PayloadKind, Placement, Platform, ServiceSpec, TaskSpec};

use super::options::placement::spread;
use super::options::port::Target;
use super::options::{Networks, edit, host, option_name, same_variable};
use crate::cli::platform::platform;
use crate::ui::output;

/// Flags that remove entries from a service.
#[derive(Debug, Args)]
pub(super) struct Removals {
    /// Remove an environment variable
    #[arg(long, value_name = "NAME")]
    env_rm: Vec<String>,
    /// Remove a service label
    #[arg(long, value_name = "NAME")]
    label_rm: Vec<String>,
    /// Remove a container label
    #[arg(long, value_name = "NAME")]
    container_label_rm: Vec<String>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "TARGET")]
    mount_rm: Vec<String>,
    /// Remove a published port by its target port (e.g. 80 or 53/udp)
    #[arg(long, value_name = "PORT", value_parser = Target::parse)]
    publish_rm: Vec<Target>,
    /// Remove a placement constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_rm: Vec<String>,
    /// Remove a placement preference (e.g. spread=node.labels.zone)
    #[arg(long, value_name = "PREFERENCE", value_parser = spread)]
    placement_pref_rm: Vec<String>,
    /// Remove the affinity and anti-affinity rules for a service
    #[arg(long, value_name = "SERVICE")]
    affinity_rm: Vec<String>,
    /// Remove a platform (OS/ARCHITECTURE[/VARIANT])
    #[arg(long, value_name = "PLATFORM", value_parser = platform)]
    platform_rm: Vec<Platform>,
    /// Remove a generic resource
    #[arg(long, value_name = "KIND")]
    generic_resource_rm: Vec<String>,
    /// Remove a secret
    #[arg(long, value_name = "NAME")]
    secret_rm: Vec<String>,
    /// Remove a config
    #[arg(long, value_name = "NAME")]
    config_rm: Vec<String>,
    /// Remove a network by name or ID
    #[arg(long, value_name = "NETWORK")]
    network_rm: Vec<String>,
    /// Remove an /etc/hosts entry (NAME[:ADDRESS])
    #[arg(long, value_name = "NAME")]
    host_rm: Vec<String>,
    /// Remove a DNS server
    #[arg(long, value_name = "ADDRESS")]
    dns_rm: Vec<IpAddr>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_rm: Vec<String>,
    /// Remove a DNS option by name (e.g. ndots)
    #[arg(long, value_name = "NAME")]
    dns_option_rm: Vec<String>,
    /// Remove a supplementary group
    #[arg(long, value_name = "GROUP")]
    group_rm: Vec<String>,
    /// Remove a kernel parameter
    #[arg(long, value_name = "NAME")]
    sysctl_rm: Vec<String>,
    /// Remove a ulimit
    #[arg(long, value_name = "NAME")]
    ulimit_rm: Vec<String>,
}

/// Warns that an entry to remove does not exist. This is not an error.
fn warn_missing(option: &str, name: &str) {
    output::note(format!("warning: --{option} {name}: not set on the service"));
}

fn remove_matching<T>(list: &mut Vec<T>, option: &str, name: &str, matches: impl Fn(&T) -> bool) {
    let before = list.len();
    list.retain(|entry| !matches(entry));
    if list.len() == before {
        warn_missing(option, name);
    }
}

impl Removals {
    /// Returns whether any `--network-rm` flag needs a name lookup.
    pub(super) fn has_networks(&self) -> bool {
        !self.network_rm.is_empty()
    }

    pub(super) fn apply(&self, spec: &mut ServiceSpec, networks: &Networks) {
        for name in &self.label_rm {
            if spec.labels.remove(name).is_none() {
                warn_missing("label-rm", name);
            }
        }

        for target in &self.publish_rm {
            let mut ports: Vec<_> =
                spec.ports.iter().flat_map(|port| port.individual_ports()).collect();
            remove_matching(&mut ports, "publish-rm", &target.to_string(), |port| {
                target.matches(port)
            });
            spec.ports = coalesce(&ports);
        }

        let task = spec.task.get_or_insert_default();
        self.apply_to_task(task, networks);
        self.apply_to_dns(task.container.get_or_insert_default());
        edit(&mut task.placement, |placement| self.apply_to_placement(placement));
        self.apply_to_container(task.container.get_or_insert_default());
    }

    fn apply_to_task(&self, task: &mut TaskSpec, networks: &Networks) {
        for kind in &self.generic_resource_rm {
            let reservations = &mut task.generic_reservations;
            remove_matching(reservations, "generic-resource-rm", kind, |reserved| {
                reserved.kind == *kind
            });
        }

        for name in &self.network_rm {
            if task.container.as_ref().is_some_and(|container| *name == container.network_mode) {
                task.container.get_or_insert_default().network_mode.clear();
                continue;
            }
            let id = networks.get(name).unwrap_or(name);
            remove_matching(&mut task.networks, "network-rm", name, |attached| {
                attached.network_id == *id
            });
        }
    }

    fn apply_to_dns(&self, container: &mut ContainerSpec) {
        for server in &self.dns_rm {
            let name = server.to_string();
            remove_matching(&mut container.dns, "dns-rm", &name, |entry| {
                entry.parse() == Ok(*server)
            });
        }

        for domain in &self.dns_search_rm {
            remove_matching(&mut container.dns_search, "dns-search-rm", domain, |entry| {
                entry == domain
            });
        }

        for name in &self.dns_option_rm {
            remove_matching(&mut container.dns_options, "dns-option-rm", name, |entry| {
                entry == name || option_name(entry) == name
            });
        }
    }

    fn apply_to_placement(&self, placement: &mut Placement) {
        for rule in &self.constraint_rm {
            let without_spaces = |rule: &str| rule.split_whitespace().collect::<String>();
            remove_matching(&mut placement.constraints, "constraint-rm", rule, |entry| {
                without_spaces(entry) == without_spaces(rule)
            });
        }

        for level in &self.placement_pref_rm {
            remove_matching(&mut placement.spread, "placement-pref-rm", level, |entry| {
                entry == level
            });
        }

        for service in &self.affinity_rm {
            let affinities = &mut placement.affinities;
            remove_matching(affinities, "affinity-rm", service, |near| near.service == *service);
        }

        for platform in &self.platform_rm {
            let name = platform.to_string();
            remove_matching(&mut placement.platforms, "platform-rm", &name, |entry| {
                entry == platform
            });
        }
    }

    fn apply_to_container(&self, container: &mut ContainerSpec) {
        for name in &self.env_rm {
            remove_matching(&mut container.env, "env-rm", name, |entry| same_variable(entry, name));
        }

        for name in &self.container_label_rm {
            if container.labels.remove(name).is_none() {
                warn_missing("container-label-rm", name);
            }
        }

        for target in &self.mount_rm {
            remove_matching(&mut container.mounts, "mount-rm", target, |mount| {
                mount.target == *target
            });
        }

        for (option, kind, names) in [
            ("secret-rm", PayloadKind::Secret, &self.secret_rm),
            ("config-rm", PayloadKind::Config, &self.config_rm),
        ] {
            for name in names {
                remove_matching(&mut container.payloads, option, name, |used| {
                    used.kind() == kind && used.name == *name
                });
            }
        }

        for line in &self.host_rm {
            // If an address is given, remove only that entry.
            let exact = host(line).ok();
            remove_matching(&mut container.extra_hosts, "host-rm", line, |entry| match &exact {
                Some(exact) => entry == exact,
                None => same_variable(entry, line),
            });
        }

        for group in &self.group_rm {
            remove_matching(&mut container.group_add, "group-rm", group, |entry| entry == group);
        }

        for name in &self.sysctl_rm {
            if container.sysctls.remove(name).is_none() {
                warn_missing("sysctl-rm", name);
            }
        }

        for name in &self.ulimit_rm {
            remove_matching(&mut container.ulimits, "ulimit-rm", name, |limit| limit.name == *name);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shoal_proto::v1::{NetworkAttachmentSpec, PortSpec};

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        removals: Removals,
    }

    #[test]
    fn removes_only_named_entries() {
        let network = |id: &str| NetworkAttachmentSpec {
            network_id: id.to_owned(),
            ..NetworkAttachmentSpec::default()
        };
        let container = ContainerSpec {
            env: vec!["A=1".to_owned(), "AB=2".to_owned()],
            extra_hosts: ["db=10.0.0.1", "db=10.0.0.2", "web=::1"].map(str::to_owned).into(),
            dns: ["192.0.2.53", "2001:db8::53"].map(str::to_owned).into(),
            dns_search: vec!["a.example".to_owned()],
            dns_options: ["ndots:2", "use-vc"].map(str::to_owned).into(),
            ..ContainerSpec::default()
        };
        let port = |target| PortSpec { target_port: target, ..PortSpec::default() };
        let mut spec = ServiceSpec {
            ports: vec![port(80), port(81)],
            task: Some(TaskSpec {
                container: Some(container),
                networks: vec![network("id1"), network("id2")],
                ..TaskSpec::default()
            }),
            ..ServiceSpec::default()
        };
        let words = "ctl --env-rm A --publish-rm 80 --network-rm front --host-rm db:10.0.0.1 \
                     --host-rm web --dns-rm 2001:DB8:0::53 --dns-search-rm a.example \
                     --dns-option-rm ndots";
        let line = Line::try_parse_from(words.split_whitespace()).unwrap();
        let networks = Networks::from([("front".to_owned(), "id1".to_owned())]);
        line.removals.apply(&mut spec, &networks);
        let task = spec.task.unwrap();
        assert_eq!(task.networks, [network("id2")]);
        assert_eq!(task.placement, None);
        let container = task.container.unwrap();
        assert_eq!(container.dns, ["192.0.2.53"]);
        assert!(container.dns_search.is_empty());
        assert_eq!(container.dns_options, ["use-vc"]);
        assert_eq!(container.env, ["AB=2"]);
        assert_eq!(container.extra_hosts, ["db=10.0.0.2"]);
        assert_eq!(spec.ports, [port(81)]);
    }
}
