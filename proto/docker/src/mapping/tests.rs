//! Checks that every field of the specs survives a round trip through Docker's JSON, or is listed
//! as having no equivalent. The fields come from the protobuf descriptors, so none can be missed.

use std::collections::BTreeMap;

use prost_reflect::MessageDescriptor;
use serde_json::{Value as Json, json};
use shoal_proto::api::descriptor::DESCRIPTORS;
use shoal_proto::api::json::value as proto_json;
use shoal_proto::v1::{
    ContainerConfig, ContainerNetworkInfo, ContainerSummary, InspectContainerResponse,
};

use super::container::CreateRequest;
use super::service;
use crate::api_json;

/// Fields that the body of a create request cannot set, by message.
const NOT_IN_CONTAINER: &[(&str, &str)] = &[
    // `docker_settings` is a copy of parts of the request.
    ("ContainerConfig", "docker_settings service_id service_name"),
    // `Cmd` implies `set_args`, and `security` has the option `no-new-privileges`.
    ("ContainerSpec", "set_args no_new_privileges payloads post_start pre_stop name"),
    // `inherited` results from `VolumesFrom`, and depends on the other container.
    ("Mount", "inherited disposable external shared_storage replicas node_id"),
    ("PortSpec", "name proxy_protocol"),
    // `ContainerNetwork` has the MAC address.
    ("InterfaceSpec", "mac_address"),
];

/// Fields that a Swarm service spec cannot set, by message. An update leaves them unchanged.
const NOT_IN_SERVICE: &[(&str, &str)] = &[
    (
        "ServiceSpec",
        "cloud_metadata depends_on schedule sticky routes image_update job_timeout unfenced",
    ),
    ("UpdateConfig", "progress_deadline canary"),
    ("PortSpec", "host_ip published_from published_to proxy_protocol"),
    (
        "TaskSpec",
        "fenced priority semantics on_unhealthy pull pull_after image_origin volumes_from \
         waits_for_node",
    ),
    ("Resources", "pids"),
    ("RestartPolicy", "require_successful_start"),
    ("Placement", "strategy affinities"),
    ("Platform", "variant"),
    ("NetworkAttachmentSpec", "address address6 interface"),
    ("ContainerSpec", "name domainname links annotations stdin_once post_start pre_stop"),
    ("ContainerSpec", "privileged devices device_cgroup_rules cdi_devices shm_size_bytes"),
    ("ContainerSpec", "pid_mode ipc_mode uts_mode cgroup_mode userns_mode cgroup_parent"),
    ("ContainerLimits", "cpu_shares cpu_quota cpu_period cpuset_cpus cpuset_mems block_io"),
    ("ContainerLimits", "memory_swap_bytes memory_reservation_bytes memory_swappiness"),
    ("ContainerLimits", "oom_kill_disable"),
    ("Mount", "external inherited node_id relabel"),
    ("PayloadReference", "env writable merge image"),
];

/// Returns the problems with the fields of the message `root` and its nested messages. Each field
/// must either be set in one of `specs`, which are in ProtoJSON, or be in `listed`.
fn problems(root: &str, specs: &[Json], listed: &[(&str, &str)]) -> Vec<String> {
    fn visit(
        message: &MessageDescriptor,
        values: &[&Json],
        listed: &[String],
        is_set: &mut BTreeMap<String, bool>,
    ) {
        for field in message.fields() {
            let name = format!("{}.{}", message.name(), field.name());
            let set = values.iter().filter_map(|value| value.get(field.json_name()));
            let set: Vec<&Json> = set
                .flat_map(|value| {
                    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
                })
                .collect();
            if let Some(inner) = field.kind().as_message()
                && inner.package_name() == message.package_name()
                && !field.is_map()
                && !listed.contains(&name)
            {
                visit(inner, &set, listed, is_set);
            }
            *is_set.entry(name).or_default() |= !set.is_empty();
        }
    }
    let listed = listed.iter().flat_map(|(message, fields)| {
        fields.split(' ').map(move |field| format!("{message}.{field}"))
    });
    let (listed, mut is_set) = (Vec::from_iter(listed), BTreeMap::new());
    let root = DESCRIPTORS.get_message_by_name(&format!("shoal.v1.{root}")).unwrap();
    visit(&root, &Vec::from_iter(specs), &listed, &mut is_set);
    let missing = is_set.iter().filter(|(name, is_set)| !**is_set && !listed.contains(name));
    let stale = listed.iter().filter(|name| is_set.get(*name) != Some(&false));
    let missing = missing.map(|(name, _)| format!("{name} is not mapped"));
    missing.chain(stale.map(|name| format!("{name} is listed, but is mapped or gone"))).collect()
}

/// Converts a create request as the Docker API does.
fn create(body: &Json) -> ContainerConfig {
    let mut request = CreateRequest::parse(body).unwrap();
    for reference in request.take_references() {
        let name = reference.container.trim_start_matches('/').to_owned();
        let summary = Some(ContainerSummary { name, ..Default::default() });
        request.resolve(reference, InspectContainerResponse { summary, ..Default::default() });
    }
    request.into_config("app".to_owned(), &[]).unwrap()
}

