//! Checks that templates written for `docker inspect --format` work on Shoal's views.

use shoal_docker::Value;
use shoal_docker::inspect_json::{container, image, network, node, payload, service};
use shoal_docker::mapping::container::IdForm;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::{
    AllocatedAddress, ContainerConfig, ContainerLimits, ContainerMountInfo, ContainerNetworkInfo,
    ContainerSpec, ContainerStateInfo, ContainerStatus, ContainerSummary, GetNetworkResponse,
    ImageLayer, ImageSummary, InspectContainerResponse, InspectImageResponse, ManagerState,
    Network, NetworkSpec, Node, Payload, PayloadKind, PayloadSpec, PortSpec, Service, ServiceSpec,
    TaskSpec,
};

use super::Template;

#[test]
fn config_data_is_text_in_templates_and_base64_in_json() {
    let spec = PayloadSpec { kind: PayloadKind::Config.into(), ..PayloadSpec::default() };
    let data = b"level=info".to_vec();
    let shown = payload(&Payload { spec: Some(spec), data, ..Payload::default() });
    for text in ["{{printf \"%s\" .Spec.Data}}", "{{.Spec.Data}}", "{{lower .Spec.Data}}"] {
        let rendered = Template::parse(text).unwrap().render(&shown);
        assert_eq!(rendered.as_deref(), Ok("level=info"), "{text}");
    }
    assert_eq!(shown.to_json()["Spec"]["Data"], "bGV2ZWw9aW5mbw==");
}

#[test]
fn common_service_and_node_templates_render() {
    let container = ContainerSpec { image: "web:1".to_owned(), ..ContainerSpec::default() };
    let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
    let spec = ServiceSpec { name: "web".to_owned(), task: Some(task), ..ServiceSpec::default() };
    let port = PortSpec { published_port: 8080, target_port: 80, ..PortSpec::default() };
    let shown = service(&Service { spec: Some(spec), ports: vec![port], ..Service::default() });
    let render = |value: &Value, text: &str| Template::parse(text).unwrap().render(value).unwrap();
    for (template, expected) in [
        ("{{.Spec.Name}} {{.Spec.TaskTemplate.ContainerSpec.Image}}", "web web:1"),
        ("{{.Spec.Mode.Replicated.Replicas}}", "1"),
        ("{{range .Endpoint.Ports}}{{.PublishedPort}}:{{.TargetPort}}{{end}}", "8080:80"),
        ("{{if .UpdateStatus}}{{.UpdateStatus.State}}{{end}}", ""),
        ("{{with .Spec.TaskTemplate.ContainerSpec}}<{{.User}}> {{.Command}}{{end}}", "<> []"),
    ] {
        assert_eq!(render(&shown, template), expected, "{template}");
    }
    let shown = node(&Node { manager: ManagerState::Leader.into(), ..Node::default() });
    assert_eq!(render(&shown, "{{.ManagerStatus.Leader}} {{.Spec.Role}}"), "true worker");
}

fn shown(template: &str) -> String {
    let spec = ContainerSpec {
        image: "web:1".to_owned(),
        env: vec!["LEVEL=debug".to_owned(), "HOME".to_owned()],
        set_args: true,
        args: vec!["serve".to_owned()],
        links: ["db=db", "data=db"].map(str::to_owned).to_vec(),
        stop_grace_period: Some(ProtoDuration::default()),
        limits: Some(ContainerLimits { memory_bytes: 5, ..ContainerLimits::default() }),
        ..ContainerSpec::default()
    };
    let port = |published_port, target_port| PortSpec {
        published_port,
        target_port,
        ..PortSpec::default()
    };
    let config = ContainerConfig {
        name: "web".to_owned(),
        spec: Some(spec),
        ports: vec![port(8080, 80)],
        ..ContainerConfig::default()
    };
    let mut state = ContainerStateInfo { pid: 7, ..ContainerStateInfo::default() };
    state.set_status(ContainerStatus::Running);
    let network = ContainerNetworkInfo {
        name: "back".to_owned(),
        address: "10.0.0.5/24".to_owned(),
        ..ContainerNetworkInfo::default()
    };
    let image = r#"{"config": {"Env": ["PATH=/bin", "HOME=/", "LEVEL=info"], "User": "app",
        "Entrypoint": ["/web"], "Cmd": ["help"], "Volumes": {"/data": {}}, "Labels": {"a": "b"}}}"#;
    let found = InspectContainerResponse {
        summary: Some(ContainerSummary {
            id: "0123456789abcdef".to_owned(),
            state: Some(state),
            ports: vec![port(8080, 80), port(0, 90)],
            ..ContainerSummary::default()
        }),
        config: Some(config),
        args: vec!["/web".to_owned(), "serve".to_owned()],
        address: "10.0.0.5".to_owned(),
        mounts: vec![ContainerMountInfo {
            r#type: "bind".to_owned(),
            target: "/etc".to_owned(),
            ..ContainerMountInfo::default()
        }],
        networks: vec![network],
        image_config: image.to_owned(),
        ..InspectContainerResponse::default()
    };
    Template::parse(template).unwrap().render(&container(&found, IdForm::Native)).unwrap()
}

