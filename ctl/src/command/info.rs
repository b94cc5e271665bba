//! Implements `ctl version` and `ctl info`.

use std::process::ExitCode;

use clap::Args;
use shoal_docker::{Value, object};
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    ContainerStatus, ContainerSummary, GenericResource, GetInfoRequest, GetInfoResponse,
    ListContainersRequest, ListImagesRequest,
};

use super::inspect::{FormatArgs, Inspected};
use crate::cli::connection::ConnectionArgs;
use crate::client::{Client, ReadConsistency};
use crate::ui::output;

/// Show the versions of ctl and of the agent.
#[derive(Debug, Args)]
pub(crate) struct Version {
    #[command(flatten)]
    output_format: FormatArgs,
}

pub(super) async fn version(
    connection: &ConnectionArgs,
    args: &Version,
) -> anyhow::Result<ExitCode> {
    let ctl_version = env!("CARGO_PKG_VERSION");
    if args.output_format.is_default() {
        output::line(format!("ctl:   {ctl_version}"))?;
    }

    let mut client = connection.connect(ReadConsistency { stale: true }).await?;
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    if args.output_format.is_default() {
        output::line(format!("agent: {}", info.version))?;
        return Ok(ExitCode::SUCCESS);
    }

    let platform = info.description.as_ref().and_then(|host| host.platform.clone());
    let platform = platform.unwrap_or_default();
    let os = if cfg!(target_os = "macos") { "darwin" } else { "linux" };
    let client_platform =
        crate::cli::platform::platform(&format!("{os}/{}", std::env::consts::ARCH));
    let client_platform = client_platform.unwrap_or_default();

    let shown = object! {
        "Client": object! { "Version": ctl_version, "Os": client_platform.os, "Arch": client_platform.architecture },
        "Server": object! {
            "Version": &info.version,
            "Os": platform.os,
            "Arch": platform.architecture,
            "KernelVersion": info.description.clone().unwrap_or_default().kernel_version,
        },
    };
    args.output_format.print_one(&Inspected::new(shown, &info))?;
    Ok(ExitCode::SUCCESS)
}

/// Builds the `docker info` fields that have an equivalent in Shoal.
fn docker_info(info: &GetInfoResponse, containers: &[ContainerSummary], images: usize) -> Value {
    use ContainerStatus::{Created, Exited, Paused, Restarting, Running};

    let status = |container: &ContainerSummary| {
        container.state.as_ref().map(|state| state.status()).unwrap_or_default()
    };
    let in_state = |wanted: &[ContainerStatus]| {
        containers.iter().filter(|container| wanted.contains(&status(container))).count()
    };

    let host = info.description.clone().unwrap_or_default();
    let platform = host.platform.unwrap_or_default();
    let resources = host.resources.unwrap_or_default();
    let labels: Vec<String> =
        host.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let warnings: Vec<String> = info.findings.iter().map(|finding| finding.summary()).collect();

    object! {
        "ID": &info.node_id,
        "Name": &info.node_name,
        "ServerVersion": &info.version,
        "Containers": containers.len(),
        "ContainersRunning": in_state(&[Running, Restarting]),
        "ContainersPaused": in_state(&[Paused]),
        "ContainersStopped": in_state(&[Created, Exited]),
        "Images": images,
        // Use Docker's names for the equivalent drivers.
        "Driver": "overlay2",
        "LoggingDriver": host.log_driver,
        "CgroupDriver": "cgroupfs",
        "NCPU": resources.nano_cpus / 1_000_000_000,
        "MemTotal": resources.memory_bytes,
        "OperatingSystem": host.operating_system,
        "OSType": platform.os,
        // Docker reports the kernel's architecture name here, unlike in `version`.
        "Architecture": match platform.architecture.as_str() {
            "amd64" => "x86_64",
            "arm64" => "aarch64",
            other => other,
        },
        "KernelVersion": host.kernel_version,
        "CgroupVersion": if info.cgroups == "v2" { "2" } else { "1" },
        "DockerRootDir": &info.data_dir,
        "Labels": labels,
        "Warnings": warnings,
        "Swarm": object! {
            "NodeID": &info.node_id,
            "NodeAddr": shoal_docker::inspect_json::without_port(&info.advertise_address),
            "LocalNodeState": "active",
            "ControlAvailable": info.managers > 0,
            "Nodes": info.nodes,
            "Managers": info.managers,
            "Cluster": object! { "ID": &info.cluster_id },
        },
    }
}

