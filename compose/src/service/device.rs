//! Converts device requests made by host path, by CDI name or by capability.

use shoal_proto::v1::{ContainerSpec, Device};

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};

/// Capabilities of the NVIDIA driver. A CDI spec provides all of them.
const GPU_CAPABILITIES: [&str; 10] = [
    "gpu",
    "nvidia",
    "compute",
    "utility",
    "video",
    "graphics",
    "display",
    "compat32",
    "ngx",
    "nvidia-compute",
];

pub(super) fn read(service: &mut Section<'_>, spec: &mut ContainerSpec, log: &mut Log) {
    let path = service.key_path("devices");
    for item in service.items("devices") {
        let mut section = Section::new(&path, item);
        let source = section.text("source").unwrap_or_default();
        let target = section.text("target").unwrap_or_default();
        let access = section.parsed("permissions", log, |text| {
            match text.chars().all(|letter| "rwm".contains(letter)) {
                true => Ok(text.to_owned()),
                false => Err(format!(
                    "invalid permissions {text:?}: expected a combination of r, w and m"
                )),
            }
        });
        let place = section.location();
        section.finish(log);

        match source.starts_with('/') {
            true => spec.devices.push(Device {
                host_path: source,
                container_path: target,
                access: access.unwrap_or_default(),
            }),
            false if source.contains('=') => spec.cdi_devices.push(source),
            false => {
                let rule =
                    "expected a path such as /dev/dri, or a CDI name such as nvidia.com/gpu=0";
                log.error(place, format!("{path}: invalid device {source:?}: {rule}"));
            }
        }
    }

    spec.device_cgroup_rules = service.texts("device_cgroup_rules");
    read_requests(service, "gpus", spec, log);
}

/// Converts `gpus` or `deploy.resources.reservations.devices` to CDI device names.
pub(super) fn read_requests(
    section: &mut Section<'_>,
    key: &str,
    spec: &mut ContainerSpec,
    log: &mut Log,
) {
    let path = section.key_path(key);
    for item in section.items(key) {
        let mut section = Section::new(&path, item);
        let capabilities = section.texts("capabilities");
        let ids = section.texts("device_ids");
        let count = section.parsed("count", log, parse_int::<i64>);
        section.warn_no_effect("options", "devices are configured by the vendor's CDI spec", log);
        let class = device_class(&capabilities);
        let kind = section.parsed("driver", log, |text| match text {
            "nvidia" | "amd" | "intel" => Ok(format!("{text}.com/{class}")),
            "cdi" => Ok(String::new()),
            _ => Err(format!("unknown driver {text:?}: expected nvidia, amd, intel or cdi")),
        });
        let place = section.location();
        section.finish(log);

        let kind = kind.unwrap_or_else(|| class.to_owned());
        match (kind.as_str(), ids.is_empty(), count) {
            ("", true, _) => {
                let rule =
                    "the cdi driver requires device names, as in device_ids: [nvidia.com/gpu=0]";
                log.error(place, format!("{path}: {rule}"));
            }
            ("", false, _) => spec.cdi_devices.extend(ids),
            (_, false, _) => {
                spec.cdi_devices.extend(ids.iter().map(|id| format!("{kind}={id}")));
            }
            // Request the first `count` devices, which are numbered from 0.
            (_, true, Some(count @ 0..)) => {
                spec.cdi_devices.extend((0..count.min(64)).map(|index| format!("{kind}={index}")));
            }
            (_, true, _) => spec.cdi_devices.push(format!("{kind}=all")),
        }
    }
}

/// Returns the CDI device class: `gpu`, unless the request is only for another kind of device.
fn device_class(capabilities: &[String]) -> &str {
    let wants_gpu = capabilities.iter().any(|capability| capability == "gpu");
    match capabilities.iter().find(|capability| !GPU_CAPABILITIES.contains(&capability.as_str())) {
        Some(other) if !wants_gpu => other.as_str(),
        _ => "gpu",
    }
}