/// Inspects a stopped container, and builds a create request from the response.
fn inspect(config: &ContainerConfig) -> Json {
    let endpoints = config.networks.iter().map(|wanted| ContainerNetworkInfo {
        name: wanted.network.clone(),
        mac_address: wanted.mac_address.clone(),
        aliases: wanted.aliases.clone(),
        ..Default::default()
    });
    let found = InspectContainerResponse {
        summary: Some(ContainerSummary { endpoints: endpoints.collect(), ..Default::default() }),
        config: Some(config.clone()),
        ..Default::default()
    };
    let shown = api_json::container(&found);
    let mut body = shown["Config"].clone();
    body["HostConfig"] = shown["HostConfig"].clone();
    body["NetworkingConfig"]["EndpointsConfig"] = shown["NetworkSettings"]["Networks"].clone();
    body
}

fn full_container() -> Json {
    serde_json::from_str(include_str!("full_container.json")).unwrap()
}

#[test]
fn every_container_field_survives_a_round_trip() {
    let mut on_host = full_container();
    on_host["HostConfig"]["NetworkMode"] = json!("host");
    on_host["NetworkingConfig"] = Json::Null;
    on_host["Healthcheck"]["Test"] = json!(["HTTP", "8000/up"]);
    // Without the copy of the request, the view must derive every field from the spec.
    let create = |body: &Json| ContainerConfig { docker_settings: String::new(), ..create(body) };
    let specs = [full_container(), on_host].map(|body| {
        let config = create(&body);
        assert_eq!(create(&inspect(&config)), config, "the view loses or changes a setting");
        proto_json(&config)
    });
    let problems = problems("ContainerConfig", &specs, NOT_IN_CONTAINER);
    assert!(
        problems.is_empty(),
        "{problems:#?}\nAdd a row for each new field to a table in \
         proto/docker/src/mapping/container, and a value to full_container.json. If Docker has no \
         such setting, list the field in NOT_IN_CONTAINER."
    );
}

#[test]
fn every_service_field_survives_a_round_trip() {
    let ports = [1, 2, 3].map(|port| json!({ "TargetPort": 80, "PublishedPort": port }));
    let volume = json!({ "Type": "volume", "VolumeOptions": { "Labels": { "a": "b" } } });
    let container = json!({ "Mounts": [volume], "Healthcheck": { "Test": ["HTTP", "8000/up"] } });
    let task = json!({ "Networks": [{ "Target": "host" }], "ContainerSpec": container });
    let mut specs = Vec::new();
    // These settings exclude others in the full spec.
    for (key, value) in [
        ("Mode", json!({ "Global": {} })),
        ("Mode", json!({ "GlobalJob": {} })),
        ("Mode", json!({ "ReplicatedJob": { "MaxConcurrent": 2, "TotalCompletions": 3 } })),
        ("EndpointSpec", json!({ "Ports": ports })),
        ("TaskTemplate", task),
    ] {
        let mut body: Json = serde_json::from_str(include_str!("full_service.json")).unwrap();
        if value.get("GlobalJob").or(value.get("ReplicatedJob")).is_some() {
            (body["UpdateConfig"], body["RollbackConfig"]) = (Json::Null, Json::Null);
        }
        body[key] = value;
        let spec = service::parse(&body).unwrap();
        let again = service::parse(&api_json::service_spec(&spec, false)).unwrap();
        assert_eq!(again, spec, "the view loses or changes a setting");
        specs.push(proto_json(&spec));
    }
    let problems = problems("ServiceSpec", &specs, NOT_IN_SERVICE);
    assert!(
        problems.is_empty(),
        "{problems:#?}\nMap each new field in proto/docker/src/mapping/service, and add a value to \
         full_service.json. If Swarm has no such setting, list the field in NOT_IN_SERVICE."
    );
}

#[test]
fn unmapped_and_stale_fields_are_reported() {
    let found = problems("Ulimit", &[json!({ "name": "a" })], &[("Ulimit", "name soft")]);
    assert_eq!(
        found,
        ["Ulimit.hard is not mapped", "Ulimit.name is listed, but is mapped or gone"]
    );
}

#[test]
fn view_repeats_the_notation_of_the_request() {
    let body = full_container();
    let shown = inspect(&create(&body));
    for (key, sent) in body["HostConfig"].as_object().unwrap() {
        // The view adds empty host addresses.
        assert!(key == "PortBindings" || shown["HostConfig"][key] == *sent, "{key}");
    }
    assert_eq!(shown["HostConfig"]["Runtime"], "runc");
}

#[test]
fn recreated_container_keeps_the_default_ipc_mode() {
    let shown = inspect(&create(&json!({ "Image": "web" })));
    assert_eq!(shown["HostConfig"]["IpcMode"], "private");
    assert_eq!(create(&shown).spec().ipc_mode, "");
    let explicit = json!({ "Image": "web", "HostConfig": { "IpcMode": "private" } });
    assert_eq!(create(&explicit).spec().ipc_mode, "private");
}
