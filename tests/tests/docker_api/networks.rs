//! Local and overlay networks through the Docker CLI.

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::containers::words;

#[test]
fn bridge_networks_are_local_and_overlays_span_nodes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (cluster.managers[0].docker(), cluster.workers[0].docker());
    manager.must(&words("network create -d overlay --attachable wide"));
    worker.must_fail(&words("network create -d overlay other"), "not a swarm manager");
    worker.must_fail(
        &words("network create -o com.docker.network.bridge.inhibit_ipv4=true other"),
        "does not support",
    );
    for (agent, address) in cluster.agents().into_iter().zip(["10.99.0.11", "10.99.0.12"]) {
        agent.import_busybox();
        let docker = agent.docker();
        let must = |line: &str| docker.must(&words(line));
        must("network create --subnet 10.99.0.0/24 --label a=b -o mtu=1400 app");
        docker.must_fail(&words("network create app"), "already exists");
        must(&format!("run -d --name db --network app --ip {address} busybox sleep 600"));
        assert!(must("run --rm --network app busybox ping -c1 db").contains(address));
        let format = "{{.Driver}},{{.Scope}},{{.Options}},{{len .Containers}}";
        assert_eq!(
            docker.must(&["network", "inspect", "-f", format, "app"]),
            "bridge,local,map[mtu:1400],1\n"
        );
        must("network connect wide db");
        assert_eq!(must("network ls --format {{.Name}}"), "app\nbridge\nhost\nnone\nwide\n");
    }
    let address = worker.must(&words("inspect -f {{.NetworkSettings.Networks.wide.IPAddress}} db"));
    until(
        "the overlay works",
        || manager.run(&["exec", "db", "ping", "-c1", "-W1", address.trim()]),
        |ping| ping.code == 0,
    );
    manager.must(&words("network disconnect wide db"));
    manager.must_fail(&words("network rm app"), "has active endpoints");
    manager.must_fail(&words("network rm bridge"), "pre-defined");

    // A stopped container does not keep a network, and rejoins a new one of the same name.
    manager.must(&words("stop -t 0 db"));
    assert!(manager.must(&words("network prune -f --filter label=a")).contains("app"));
    manager.must(&words("network create --subnet 10.99.0.0/16 app"));
    manager.must(&words("start db"));
    worker.must(&words("network inspect app"));
    assert_eq!(
        cluster.managers[0].must(&words("network ls -f scope=local --format {{.Subnet}}")),
        "10.99.0.0/16\n"
    );

    let node = worker.must(&words("info -f {{.Swarm.NodeID}}"));
    cluster.workers[0].kill("-9");
    cluster.managers[0].must(&["node", "rm", "--force", node.trim()]);
    manager.must(&words("network rm wide"));
}
