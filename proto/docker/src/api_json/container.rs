//! Encodes containers as dockerd does.

use serde_json::{Value as Json, json};
use shoal_proto::Timestamp;
use shoal_proto::v1::{ContainerStatus, ContainerSummary, InspectContainerResponse};

use super::rules::Rule::{NullIfEmpty, Omit, OmitEmpty, OrText, OrZero};
use super::rules::{Rules, apply, encode};
use crate::inspect_json;
use crate::mapping::container::network::is_derived_mac;
use crate::mapping::container::{IdForm, MASKED_PATHS, READONLY_PATHS};

const CONTAINER: Rules<'_> = &[
    ("", OrText(""), "MountLabel ProcessLabel AppArmorProfile"),
    ("Config", NullIfEmpty, "Env OnBuild"),
    ("Config", OmitEmpty, "MacAddress NetworkDisabled ArgsEscaped Shell"),
    ("HostConfig", OmitEmpty, "Annotations Init Mounts Sysctls Tmpfs"),
    ("HostConfig", OrText(""), "Cgroup ContainerIDFile Isolation VolumeDriver"),
    ("HostConfig", OrText("runc"), "Runtime"),
    ("HostConfig", OrZero, "CpuCount CpuPercent CpuRealtimePeriod CpuRealtimeRuntime"),
    ("HostConfig", OrZero, "IOMaximumBandwidth IOMaximumIOps"),
    ("HostConfig.Mounts", OmitEmpty, "Source ReadOnly Consistency"),
    ("NetworkSettings", OrText(""), "Bridge LinkLocalIPv6Address"),
    ("NetworkSettings", OrZero, "LinkLocalIPv6PrefixLen"),
    ("NetworkSettings", NullIfEmpty, "SecondaryIPAddresses SecondaryIPv6Addresses"),
];

/// Lists in `HostConfig` that the shared view can omit.
const OPTIONAL_LISTS: &str = "BlkioWeightDevice BlkioDeviceReadBps BlkioDeviceWriteBps \
    BlkioDeviceReadIOps BlkioDeviceWriteIOps DeviceRequests MaskedPaths ReadonlyPaths";

/// The fields of an endpoint that are set only while its container runs.
const ADDRESSES: &str =
    "Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen";

const UNSET_ADDRESSES: Rules<'_> = &[
    ("", OrText(""), "EndpointID MacAddress Gateway IPAddress IPv6Gateway GlobalIPv6Address"),
    ("", OrZero, "IPPrefixLen GlobalIPv6PrefixLen"),
];

const ENDPOINT: Rules<'_> = &[
    ("IPAMConfig", OmitEmpty, "IPv4Address IPv6Address LinkLocalIPs"),
    ("", NullIfEmpty, "IPAMConfig Links DriverOpts DNSNames"),
    ("", OrZero, "GwPriority"),
];

/// Encodes Docker's `container.InspectResponse`.
pub fn container(found: &InspectContainerResponse) -> Json {
    let mut shown = encode(inspect_json::container(found, IdForm::Docker).to_json(), CONTAINER);
    host_config(&mut shown["HostConfig"], found);
    if !found.summary().task_id.is_empty() {
        apply(&mut shown, &[("HostConfig", NullIfEmpty, "Devices Dns DnsOptions DnsSearch")]);
        if shown["HostConfig"]["Ulimits"].is_null() {
            shown["HostConfig"]["Ulimits"] = json!([]);
        }
        shown["HostConfig"]["Isolation"] = json!("default");
        shown["Config"]["AttachStdout"] = json!(false);
        shown["Config"]["AttachStderr"] = json!(false);
    }

    mounts(&mut shown);
    volume_modes(&mut shown, found.summary());
    let settings = &mut shown["NetworkSettings"];
    endpoints(settings, found.summary());

    // The outer fields describe only the default network, which for a task is `cluster`.
    let networks = &settings["Networks"];
    let default = networks.get("bridge").unwrap_or(&networks["cluster"]).clone();
    for name in ADDRESSES.split(' ').chain(["EndpointID", "MacAddress"]) {
        settings[name] = default[name].clone();
    }
    apply(settings, UNSET_ADDRESSES);
    settings["HairpinMode"] = json!(false);
    shown
}

