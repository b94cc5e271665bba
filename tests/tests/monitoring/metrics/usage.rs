//! Usage and listings across nodes, through `ctl` and through the API as a viewer.

use std::process::Command;
use std::time::Duration;

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    GetRouteTrafficRequest, GetUsageHistoryRequest, ListContainersRequest, ListImagesRequest,
    ListVolumesRequest, UsagePoint,
};
use shoal_tests::{Agent, TestCluster, until};
use tonic::Code;

use super::{LOAD_BYTES, NODES, exporter};

/// Waits until a `stats` command prints `expected`. A busy node may miss one round.
fn expect_stats(agent: &Agent, command: &str, format: &str, expected: &str) {
    let args: Vec<_> = command.split(' ').chain(["--no-stream", "--format", format]).collect();
    until(command, || agent.ctl(&args), |output| output.code == 0 && output.stdout == expected);
}

pub(super) fn check_commands(cluster: &TestCluster) {
    let manager = &cluster.managers[0];
    expect_stats(manager, "stack stats app", "{{.Name}} {{.Tasks}}", "app_load 3\napp_web 1\n");
    expect_stats(manager, "node stats", "{{.Name}} {{.Containers}}", "m1 5\nw1 2\nw2 2\n");
    expect_stats(manager, "stats app_load.1 app_load.2 app_load.3", "{{.Node}}", "m1\nw1\nw2\n");
    for (agent, command, message) in [
        (manager, "stack stats --no-stream typo", "no such stack"),
        (manager, "node stats --no-stream typo", "no such node"),
        (manager, "stats --no-stream app_load.1 app_load.2 typo", "typo"),
        (&cluster.workers[0], "node stats --no-stream", "is a worker"),
    ] {
        let output = agent.expect_exit(1, &Vec::from_iter(command.split(' ')));
        assert!(output.stderr.contains(message), "{command}: {output:#?}");
    }
}

/// Returns the nodes that have containers and the nodes that failed.
fn list(agent: &Agent, token: &str, node: &str) -> Result<(Vec<String>, Vec<String>), Code> {
    let request = ListContainersRequest { node: node.to_owned(), ..Default::default() };
    let listed = agent.with_api_client(token, async |mut client| {
        client.containers.list_containers(request).await
    });
    let listed = listed.map_err(|status| status.code())?.into_inner();
    let mut nodes: Vec<_> =
        listed.containers.into_iter().map(|container| container.node_name).collect();
    nodes.dedup();
    Ok((nodes, listed.node_errors.into_iter().map(|error| error.node_name).collect()))
}

pub(super) fn check_listings(manager: &Agent, token: &str) {
    for (node, expected) in [("", &["m1"][..]), ("w2", &["w2"]), ("*", &NODES)] {
        until(
            "the selected nodes respond",
            || list(manager, token, node).ok(),
            |listed| {
                listed
                    .as_ref()
                    .is_some_and(|(nodes, errors)| nodes == expected && errors.is_empty())
            },
        );
    }
    assert_eq!(list(manager, token, "typo"), Err(Code::NotFound));
    manager.with_api_client(token, async |mut client| {
        let request = ListVolumesRequest { node: "*".to_owned(), sizes: true, node_timeout: None };
        let volumes = client.volumes.list_volumes(request).await.unwrap().into_inner().volumes;
        assert!(volumes.iter().any(|volume| volume.name == "app_data" && volume.node_name == "m1"));
        let images = client.for_node("w1").images.list_images(ListImagesRequest::default()).await;
        assert_eq!(images.unwrap().into_inner().images[0].node_name, "w1");
    });
}

pub(super) fn check_route_traffic(cluster: &TestCluster, token: &str) {
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let traffic = || {
        let mut curl = worker.host.command("curl");
        curl.args(["-s", "-m", "5", "-H", "Host: app.test"]);
        curl.args(["http://127.0.0.1/", "http://127.0.0.1/missing"]).output().unwrap();
        manager.with_api_client(token, async |mut client| {
            let response = client.stats.get_route_traffic(GetRouteTrafficRequest::default()).await;
            response.unwrap().into_inner().routes.remove(0)
        })
    };
    until("the route has traffic", traffic, |route| {
        route.requests_per_second > route.client_errors_per_second
            && route.client_errors_per_second > 0.0
            && route.latency_p95_seconds > 0.0
    });
    exporter::expect(
        worker,
        "shoal_ingress_requests_total",
        r#"service="app_web",code="4xx""#,
        1.0,
    );
    exporter::expect(worker, "shoal_ingress_request_duration_seconds_count", "app.test", 1.0);
}

