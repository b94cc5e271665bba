//! Only edge nodes open ingress-mode ports and serve routes, also for the tasks of private nodes.

use shoal_tests::connectivity::get;
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::{Curl, internal_ca, until_contains};

const STACK: &str = "services:
  web:
    image: shoal-hello
    command: [/hello, web]
    ports:
      - {target: 8080, published: 8080, mode: ingress}
      - {target: 8080, published: 8081, mode: host}
    deploy: {placement: {constraints: [node.role==worker]}}
    x-shoal-ingress: [{host: shop.lan, tls: internal, port: 8080}]
  name:
    image: busybox
    command: nc -ll -p 80 -e hostname
    hostname: '{{.Node.Hostname}}'
    stop_grace_period: 0s
    ports: ['8082:80']
    deploy: {mode: global}
  counter:
    image: shoal-hello
    command: [/hello, counter]
";

#[test]
fn private_node_is_reached_only_through_edge_nodes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    cluster.agents().into_iter().for_each(Agent::import_hello);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let outside = cluster.switch.host(50);
    let ctl = |line: &str, expected: &str| {
        let output = manager.ctl(&Vec::from_iter(line.split(' ')));
        assert!(
            [&output.stdout, &output.stderr].iter().any(|text| text.contains(expected)),
            "{output:?}"
        );
    };
    let select = "cluster update --edge-nodes node.labels.edge==true";
    ctl(select, "no ready node matches");
    ctl("node update --label-add edge=true m1", "m1");
    ctl(select, "edge-nodes: m1 (node.labels.edge==true)");
    ctl("node update --label-rm edge m1", "no other is ready");
    ctl("node ls --format {{.Hostname}}={{.Edge}}", "m1=yes\nw1=no");
    ctl("status", "1/1 ready: m1");
    let file = manager.file("shop.yml", STACK);
    ctl(&format!("stack deploy -f {file} shop --timeout 60s"), "only by the edge nodes: m1");

    let url = |node: &Agent, port: u16| format!("http://{}:{port}/whoami", node.host.address());
    let client = format!(r#""client":"{}""#, outside.address());
    let expect_open = |node: &Agent, port: u16| {
        let response = || get(&outside, &url(node, port)).unwrap_or_default();
        until("the task sees the client's address", response, |body| body.contains(&client));
    };
    let ca = internal_ca(manager);
    let expect_roles = |edge: &Agent, private: &Agent| {
        expect_open(edge, 8080);
        Curl { from: &outside, to: &edge.host, ca: &ca }
            .expect("https://shop.lan/whoami", "client");
        let is_closed =
            |all: &String| [":80 ", ":443 ", ":8080 "].iter().all(|port| !all.contains(port));
        until("the private node has no listener", || private.host.run("ss", &["-ltn"]), is_closed);
        until("the port is closed", || get(&outside, &url(private, 8080)), Option::is_none);
        expect_open(worker, 8081);
    };
    expect_roles(manager, worker);
    // The edge node does not prefer its own task.
    let read_name = format!("cat </dev/tcp/{}/8082 || true", manager.host.address());
    let names = || [(); 2].map(|()| outside.run("bash", &["-c", &read_name])).concat();
    until("both tasks respond", names, |seen| seen.contains("m1") && seen.contains("w1"));
    // A container on the private node calls its own published port at the edge node.
    let own_port = url(manager, 8080);
    manager.must(&["exec", "shop_web.1", "/hello", "check", &own_port]);

    // The port is free on the private node, and its holder does not keep tasks from starting.
    worker.must(&["run", "-d", "--name", "own", "-p", "8080:8080", "shoal-hello", "/hello", "web"]);
    let health = format!("http://{}:8080/health", worker.host.address());
    until("the container has the port", || get(&outside, &health), Option::is_some);
    manager.must(&["service", "update", "--force", "shop_web"]);

    // The edge cannot move to a node on which the port is taken.
    ctl("cluster update --edge-nodes node.role==worker", "previous edge nodes were restored");
    expect_open(manager, 8080);
    ctl("node update --label-add edge=true w1", "w1");
    ctl("node update --label-rm edge m1", "can serve port 8080/tcp");
    worker.must(&["rm", "-f", "own"]);

    let remove_label = || manager.ctl(&["node", "update", "--label-rm", "edge", "m1"]);
    until("the new edge node has the port", remove_label, |output| output.code == 0);
    expect_roles(worker, manager);
    until_contains("edge nodes: w1", || manager.ctl(&["ingress", "ls"]));
    ctl("cluster update --edge-nodes all", "edge-nodes: all");
    expect_open(manager, 8080);
}
