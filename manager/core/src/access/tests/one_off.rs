//! A deployer's one-off command gets what an exec would, on a node that the cluster chooses.

use std::num::NonZeroU64;

use shoal_proto::spec::label::CLOUD_METADATA_LABEL;
use shoal_proto::v1::run_container_request::Part;
use shoal_proto::v1::{ContainerConfig, NodeRole, RunHeader, TaskState};
use shoal_proto::{NodeId, PROTOCOL_VERSION};

use super::*;
use crate::store::Service;
use crate::testing::{placed, port, task, task_spec_of};

/// Returns a cluster with the manager 1, the worker 2, and the stacks `spec` and `b`.
fn cluster_with(spec: StackSpec) -> Cluster {
    let mut cluster = ownership::cluster_at(PROTOCOL_VERSION);
    for (number, role) in [(1, NodeRole::Manager), (2, NodeRole::Worker)] {
        let mut host = node(number);
        host.spec.set_role(role);
        host.raft_id = (role == NodeRole::Manager).then_some(NonZeroU64::MIN);
        cluster.put(host);
    }
    deploy_as_admin(&mut cluster, spec);
    deploy_as_admin(&mut cluster, stack_spec("b", &["web"]));
    cluster
}

fn request() -> ContainerConfig {
    let spec = ContainerSpec { args: vec!["migrate".into()], set_args: true, ..Default::default() };
    let service_name = "a_web".to_owned();
    ContainerConfig { service_name, spec: Some(spec), auto_remove: true, ..Default::default() }
}

fn spec(config: &mut ContainerConfig) -> &mut ContainerSpec {
    config.spec.get_or_insert_default()
}

/// Returns the node and the request that it gets, or the error's message.
fn run(
    cluster: &Cluster,
    grants: &[&str],
    config: ContainerConfig,
) -> Result<(NodeId, RunHeader), String> {
    // A client's own limits and payloads must not reach the node.
    let forged = RunHeader {
        config: Some(config),
        payloads: vec![v1::Payload::default()],
        image_limits: vec![v1::ImageLimit::default()],
        ..RunHeader::default()
    };
    let mut message = v1::RunContainerRequest { part: Some(Part::Header(forged)) }.encode_to_vec();
    let node = Policy::new(&cluster.store, &deployer(grants)).authorize_one_off(&mut message);
    let node = node.map_err(|error| error.to_string())?;

    let sent = v1::RunContainerRequest::decode(&*message).unwrap().part;
    let Some(Part::Header(header)) = sent else { panic!("{sent:?}") };
    Ok((node, header))
}

#[test]
fn container_has_the_settings_of_the_service_and_the_command_of_the_request() {
    let mut stack = with_volume("a", "a_data");
    container(&mut stack, "web").labels.insert(CLOUD_METADATA_LABEL.into(), "true".into());
    let (_, header) = run(&cluster_with(stack), &[], request()).unwrap();

    assert!(header.payloads.is_empty() && header.image_limits.is_empty());
    let config = header.config.unwrap();
    let spec = config.spec();
    assert_eq!(
        [&spec.image, &spec.args[0], &spec.mounts[0].source],
        ["app:1", "migrate", "a_data"]
    );
    assert!(!spec.labels.contains_key(CLOUD_METADATA_LABEL));
    assert_eq!(Vec::from_iter(config.networks.iter().map(|joined| &joined.network)), ["a_net"]);
}

#[test]
fn service_without_networks_does_not_get_the_bridge() {
    let mut cluster = cluster_with(stack_spec("a", &["web"]));
    let mut web = Service::clone(cluster.store.service_by_name("a_web").unwrap());
    task_spec_of(&mut web).networks.clear();
    cluster.put(web);

    let (_, header) = run(&cluster, &[], request()).unwrap();
    assert_eq!(header.config.unwrap().spec().network_mode, "none");
}

#[test]
fn request_may_have_only_the_settings_of_an_exec() {
    type Edit = fn(&mut ContainerConfig);
    let cases: [(Edit, &str); 12] = [
        (|config| config.service_name = "b_web".into(), "deployer role for stack b"),
        (|config| config.auto_remove = false, "without --rm"),
        (|config| config.service_id = "other".into(), "setting service_id"),
        (|config| config.name = "a_db".into(), "setting name"),
        (|config| config.ports = vec![port(22)], "setting ports"),
        (|config| config.networks = vec![Default::default()], "setting networks"),
        (|config| spec(config).image = "b-web".into(), "setting image"),
        (|config| spec(config).privileged = true, "setting privileged"),
        (|config| spec(config).mounts = mount(MountType::Bind, "/"), "setting mounts"),
        (|config| spec(config).payloads = vec![Default::default()], "setting payloads"),
        (|config| spec(config).labels = [("k".into(), "v".into())].into(), "setting labels"),
        (|config| spec(config).limits.get_or_insert_default().pids = -1, "setting pids"),
    ];
    let cluster = cluster_with(stack_spec("a", &["web"]));
    for (edit, expected) in cases {
        let mut config = request();
        edit(&mut config);
        let error = run(&cluster, &["host"], config).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn service_must_pass_the_checks_of_an_exec() {
    let mut stack = stack_spec("a", &["web"]);
    container(&mut stack, "web").privileged = true;
    let cluster = cluster_with(stack);

    assert!(run(&cluster, &[], request()).unwrap_err().contains("needs the grant host"));
    assert!(run(&cluster, &["host"], request()).is_ok());
    let constrained = run(&cluster, &["host", "constraint=node.role==worker"], request());
    assert!(constrained.unwrap_err().contains("imposed constraint"));
}

#[test]
fn node_is_that_of_a_task_or_a_manager_within_the_constraints() {
    for (imposed, task_node, expected) in [
        (None, None, Some(1)),
        (None, Some(2), Some(2)),
        (Some("node.role==worker"), Some(2), Some(2)),
        (Some("node.role==worker"), Some(1), None),
        (Some("node.role==manager"), Some(2), Some(1)),
    ] {
        let mut cluster = cluster_with(stack_spec("a", &["web"]));
        let mut web = Service::clone(cluster.store.service_by_name("a_web").unwrap());
        web.imposed_constraints.extend(imposed.map(str::to_owned));
        cluster.put(web.clone());
        if let Some(number) = task_node {
            cluster.put(placed(task(1, &web, 1), number, TaskState::Failed));
        }

        let chosen = run(&cluster, &[], request()).ok().map(|(node, _)| node);
        assert_eq!(chosen, expected.map(NodeId::from_bits), "{imposed:?} {task_node:?}");
    }
}