pub(super) async fn info(
    client: &mut Client,
    output_format: &FormatArgs,
) -> anyhow::Result<ExitCode> {
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    let request = ListContainersRequest { all: true, sizes: false, ..Default::default() };
    let containers = client.containers.list_containers(request).await?.into_inner().containers;
    let images = match client.images.list_images(ListImagesRequest::default()).await {
        // A viewer who is limited to stacks sees no images.
        Err(status) if status.code() == tonic::Code::PermissionDenied => 0,
        listed => listed?.into_inner().images.len(),
    };
    let shown = docker_info(&info, &containers, images);
    match output_format.is_default() {
        true => output::lines(&render(&shown, &info))?,
        false => output_format.print_one(&Inspected::new(shown, &info))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// The lines whose values a viewer who is limited to stacks receives. The others would show zeros.
const LIMITED_VIEWER_LINES: &[&str] = &[
    "Running",
    "Paused",
    "Stopped",
    "Server Version",
    "Swarm",
    "NodeID",
    "ClusterID",
    "Name",
    "ID",
];

/// Formats the text output with the lines of `docker info`, which scripts parse, plus Shoal's own
/// fields.
fn render(shown: &Value, info: &GetInfoResponse) -> String {
    let field = |name: &str| shown.get(name).map(ToString::to_string).unwrap_or_default();
    let host = info.description.clone().unwrap_or_default();
    let memory = host.resources.unwrap_or_default().memory_bytes;

    let lines = [
        ("  Running", field("ContainersRunning")),
        ("  Paused", field("ContainersPaused")),
        ("  Stopped", field("ContainersStopped")),
        (" Images", field("Images")),
        (" Server Version", field("ServerVersion")),
        (" Storage Driver", field("Driver")),
        (" Logging Driver", field("LoggingDriver")),
        (" Cgroup Driver", field("CgroupDriver")),
        (" Cgroup Version", field("CgroupVersion")),
        (" Cgroups", info.cgroups.clone()),
        (" Protocol Version", host.protocol.to_string()),
        (" Firewall", info.firewall.clone()),
        (" Swarm", "active".to_owned()),
        ("  NodeID", info.node_id.clone()),
        ("  Is Manager", (info.managers > 0).to_string()),
        ("  ClusterID", info.cluster_id.clone()),
        ("  Managers", info.managers.to_string()),
        ("  Nodes", info.nodes.to_string()),
        ("  Stacks", info.stacks.to_string()),
        ("  Services", info.services.to_string()),
        ("  Tasks running", info.tasks_running.to_string()),
        ("  Raft index", info.raft_index.to_string()),
        ("  Listens on", info.listen_address.clone()),
        ("  Node Address", info.advertise_address.clone()),
        (" Kernel Version", field("KernelVersion")),
        (" Operating System", field("OperatingSystem")),
        (" OSType", field("OSType")),
        (" Architecture", field("Architecture")),
        (" CPUs", field("NCPU")),
        (" Total Memory", ByteSize(u64::try_from(memory).unwrap_or_default()).to_string()),
        (" Generic resources", format_generic_resources(&host.generic_resources)),
        (" Name", field("Name")),
        (" ID", field("ID")),
        (" Docker Root Dir", field("DockerRootDir")),
    ];

    // Only the response to a limited viewer lacks the description.
    let is_known = |name: &str| info.description.is_some() || LIMITED_VIEWER_LINES.contains(&name);
    // Most nodes have no generic resources.
    let lines = lines.iter().filter(|(name, value)| is_known(name.trim()) && !value.is_empty());
    let mut lines: String = lines.map(|(name, value)| format!("{name}: {value}\n")).collect();
    for finding in &info.findings {
        lines += &format!("{}: {}\n", finding.severity().name().to_uppercase(), finding.summary());
    }
    let ctl_version = env!("CARGO_PKG_VERSION");
    format!(
        "Client:\n Version: {ctl_version}\n\nServer:\n Containers: {}\n{lines}",
        field("Containers")
    )
}

/// Formats generic resources in the syntax of the agent's configuration.
fn format_generic_resources(resources: &[GenericResource]) -> String {
    let mut words = Vec::new();
    for GenericResource { kind, count, names } in resources {
        if names.is_empty() {
            words.push(format!("{kind}={count}"));
        }
        words.extend(names.iter().map(|name| format!("{kind}={name}")));
    }
    words.join(", ")
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::ContainerStateInfo;

    use super::*;
    use crate::template::Template;

    #[test]
    fn output_has_docker_lines_and_fields() {
        let state = |status: ContainerStatus| ContainerSummary {
            state: Some(ContainerStateInfo { status: status.into(), ..Default::default() }),
            ..ContainerSummary::default()
        };
        let info = GetInfoResponse {
            version: "1.2".to_owned(),
            node_id: "n1".to_owned(),
            managers: 1,
            nodes: 2,
            cgroups: "v2".to_owned(),
            description: Some(shoal_proto::v1::NodeDescription {
                log_driver: "json-file".to_owned(),
                ..Default::default()
            }),
            ..GetInfoResponse::default()
        };
        let containers = [state(ContainerStatus::Running), state(ContainerStatus::Exited)];
        let shown = docker_info(&info, &containers, 3);
        let text = render(&shown, &info);
        for lines in [
            "\nServer:\n Containers: 2\n  Running: 1\n  Paused: 0\n  Stopped: 1\n Images: 3\n",
            " Server Version: 1.2\n Storage Driver: overlay2\n Logging Driver: json-file\n",
            " Cgroup Driver: cgroupfs\n Cgroup Version: 2\n",
            "\n Swarm: active\n  NodeID: n1\n",
            "  Is Manager: true\n",
        ] {
            assert!(text.contains(lines), "{lines}: {text}");
        }
        let template = Template::parse("{{.Driver}} {{.LoggingDriver}} {{.CgroupDriver}}").unwrap();
        assert_eq!(template.render(&shown).as_deref(), Ok("overlay2 json-file cgroupfs"));
    }

    #[test]
    fn hidden_facts_are_not_shown_as_zero() {
        let info = GetInfoResponse { node_name: "m1".to_owned(), ..GetInfoResponse::default() };
        let text = render(&docker_info(&info, &[], 0), &info);

        for (line, is_shown) in [
            (" Running: 0", true),
            (" Name: m1", true),
            (" Images:", false),
            (" Cgroup Version:", false),
            (" Is Manager:", false),
            (" Nodes:", false),
            (" Services:", false),
            (" CPUs:", false),
        ] {
            assert_eq!(text.contains(line), is_shown, "{line}: {text}");
        }
    }

    #[test]
    fn generic_resources_are_shown_as_they_were_declared() {
        let resource = |kind: &str, count, names: &[&str]| GenericResource {
            kind: kind.to_owned(),
            count,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let resources = [resource("gpu", 2, &[]), resource("ssd", 0, &["disk-a", "disk-b"])];
        assert_eq!(format_generic_resources(&resources), "gpu=2, ssd=disk-a, ssd=disk-b");
        assert_eq!(format_generic_resources(&[]), "");
    }
}