/// Encodes Docker's `container.Summary`, with ages relative to `now`.
pub fn container_summary(container: &ContainerSummary, now: &Timestamp) -> Json {
    let mut shown = inspect_json::container_summary(container, now).to_json();
    endpoints(&mut shown["NetworkSettings"], container);
    volume_modes(&mut shown, container);
    encode(shown, &[("", OmitEmpty, "SizeRw SizeRootFs")])
}

fn host_config(shown: &mut Json, found: &InspectContainerResponse) {
    let sent: Json = serde_json::from_str(&found.config().docker_settings).unwrap_or_default();
    for (name, empty) in sent["Empty"].as_object().into_iter().flatten() {
        shown[name] = empty.clone();
    }
    let spec = found.config().spec();
    if !spec.privileged && spec.security.iter().all(|option| !option.starts_with("systempaths")) {
        shown["MaskedPaths"] = json!(MASKED_PATHS);
        shown["ReadonlyPaths"] = json!(READONLY_PATHS);
    }
    if let Json::Object(fields) = shown {
        for name in OPTIONAL_LISTS.split(' ') {
            fields.entry(name).or_insert(Json::Null);
        }
    }
}

/// Derives `Mounts` from the notation of the request: only `Binds` have a mode, and the entries of
/// `Tmpfs` are not listed.
fn mounts(shown: &mut Json) {
    let Json::Array(mut mounts) = shown["Mounts"].take() else { return };
    let host = &shown["HostConfig"];
    mounts.retain_mut(|mount| {
        let target = mount["Destination"].as_str().unwrap_or_default().to_owned();
        let mut binds = host["Binds"].as_array().into_iter().flatten();
        let mode = binds.find_map(|bind| {
            let (_source, rest) = bind.as_str()?.split_once(':')?;
            let (bind_target, mode) = rest.split_once(':')?;
            (bind_target.trim_end_matches('/') == target.trim_end_matches('/')).then_some(mode)
        });
        mount["Mode"] = json!(mode.unwrap_or_default());
        host["Tmpfs"].get(&target).is_none()
    });
    shown["Mounts"] = Json::Array(mounts);
}

/// Sets Docker's default mode for named volumes.
fn volume_modes(shown: &mut Json, container: &ContainerSummary) {
    for mount in shown["Mounts"].as_array_mut().into_iter().flatten() {
        if container.mounts.iter().any(|own| own.by_name && mount["Destination"] == own.target) {
            apply(mount, &[("", OrText("z"), "Mode")]);
        }
    }
}

fn endpoints(settings: &mut Json, container: &ContainerSummary) {
    let status = container.state.as_ref().map(|state| state.status());
    for (network, endpoint) in settings["Networks"].as_object_mut().into_iter().flatten() {
        if !matches!(status, Some(ContainerStatus::Running | ContainerStatus::Paused)) {
            // A client that recreates the container would otherwise make this address static.
            if has_derived_mac(endpoint) {
                endpoint["MacAddress"] = Json::Null;
            }
            apply(endpoint, &[("", Omit, ADDRESSES)]);
            apply(endpoint, UNSET_ADDRESSES);
        }
        if network == "bridge" || status == Some(ContainerStatus::Created) {
            endpoint["DNSNames"] = Json::Null;
        }
        apply(endpoint, ENDPOINT);
    }
}

fn has_derived_mac(endpoint: &Json) -> bool {
    let text = |name: &str| endpoint[name].as_str().unwrap_or_default();
    is_derived_mac(text("MacAddress"), text("IPAddress"))
}
