//! Converts a container's host configuration: devices, privileges, namespaces, logging and links.

use shoal_proto::spec::log as logs;
use shoal_proto::spec::selinux::{self, LabelOptions};
use shoal_proto::v1::{ContainerSpec, LogDriver};

use super::{device, namespace};
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;
use crate::syntax_tree::weight_of;

/// OCI runtimes that are accepted as equivalent to the built-in runtime.
const RUNTIMES: [&str; 4] = ["runc", "crun", "youki", "io.containerd.runc.v2"];

pub(super) fn read(
    names: &ProjectIndex<'_>,
    name: &str,
    service: &mut Section<'_>,
    spec: &mut ContainerSpec,
    log: &mut Log,
) {
    spec.privileged = service.flag("privileged").unwrap_or(false);
    device::read(service, spec, log);
    runtime(service, spec, log);

    spec.ipc_mode =
        namespace::read(names, name, service, "ipc", &["private", "shareable", "host"], log);
    spec.pid_mode = namespace::read(names, name, service, "pid", &["private", "host"], log);

    let host_mode = |key: &str, hint: &'static str, service: &mut Section<'_>, log: &mut Log| {
        let mode = service.parsed(key, log, |text| match text {
            "host" => Ok(text.to_owned()),
            _ => Err(format!("invalid value {text:?}: expected host, {hint}")),
        });
        mode.unwrap_or_default()
    };
    spec.uts_mode = host_mode("uts", "or omit it for a private UTS namespace", service, log);
    let rule = "keep-id applies only to rootless Podman";
    service.warn_no_effect_if("userns_mode", |text| text.starts_with("keep-id"), rule, log);
    spec.userns_mode =
        host_mode("userns_mode", "or omit it to use the node's default", service, log);

    // Swarm's name for `cgroup`. The schema has already validated the value.
    let cgroup = service.text("cgroupns_mode");
    spec.cgroup_mode = service.text("cgroup").or(cgroup).unwrap_or_default();
    spec.cgroup_parent = service.text("cgroup_parent").unwrap_or_default();
    spec.oom_score_adj = service.parsed("oom_score_adj", log, |text| match text.parse::<i32>() {
        Ok(number @ -1000..=1000) => Ok(number),
        _ => Err(format!("{text:?} is not a number from -1000 to 1000")),
    });
    let rule = "it applies only to Windows containers";
    service.warn_no_effect_if("isolation", |text| text != "default", rule, log);
    service.ignore(&["isolation"]);

    security(names, service, spec, log);
    spec.log = logging(service, log);
    links(names, service, spec);
}

/// Converts `runtime:`. Nodes only have the built-in runtime, so `nvidia` is translated to CDI
/// devices.
fn runtime(service: &mut Section<'_>, spec: &mut ContainerSpec, log: &mut Log) {
    let runtime = service.parsed("runtime", log, |text| match text {
        "nvidia" => Ok(text.to_owned()),
        _ if RUNTIMES.contains(&text) => Ok(String::new()),
        _ => Err(format!(
            "unsupported runtime {text:?}: nodes use the built-in runtime; remove this attribute"
        )),
    });
    if runtime.as_deref() != Some("nvidia") || !spec.cdi_devices.is_empty() {
        return;
    }

    let mut settings =
        spec.env.iter().filter_map(|entry| entry.strip_prefix("NVIDIA_VISIBLE_DEVICES="));
    let visible_devices = settings.next_back().unwrap_or("all");
    let chosen = visible_devices.split(',').filter(|device| !["", "none", "void"].contains(device));
    spec.cdi_devices = chosen.map(|device| format!("nvidia.com/gpu={device}")).collect();
}

fn security(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    spec: &mut ContainerSpec,
    log: &mut Log,
) {
    let path = service.key_path("security_opt");
    for item in service.items("security_opt") {
        let text = item.as_text().unwrap_or_default();
        // Docker's legacy syntax uses a colon.
        let (name, value) = text.split_once(['=', ':']).unwrap_or((text, ""));

        let option = match (name, value) {
            ("no-new-privileges", "" | "1" | "true" | "True" | "TRUE") => {
                spec.no_new_privileges = true;
                continue;
            }
            // These are the defaults.
            ("no-new-privileges", "0" | "false" | "False" | "FALSE") | ("seccomp", "builtin") => {
                continue;
            }
            ("seccomp", "unconfined") => Ok(format!("seccomp={value}")),
            ("seccomp", file) if !file.is_empty() => names
                .seccomp_profile(file)
                .map(|profile| format!("seccomp={profile}"))
                .map_err(|error| format!("cannot read {file}: {error}")),
            ("disable", "") => Ok("label=disable".to_owned()),
            ("label", value) => LabelOptions::default()
                .set(value)
                .map(|()| format!("label={value}"))
                .map_err(|error| error.to_string()),
            ("apparmor", value) if !value.is_empty() => Ok(format!("{name}={value}")),
            ("systempaths", "unconfined") => Ok(format!("{name}={value}")),
            _ => Err(format!(
                "unknown option {text:?}; valid values: no-new-privileges, seccomp=, apparmor=, \
                 label= and systempaths=unconfined"
            )),
        };

        match option {
            // Each service holds its own copy of a seccomp profile, which counts against the budget.
            Ok(option) => {
                if log.charge(item.location, weight_of(option.len())).is_some() {
                    spec.security.push(option);
                }
            }
            Err(rule) => log.error(item.location, format!("{path}: {rule}")),
        }
    }
    selinux::drop_unused_relabeling(spec);
}

fn logging(service: &mut Section<'_>, log: &mut Log) -> Option<LogDriver> {
    let mut section = service.subsection("logging")?;
    let mut driver = LogDriver {
        name: section
            .parsed("driver", log, |text| logs::validate_driver(text).map(|()| text.to_owned()))
            .unwrap_or_default(),
        ..LogDriver::default()
    };

    let path = section.key_path("options");
    for (key, value) in section.pairs("options") {
        let name = &key.name;
        let value = value.unwrap_or_default();
        if let Some(reason) = logs::no_effect_reason(&driver.name, name) {
            log.warn_at(
                key.location,
                &format!("{path}.{name}"),
                &format!("has no effect: {reason}"),
            );
            continue;
        }
        match logs::validate_option(&driver.name, name, value) {
            Ok(()) => {
                driver.options.insert(name.clone(), value.to_owned());
            }
            Err(logs::LogConfigError::UnknownOption) => {
                log.warn_at(
                    key.location,
                    &format!("{path}.{name}"),
                    &"has no effect: unknown log option",
                );
            }
            Err(rule) => log.error(key.location, format!("{path}.{name}: {rule}")),
        }
    }
    section.finish(log);
    Some(driver)
}

/// Converts the `NAME[:ALIAS]` entries of `links` and `external_links`.
fn links(names: &ProjectIndex<'_>, service: &mut Section<'_>, spec: &mut ContainerSpec) {
    for key in ["links", "external_links"] {
        for item in service.items(key) {
            let text = item.as_text().unwrap_or_default();
            let (other, alias) = text.split_once(':').unwrap_or((text, text));
            let target = match key {
                // The `depends_on` check has already reported missing required services.
                "links" if !names.has_service(other) => continue,
                "links" => names.qualified_name(other),
                _ => other.to_owned(),
            };
            if !alias.is_empty() && alias != target {
                spec.links.push(format!("{alias}={target}"));
            }
        }
    }
}