#[test]
fn merges_container_config_with_image_defaults() {
    for (template, expected) in [
        ("{{.Name}} {{.Id}} {{.ID}}", "/web 0123456789abcdef 0123456789abcdef"),
        ("{{.State.Running}} {{.State.Status}} {{.State.Pid}}", "true running 7"),
        ("{{if .State.Health}}a{{end}}", ""),
        ("<{{.Config.StopSignal}}> {{.SizeRw}}", "<> <nil>"),
        ("{{range .Mounts}}{{.Type}}{{.Name}} {{.Destination}}{{end}}", "bind /etc"),
        ("{{.Config.Env}}", "[LEVEL=debug PATH=/bin]"),
        ("{{.Config.User}} {{.Config.Hostname}}", "app 0123456789ab"),
        ("{{.Config.Entrypoint}} {{.Config.Cmd}}", "[/web] [serve]"),
        (
            "{{json .Config.Volumes}} {{json .Config.ExposedPorts}}",
            r#"{"/data":{}} {"80/tcp":{},"90/tcp":{}}"#,
        ),
        ("{{.Config.Labels.a}} {{index .Config.Labels \"a\"}}", "b b"),
        ("{{.Path}} {{.Args}}", "/web [serve]"),
        ("{{.NetworkSettings.IPAddress}}/{{.NetworkSettings.IPPrefixLen}}", "10.0.0.5/24"),
        ("{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", "10.0.0.5"),
        ("{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostPort}}", "8080"),
        (
            "{{range $p, $c := .NetworkSettings.Ports}}{{$p}}={{len $c}} {{end}}",
            "80/tcp=1 90/tcp=0 ",
        ),
        ("{{json .HostConfig.PortBindings}}", r#"{"80/tcp":[{"HostIp":"","HostPort":"8080"}]}"#),
        ("{{.HostConfig.Links}} {{.Config.StopTimeout}}", "[/db:/web/db /db:/web/data] 0"),
        ("{{.HostConfig.Memory}} {{.HostConfig.MemorySwap}}", "5 10"),
        ("{{.HostConfig.NetworkMode}} {{.HostConfig.RestartPolicy.Name}}", "default no"),
    ] {
        assert_eq!(shown(template), expected, "{template}");
    }
}

#[test]
fn image_json_matches_docker() {
    let config = r#"{"config": {"Cmd": ["sh"], "Labels": {"a": "b"}, "ExposedPorts": {"80/tcp": {}}},
        "os": "linux", "architecture": "amd64", "history": [{"comment": "first"}, {"comment": "last"}]}"#;
    let summary = ImageSummary {
        id: "sha256:0123".to_owned(),
        tags: vec!["app:1".to_owned()],
        ..ImageSummary::default()
    };
    let layer = ImageLayer { diff_id: "sha256:a".to_owned(), size: 1, disk_bytes: 2 };
    let found = InspectImageResponse {
        image: Some(summary),
        config: config.to_owned(),
        layers: vec![layer],
        ..InspectImageResponse::default()
    };
    for (template, expected) in [
        ("{{.Id}} {{.RepoTags}} {{index .RepoTags 0}}", "sha256:0123 [app:1] app:1"),
        ("{{.Os}}/{{.Architecture}} {{.Comment}}", "linux/amd64 last"),
        ("{{.Config.Cmd}} {{.Config.Env}} {{json .Config.Entrypoint}}", "[sh] [] null"),
        ("{{index .Config.Labels \"a\"}} {{json .Config.ExposedPorts}}", r#"b {"80/tcp":{}}"#),
        ("{{len .RootFS.Layers}} {{.RootFS.Type}}", "1 layers"),
    ] {
        let shown = Template::parse(template).unwrap().render(&image(&found)).unwrap();
        assert_eq!(shown, expected, "{template}");
    }
}

#[test]
fn builtin_networks_use_docker_driver_names() {
    for (name, subnet, expected) in [
        ("bridge", "172.17.0.0/16", "bridge local 172.17.0.1"),
        ("host", "", "host local "),
        ("none", "", "null local "),
    ] {
        let network = Network {
            spec: Some(NetworkSpec {
                name: name.to_owned(),
                node_id: "n1".to_owned(),
                ..NetworkSpec::default()
            }),
            subnet: subnet.to_owned(),
            gateway: "172.17.0.1".to_owned(),
            ..Network::default()
        };
        let found = GetNetworkResponse { network: Some(network), allocated: Vec::new() };
        let text = "{{.Driver}} {{.Scope}} {{range .IPAM.Config}}{{.Gateway}}{{end}}";
        let shown = Template::parse(text).unwrap().render(&self::network(&found)).unwrap();
        assert_eq!(shown, expected, "{name}");
    }
}

#[test]
fn network_shows_subnets_and_allocations() {
    let spec = NetworkSpec { name: "back".to_owned(), ..NetworkSpec::default() };
    let network = Network {
        spec: Some(spec),
        subnet: "10.1.0.0/24".to_owned(),
        gateway: "10.1.0.1".to_owned(),
        subnet6: "fd00::/112".to_owned(),
        ..Network::default()
    };
    let held = AllocatedAddress {
        address: "10.1.0.2".to_owned(),
        holder: "task web.1".to_owned(),
        name: "web.1".to_owned(),
        ..AllocatedAddress::default()
    };
    let found = GetNetworkResponse { network: Some(network), allocated: vec![held] };
    let shown = |text: &str| Template::parse(text).unwrap().render(&self::network(&found));
    assert_eq!(shown("{{(index .IPAM.Config 0).Gateway}}").unwrap(), "10.1.0.1");
    assert_eq!(
        shown("{{range .IPAM.Config}}{{.Subnet}} {{end}}").unwrap(),
        "10.1.0.0/24 fd00::/112 "
    );
    assert_eq!(
        shown("{{range .Containers}}{{.Name}}={{.IPv4Address}}{{end}}").unwrap(),
        "web.1=10.1.0.2/24"
    );
}
