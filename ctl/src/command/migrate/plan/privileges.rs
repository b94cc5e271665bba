//! Finds privileges that the files grant to a service, but that its container does not have.

use std::collections::BTreeSet;

use shoal_proto::v1::ContainerSpec;

use crate::command::migrate::container::Container;
use crate::command::migrate::docker::{items, text};

/// Returns the compose keys that differ.
pub(super) fn changed(container: &Container, own: &ContainerSpec) -> Vec<String> {
    let host = &container.0["HostConfig"];
    let capability = |name: &str| name.to_uppercase().trim_start_matches("CAP_").to_owned();
    let has_capabilities = |key: &str, planned: &[String]| {
        let actual: BTreeSet<String> = items(&host[key]).map(text).map(capability).collect();
        actual == planned.iter().map(String::as_str).map(capability).collect::<BTreeSet<_>>()
    };
    let has_mode = |key: &str, planned: &str| sharing(text(&host[key])) == sharing(planned);

    let options: Vec<String> = items(&host["SecurityOpt"]).map(text).map(security_option).collect();
    let has_option = |option: &String| match option.as_str() {
        "systempaths=unconfined" => items(&host["MaskedPaths"]).next().is_none(),
        _ => options.contains(&security_option(option)),
    };
    let has_device =
        |path: &str| items(&host["Devices"]).any(|device| device["PathOnHost"] == path);
    let has_rule = |rule: &String| {
        items(&host["DeviceCgroupRules"]).any(|existing| text(existing) == rule.as_str())
    };

    let checks = [
        ("privileged", own.privileged == (host["Privileged"] == true)),
        ("read_only", own.read_only == (host["ReadonlyRootfs"] == true)),
        ("cap_add", has_capabilities("CapAdd", &own.cap_add)),
        ("cap_drop", has_capabilities("CapDrop", &own.cap_drop)),
        ("network_mode", has_mode("NetworkMode", &own.network_mode)),
        ("pid", has_mode("PidMode", &own.pid_mode)),
        ("ipc", has_mode("IpcMode", &own.ipc_mode)),
        ("uts", has_mode("UTSMode", &own.uts_mode)),
        ("userns_mode", has_mode("UsernsMode", &own.userns_mode)),
        ("cgroup", own.cgroup_mode != "host" || host["CgroupnsMode"] == "host"),
        ("security_opt", own.security.iter().all(has_option)),
        ("devices", own.devices.iter().all(|device| has_device(&device.host_path))),
        ("device_cgroup_rules", own.device_cgroup_rules.iter().all(has_rule)),
    ];
    checks.iter().filter(|(_, is_same)| !is_same).map(|(key, _)| (*key).to_owned()).collect()
}

/// Returns whether a namespace is the host's, and whether it is another container's.
fn sharing(mode: &str) -> (bool, bool) {
    (mode == "host", mode.contains(':'))
}

/// Normalizes the separator of an option, and the white space of a seccomp profile.
fn security_option(option: &str) -> String {
    option.replace(':', "=").replace(char::is_whitespace, "")
}
