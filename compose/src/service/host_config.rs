//! What a container has of its node, and how far it is kept apart from it: devices, rights, namespaces,
//! its log, and what it alone calls others by.

use shoal_proto::spec::log as logs;
use shoal_proto::v1::{ContainerSpec, LogDriver};

use super::{device, namespace};
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::Names;
use crate::tree::weight_of;

/// Programs that do with a container what a node does by itself.
const RUNTIMES: [&str; 4] = ["runc", "crun", "youki", "io.containerd.runc.v2"];

/// What Docker's files have beside each entry, and how it gets there.
const IDLE_OPTIONS: [&str; 7] =
    ["tag", "labels", "labels-regex", "env", "env-regex", "mode", "max-buffer-size"];

pub(super) fn read(
    names: &Names<'_>,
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
    let host = |key: &str, why: &'static str, service: &mut Section<'_>, log: &mut Log| {
        let mode = service.parsed(key, log, |text| match text {
            "host" => Ok(text.to_owned()),
            _ => Err(format!("{text:?} is unknown; want host, {why}")),
        });
        mode.unwrap_or_default()
    };
    spec.uts_mode = host("uts", "or leave it out for names of its own", service, log);
    spec.userns_mode = host("userns_mode", "or leave it out for what the node does", service, log);
    // Swarm's name for it; the tables of the specification let nothing else through.
    let cgroup = service.text("cgroupns_mode");
    spec.cgroup_mode = service.text("cgroup").or(cgroup).unwrap_or_default();
    spec.cgroup_parent = service.text("cgroup_parent").unwrap_or_default();
    spec.oom_score_adj = service.parsed("oom_score_adj", log, |text| match text.parse::<i32>() {
        Ok(number @ -1000..=1000) => Ok(number),
        _ => Err(format!("{text:?} is not a number from -1000 to 1000")),
    });
    let isolation = |text: &str| match text {
        "default" => Ok(()),
        _ => Err(format!("{text:?} is for containers of Windows; leave it out")),
    };
    service.parsed("isolation", log, isolation);
    security(names, service, spec, log);
    spec.log = logging(service, log);
    links(names, service, spec);
}

/// A node has one runtime, its own. What others are known for it does by devices' descriptions.
fn runtime(service: &mut Section<'_>, spec: &mut ContainerSpec, log: &mut Log) {
    let runtime = service.parsed("runtime", log, |text| match text {
        "nvidia" => Ok(text.to_owned()),
        _ if RUNTIMES.contains(&text) => Ok(String::new()),
        _ => Err(format!(
            "there is no {text:?} here: nodes run containers by themselves; leave it out"
        )),
    });
    if runtime.as_deref() != Some("nvidia") || !spec.cdi_devices.is_empty() {
        return;
    }
    let mut chosen = spec.env.iter().filter_map(|one| one.strip_prefix("NVIDIA_VISIBLE_DEVICES="));
    let chosen = chosen.next_back().unwrap_or("all").split(',');
    let chosen = chosen.filter(|one| !["", "none", "void"].contains(one));
    spec.cdi_devices = chosen.map(|one| format!("nvidia.com/gpu={one}")).collect();
}

fn security(names: &Names<'_>, service: &mut Section<'_>, spec: &mut ContainerSpec, log: &mut Log) {
    let path = service.at("security_opt");
    for item in service.items("security_opt") {
        let text = item.as_text().unwrap_or_default();
        // Docker's older form has a colon.
        let (name, value) = text.split_once(['=', ':']).unwrap_or((text, ""));
        let option = match (name, value) {
            ("no-new-privileges", "" | "true") => {
                spec.no_new_privileges = true;
                continue;
            }
            ("no-new-privileges", "false") => continue,
            ("seccomp", "unconfined") => Ok(format!("seccomp={value}")),
            ("seccomp", file) if !file.is_empty() => names
                .profile(file)
                .map(|profile| format!("seccomp={profile}"))
                .map_err(|error| format!("can't read {file}: {error}")),
            ("apparmor" | "label", value) if !value.is_empty() => Ok(format!("{name}={value}")),
            ("systempaths", "unconfined") => Ok(format!("{name}={value}")),
            _ => Err(format!(
                "{text:?} is unknown; there are no-new-privileges, seccomp=, apparmor=, label= and \
                 systempaths=unconfined"
            )),
        };
        match option {
            // A profile's text is each service's own.
            Ok(option) => {
                if log.admit(item.place, weight_of(option.len())).is_some() {
                    spec.security.push(option);
                }
            }
            Err(rule) => log.error(item.place, format!("{path}: {rule}")),
        }
    }
}

fn logging(service: &mut Section<'_>, log: &mut Log) -> Option<LogDriver> {
    let mut section = service.part("logging")?;
    let mut driver = LogDriver {
        name: section
            .parsed("driver", log, |text| logs::driver(text).map(|()| text.to_owned()))
            .unwrap_or_default(),
        ..LogDriver::default()
    };
    let path = section.at("options");
    for (key, value) in section.pairs("options") {
        let (name, value) = (&key.name, value.unwrap_or_default());
        if driver.name != "journald" && IDLE_OPTIONS.contains(&name.as_str()) {
            let rule = "has no effect: an entry of the log has its time, its stream and its text";
            log.warn(key.place, format!("{path}.{name}: {rule}"));
            continue;
        }
        match logs::option(&driver.name, name, value) {
            Ok(()) => drop(driver.options.insert(name.clone(), value.to_owned())),
            Err(rule) => log.error(key.place, format!("{path}.{name}: {rule}")),
        }
    }
    section.finish(log);
    Some(driver)
}

/// `NAME[:ALIAS]`, of services of this file and of what is elsewhere.
fn links(names: &Names<'_>, service: &mut Section<'_>, spec: &mut ContainerSpec) {
    for key in ["links", "external_links"] {
        for item in service.items(key) {
            let text = item.as_text().unwrap_or_default();
            let (other, alias) = text.split_once(':').unwrap_or((text, text));
            let target = match key {
                // Whether it may be missing was for `depends_on` to say.
                "links" if !names.has_service(other) => continue,
                "links" => names.full(other),
                _ => other.to_owned(),
            };
            if !alias.is_empty() && alias != target {
                spec.links.push(format!("{alias}={target}"));
            }
        }
    }
}