/// Returns the history for a node, a stack and a service, each of which may be empty.
fn history(
    agent: &Agent,
    token: &str,
    names: [&str; 3],
    hours: u64,
) -> Result<Vec<UsagePoint>, Code> {
    let [node, stack, service] = names.map(str::to_owned);
    let range = Some(proto_duration(Duration::from_secs(hours * 3600)));
    let request = GetUsageHistoryRequest { node, stack, service, range, ..Default::default() };
    let response = agent
        .with_api_client(token, async |mut client| client.stats.get_usage_history(request).await);
    Ok(response.map_err(|status| status.code())?.into_inner().points)
}

/// Waits until the history has a point with the memory of `tasks` tasks, and returns that point.
fn expect_history(agent: &Agent, token: &str, names: [&str; 3], tasks: f64) -> UsagePoint {
    let matches =
        |point: &UsagePoint| (point.usage.unwrap().memory_bytes / LOAD_BYTES).floor() == tasks;
    let points = || history(agent, token, names, 1).unwrap_or_default();
    let points = until("the history has the load", points, |points| points.iter().any(matches));
    points.into_iter().find(matches).unwrap()
}

pub(super) fn check_history(manager: &Agent, token: &str) {
    expect_history(manager, token, ["", "", "app_load"], 3.0);
    expect_history(manager, token, ["", "app", ""], 3.0);
    for hours in [24, 720] {
        let hosts = history(manager, token, [""; 3], hours).unwrap();
        assert!(hosts[0].usage.unwrap().cpu_cores > 0.0, "{hosts:?}");
    }
    assert_eq!(history(manager, token, [""; 3], 721), Err(Code::InvalidArgument));
    assert_eq!(history(manager, token, ["", "", "typo"], 1), Err(Code::NotFound));

    // The requests have entered on w1, which has no task of the service.
    let points = || history(manager, token, ["w1", "", "app_web"], 720).unwrap_or_default();
    until("the history has the requests", points, |points| {
        let mut counts = points.iter().filter_map(|point| point.requests.as_ref());
        counts.any(|counts| counts.client_errors > 0)
    });
    let chart = || manager.ctl(&["stack", "stats", "app", "--since", "7d"]);
    until("the chart has requests, the limit and the deploy", chart, |output| {
        let parts = ["Latency of all requests", " of 100MiB", ", revision 1"];
        output.code == 0 && parts.iter().all(|part| output.stdout.contains(part))
    });
}

/// Checks that a service inherits nothing from the removed service `app_web`.
pub(super) fn check_reused_name(manager: &Agent, token: &str) {
    let create = ["service", "create", "-d", "--name", "app_web", "--replicas", "0", "busybox"];
    until("the name is free", || manager.ctl(&create), |output| output.code == 0);
    for hours in [1, 720] {
        assert_eq!(history(manager, token, ["m1", "", "app_web"], hours), Ok(Vec::new()));
    }
}

/// Checks that a list of volumes waits for a frozen node no longer than it has asked to.
fn check_node_timeout(manager: &Agent, worker: &Agent, token: &str) {
    let signal = |name: &str| {
        let status = Command::new("kill").args([name, &worker.pid().to_string()]).status();
        assert!(status.unwrap().success());
    };
    let node_timeout = Some(proto_duration(Duration::from_millis(100)));
    let request = ListVolumesRequest { node: "w2".to_owned(), sizes: false, node_timeout };

    let listed = manager.with_api_client(token, async |mut client| {
        signal("-STOP");
        let listed = client.volumes.list_volumes(request).await;
        signal("-CONT");
        listed.unwrap().into_inner()
    });
    let [error] = &listed.node_errors[..] else { panic!("{listed:?}") };
    assert_eq!(Code::from(error.code), Code::DeadlineExceeded);
    assert_eq!(error.message, "no response within 100ms");
}

/// Checks that a stopped node costs only its own share, and returns with its history.
pub(super) fn check_node_failure(cluster: &mut TestCluster, token: &str) {
    let (manager, worker) = (&cluster.managers[0], &mut cluster.workers[1]);
    let share = ["w2", "", "app_load"];
    let before = expect_history(manager, token, share, 1.0);
    check_node_timeout(manager, worker, token);
    worker.kill("-TERM");
    until(
        "only w2 is missing",
        || list(manager, token, "*").unwrap(),
        |(nodes, errors)| nodes == &["m1", "w1"] && errors == &["w2"],
    );
    assert_eq!(list(manager, token, "w2"), Err(Code::Unavailable));
    let output = manager.expect_exit(1, &["node", "stats", "--no-stream"]);
    assert!(output.stdout.contains("m1") && output.stderr.contains("node w2"), "{output:#?}");
    let output = manager.expect_exit(1, &["stack", "stats", "app", "--since", "7d"]);
    assert!(output.stdout.contains("Memory") && output.stderr.contains("node w2"), "{output:#?}");
    worker.restart_worker();
    assert_eq!(expect_history(manager, token, share, 1.0), before);
}
