//! Describes the engine and its host.

use axum::extract::State;
use serde_json::{Value, json};
use shoal_docker::api_json::Rule::{NullIfEmpty, OrText, OrZero};
use shoal_docker::api_json::{Rules, encode};
use shoal_docker::inspect_json::NETWORK_DRIVERS;
use shoal_proto::spec::log;
use shoal_proto::v1;
use shoal_proto::v1::{ContainerStatus, Finding, HostFeature};

use crate::Api;
use crate::error::Result;
use crate::response::Json;
use crate::version::{ApiVersion, ENGINE_VERSION};

/// dockerd always sends these fields, although most describe components that Shoal lacks.
const UNSET: Rules<'_> = &[
    ("", OrText(""), "HttpProxy HttpsProxy NoProxy InitBinary Isolation OSVersion"),
    ("", OrZero, "NEventsListener NFd NGoroutines"),
    ("", NullIfEmpty, "GenericResources Warnings"),
];

async fn engine(api: &mut Api) -> Result<v1::GetEngineInfoResponse> {
    Ok(api.client.containers.get_engine_info(v1::GetEngineInfoRequest {}).await?.into_inner())
}

/// Combines the fields of JSON objects.
fn merge<const N: usize>(objects: [Value; N]) -> Value {
    let fields = objects.into_iter().filter_map(|object| match object {
        Value::Object(fields) => Some(fields),
        _ => None,
    });
    fields.flatten().collect()
}

pub(super) async fn version(State(mut api): State<Api>) -> Result<Json<Value>> {
    let host = engine(&mut api).await?.description.unwrap_or_default();
    let details = json!({
        "ApiVersion": ApiVersion::MAX.to_string(),
        "MinAPIVersion": ApiVersion::MIN.to_string(),
        "Os": "linux",
        "Arch": host.platform.unwrap_or_default().architecture,
        "KernelVersion": host.kernel_version,
        "GitCommit": "",
        "GoVersion": "",
        "BuildTime": "",
    });
    let engine = merge([details.clone(), json!({ "Experimental": "false" })]);
    let product = json!({
        "Platform": { "Name": "Shoal" },
        "Version": ENGINE_VERSION,
        "Components": [
            { "Name": "Engine", "Version": ENGINE_VERSION, "Details": engine },
            { "Name": "Shoal", "Version": host.agent_version },
        ],
    });
    Ok(Json(merge([product, details])))
}

pub(super) async fn info(State(mut api): State<Api>) -> Result<Json<Value>> {
    let host = host(engine(&mut api).await?);
    let counts = counts(&mut api).await?;
    let swarm = crate::swarm::info(&mut api).await;
    let limits = limits(&shoal_findings::current());
    let info = merge([host, counts, limits, features(), json!({ "Swarm": swarm })]);
    Ok(Json(encode(info, UNSET)))
}

async fn counts(api: &mut Api) -> Result<Value> {
    let request = v1::ListContainersRequest { all: true, ..Default::default() };
    let containers = api.client.containers.list_containers(request).await?.into_inner().containers;
    let images = api.client.images.list_images(v1::ListImagesRequest::default()).await?;
    let count = |status: ContainerStatus| {
        let states = containers.iter().filter_map(|container| container.state.as_ref());
        states.filter(|state| state.status() == status).count()
    };
    let running = count(ContainerStatus::Running);
    let paused = count(ContainerStatus::Paused);
    Ok(json!({
        "Containers": containers.len(),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": containers.len() - running - paused,
        "Images": images.get_ref().images.len(),
    }))
}

fn host(engine: v1::GetEngineInfoResponse) -> Value {
    let host = engine.description.unwrap_or_default();
    let resources = host.resources.unwrap_or_default();
    let labels = host.labels.iter().map(|(name, value)| format!("{name}={value}"));
    let security = engine.security_features.iter().map(|name| format!("name={name}"));
    json!({
        "ID": engine.node_id,
        "Name": engine.node_name,
        "Labels": labels.collect::<Value>(),
        "KernelVersion": host.kernel_version,
        "OperatingSystem": host.operating_system,
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "NCPU": resources.nano_cpus / 1_000_000_000,
        "MemTotal": resources.memory_bytes,
        "DockerRootDir": engine.data_dir,
        "LoggingDriver": host.log_driver,
        "CgroupVersion": if engine.cgroups == "v2" { "2" } else { "1" },
        "SecurityOptions": security.collect::<Value>(),
        "SystemTime": jiff::Timestamp::now().to_string(),
    })
}

/// Returns which limits the host enforces, with a warning for each finding about one of them.
fn limits(findings: &[Finding]) -> Value {
    let fields = [
        ("MemoryLimit", HostFeature::MemoryLimits),
        ("OomKillDisable", HostFeature::MemoryLimits),
        ("SwapLimit", HostFeature::SwapLimits),
        ("CpuCfsPeriod", HostFeature::CpuLimits),
        ("CpuCfsQuota", HostFeature::CpuLimits),
        ("CPUShares", HostFeature::CpuLimits),
        ("CPUSet", HostFeature::Cpusets),
        ("PidsLimit", HostFeature::PidsLimits),
    ];

    // A finding about a feature means that the host lacks it.
    let has = |feature: HostFeature| findings.iter().all(|finding| finding.feature() != feature);
    let warnings: Value = findings
        .iter()
        .filter(|finding| fields.iter().any(|(_, feature)| *feature == finding.feature()))
        .map(|finding| format!("WARNING: {}", finding.summary()))
        .collect();
    let enforced: Value = fields.into_iter().map(|(name, feature)| (name, has(feature))).collect();
    merge([enforced, json!({ "Warnings": warnings })])
}

/// Returns the fields that are the same on every node.
fn features() -> Value {
    // Older clients print a warning for each of these that is false.
    let supported = "IPv4Forwarding BridgeNfIptables BridgeNfIp6tables";
    let engine = json!({
        "ServerVersion": ENGINE_VERSION,
        // With `overlay2`, cAdvisor would look for dockerd's files in the data directory.
        "Driver": "overlayfs",
        "DriverStatus": [],
        "CgroupDriver": "cgroupfs",
        "Plugins": {
            "Volume": ["local"],
            "Network": NETWORK_DRIVERS,
            "Authorization": null,
            "Log": log::DRIVERS,
        },
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": { "InsecureRegistryCIDRs": [], "IndexConfigs": {}, "Mirrors": null },
        "Runtimes": { "runc": {}, "shoal": {} },
        "ContainerdCommit": { "ID": "" },
        "RuncCommit": { "ID": "" },
        "InitCommit": { "ID": "" },
        "CDISpecDirs": ["/etc/cdi", "/var/run/cdi"],
        "DefaultRuntime": "shoal",
        "LiveRestoreEnabled": true,
        "ExperimentalBuild": false,
        "Debug": false,
    });
    merge([engine, supported.split(' ').map(|name| (name, true)).collect()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_controller_is_reported() {
        let missing = v1::HostCheck::Cgroups.note("no memory controller", "enable it");
        let info = limits(&[missing.lacking(HostFeature::MemoryLimits)]);
        assert_eq!(info["MemoryLimit"], json!(false));
        assert_eq!(info["PidsLimit"], json!(true));
        assert_eq!(info["Warnings"], json!(["WARNING: no memory controller; enable it"]));
    }
}
