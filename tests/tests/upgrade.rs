//! Upgrades: restart announcements, mixed versions, and data that another release has written.

mod inactive_features;
mod load;
mod mirrored_volume;
mod mixed_cluster;
mod old_state;
mod over_ssh;
mod rolling;
mod stored_data;

use prost::Message as _;
use shoal_proto::{PROTOCOL_VERSION, v1};
use shoal_rpc::newer_client::PROTOCOL_KEY;
use shoal_tests::api_client::connect;
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

#[test]
fn announced_restart_causes_no_failover() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let set_timeout = |cluster: &TestCluster, timeout: &str| {
        cluster.managers[0].must(&["cluster", "update", "--node-down-after", timeout]);
    };
    let until_state = |cluster: &TestCluster, node: &str, state: &str| {
        let nodes = || cluster.nodes(&cluster.managers[0]);
        until(state, nodes, |nodes| nodes.get(node).is_some_and(|node| node.state == state))
    };
    set_timeout(&cluster, "5m");
    let create = "service create --name web --constraint node.hostname==w1 --update-monitor 0s \
                  --stop-grace-period 0s busybox sleep 1000";
    must(&cluster.managers[0], create);
    let before = cluster.workers[0].must(&["ps", "-q"]);

    // w2 stops later and without an announcement. Once it is down, w1 has outlived the timeout.
    cluster.workers[0].kill("-TERM");
    cluster.workers[1].kill("-INT");
    until_state(&cluster, "w1", "RESTARTING");
    set_timeout(&cluster, "2s");
    assert_eq!(until_state(&cluster, "w2", "DOWN")["w1"].state, "RESTARTING");
    set_timeout(&cluster, "5m");
    assert!(must(&cluster.managers[0], "node ls").contains("Ready (restarting)"));
    let status = cluster.managers[0].ctl(&["status"]).stdout;
    assert!(status.contains(&format!("(protocol {PROTOCOL_VERSION})")), "{status}");
    assert!(!status.contains("restarting"), "a restart should raise no alert: {status}");

    cluster.workers[0].restart_worker();
    until_state(&cluster, "w1", "READY");
    assert_eq!(cluster.workers[0].must(&["ps", "-q"]), before);
    cluster.workers[0].kill("-TERM");
    until_state(&cluster, "w1", "RESTARTING");
    must(&cluster.managers[0], "node rm w1");

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(check_newer_client(&cluster.managers[0]));
    runtime.block_on(check_older_client(&cluster.managers[0]));
}

/// A client works unless it would erase a field, or deploy a stack without some of its files.
async fn check_older_client(agent: &Agent) {
    must(agent, "service create -d --name job --schedule @yearly --job-timeout 1h busybox true");
    let transport = connect(agent).await.transport().with_metadata(PROTOCOL_KEY, "10");
    let mut control = v1::control_client::ControlClient::new(transport.clone());
    for (name, is_refused) in [("web", false), ("job", true)] {
        let found = control.get_service(v1::GetServiceRequest { service: name.to_owned() }).await;
        let service = found.unwrap().into_inner().service.unwrap();
        let request = v1::UpdateServiceRequest {
            service: name.to_owned(),
            version: service.meta.unwrap().version,
            spec: service.spec.map(|spec| v1::ServiceSpec { job_timeout: None, ..spec }),
            ..Default::default()
        };
        let error = control.update_service(request).await.err();
        assert_eq!(error.is_some(), is_refused, "{name}: {error:?}");
        assert!(error.is_none_or(|error| error.message().contains("upgrade ctl")));
    }

    let mut stacks = v1::stacks_client::StacksClient::new(transport);
    let error = stacks.get_deploy_state(v1::GetDeployStateRequest::default()).await.unwrap_err();
    assert!(error.message().contains("upgrade ctl"), "{error}");
}

/// A newer client works, unless it uses an option that the agent does not know.
async fn check_newer_client(agent: &Agent) {
    let newer = (PROTOCOL_VERSION + 1).to_string();
    let transport = connect(agent).await.transport().with_metadata(PROTOCOL_KEY, &newer);
    let mut control = v1::control_client::ControlClient::new(transport);
    let request = |availability| v1::UpdateNodeRequest {
        node: "w2".to_owned(),
        availability: Some(availability),
        add_labels: [("zone".to_owned(), "a".to_owned())].into(),
        ..Default::default()
    };
    control.update_node(request(1)).await.unwrap();
    let error = control.update_node(request(99)).await.unwrap_err();
    assert!(error.message().contains("value 99 of NodeAvailability"), "{error}");

    let mut bytes = request(1).encode_to_vec();
    prost::encoding::bool::encode(999, &true, &mut bytes);
    let found =
        shoal_proto::api::unknown_fields::find_in_request("/shoal.v1.Control/UpdateNode", &bytes);
    assert_eq!(found.as_deref(), Some("field 999 of UpdateNodeRequest"));
}

/// Runs `ctl` with the words of `line` and returns its output.
fn must(agent: &Agent, line: &str) -> String {
    agent.must(&Vec::from_iter(line.split(' ')))
}
