//! Recreates containers from their inspect responses, with the calls of the tools that do so.

use serde_json::{Value, json};
use shoal_tests::{Agent, DockerCli, Output, serial_guard, skip};

use super::containers::words;

fn call(docker: &DockerCli, method: &str, path: &str, body: &Value) -> Value {
    let (status, response) = docker.request(method, path, &body.to_string());
    assert!(status < 400, "{method} {path} {body}: {status} {response}");
    serde_json::from_str(&response).unwrap_or_default()
}

fn post(docker: &DockerCli, path: &str) {
    call(docker, "POST", &format!("/containers/{path}"), &Value::Null);
}

fn remove(docker: &DockerCli, name: &str) {
    call(docker, "DELETE", &format!("/containers/{name}?force=1"), &Value::Null);
}

fn inspect(docker: &DockerCli) -> Value {
    call(docker, "GET", "/containers/app/json", &Value::Null)
}

fn wire(docker: &DockerCli, action: &str, network: &str, container: &str, endpoint: &Value) {
    let body = json!({ "Container": container, "EndpointConfig": endpoint, "Force": true });
    call(docker, "POST", &format!("/networks/{network}/{action}"), &body);
}

/// Returns the endpoints with the primary network last, the worst of the random orders of a Go map.
fn endpoints(found: &Value) -> Vec<(String, Value)> {
    let mut all = Vec::from_iter(found["NetworkSettings"]["Networks"].as_object().unwrap().clone());
    all.sort_by_key(|(name, _)| found["HostConfig"]["NetworkMode"] == *name);
    all
}

/// Creates a copy of a container on its first `count` networks.
fn create(docker: &DockerCli, name: &str, found: &Value, count: usize) {
    let mut request = found["Config"].clone();
    request["HostConfig"] = found["HostConfig"].clone();
    request["NetworkingConfig"]["EndpointsConfig"] =
        endpoints(found).into_iter().take(count).collect();
    call(docker, "POST", &format!("/containers/create?name={name}"), &request);
}

fn watchtower(docker: &DockerCli) {
    let mut found = inspect(docker);
    for link in found["HostConfig"]["Links"].as_array_mut().into_iter().flatten() {
        let (name, alias) = link.as_str().unwrap().split_once(':').unwrap();
        *link = format!("{name}:/{}", alias.rsplit_once('/').unwrap().1).into();
    }
    remove(docker, "app");
    create(docker, "/app", &found, 1);
    if found["HostConfig"]["NetworkMode"] != "host" {
        for (index, (name, endpoint)) in endpoints(&found).iter().enumerate() {
            if index == 0 {
                wire(docker, "disconnect", name, "app", &Value::Null);
            }
            wire(docker, "connect", name, "app", endpoint);
        }
    }
    post(docker, "app/start");
}

fn portainer(docker: &DockerCli) {
    let found = inspect(docker);
    post(docker, "app/stop");
    post(docker, "app/rename?name=/app-old");
    for (_, endpoint) in endpoints(&found) {
        wire(
            docker,
            "disconnect",
            endpoint["NetworkID"].as_str().unwrap(),
            "app-old",
            &Value::Null,
        );
    }
    create(docker, "/app", &found, 1);
    for (_, endpoint) in endpoints(&found).iter().skip(1) {
        wire(docker, "connect", endpoint["NetworkID"].as_str().unwrap(), "app", endpoint);
    }
    post(docker, "app/start");
    remove(docker, "app-old");
}

/// Creates the replacement while the container runs, as Compose does, and starts it before the
/// container is removed, as Portainer's editor does.
fn replacement_first(docker: &DockerCli) {
    create(docker, "app-new", &inspect(docker), usize::MAX);
    post(docker, "app/stop");
    post(docker, "app-new/start");
    remove(docker, "app");
    post(docker, "app-new/rename?name=app");
}

/// Returns the settings of the container, and what it sees of them.
fn observe(docker: &DockerCli, probe: &str) -> Value {
    let found = inspect(docker);
    let networks = endpoints(&found).into_iter().map(|(name, endpoint)| {
        (name, json!(["IPAMConfig", "Aliases", "Links", "DriverOpts"].map(|key| &endpoint[key])))
    });
    let script = format!(
        "grep -q '/containers/{}/hostname /etc/hostname' /proc/self/mountinfo
         hostname; ip route | grep default || true; {probe}",
        found["Id"].as_str().unwrap()
    );
    let seen = docker.must(&["exec", "app", "sh", "-ec", &script]);
    json!([found["Config"], found["HostConfig"], networks.collect::<Value>(), seen])
}

#[test]
fn containers_are_recreated_in_every_network_mode() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = agent.docker();
    let must = |line: &str| docker.must(&words(line));
    let run = |name: &str, options: &str| {
        must(&format!("run -d --stop-timeout 0 --name {name} {options} busybox sleep 600"))
    };
    let parent = words("link add lan0 up type veth peer name lan1");
    assert_eq!(Output::of(agent.on_node("ip").args(parent)).code, 0);
    must("network create --subnet 10.71.0.0/24 n1");
    must("network create n2");
    must("network create -d macvlan -o parent=lan0 --subnet 10.72.0.0/24 lan");
    run("db1", "");
    // Shoal 0.1 mounted these files from the top directory. They must still be updated and shared.
    let files = agent.dir().join("data/files");
    let moved = docker.shell(&format!("cd {}/*; mv containers/*/* .", files.display()));
    assert_eq!(moved.code, 0, "{moved:#?}");
    must("network connect n2 db1");
    let (link, address) =
        ("ping -c1 db | grep PING", "ip address show eth0 | grep -E 'ether|inet '");
    for (options, connect, probe) in [
        ("--link db1:db --uts host -p 8080:80 -v /anonymous", "", link),
        (
            "--network n1 --ip 10.71.0.9 --mac-address 02:00:00:00:00:09 --network-alias a",
            "--link db1:db --alias b --driver-opt vendor.option=1 n2",
            format!("{link}; {address}").as_str(),
        ),
        ("--network lan --ip 10.72.0.9", "", address),
        ("--network host", "", ""),
        ("--network none", "", ""),
        ("--network container:db1", "", address),
    ] {
        run("app", options);
        if !connect.is_empty() {
            must(&format!("network connect {connect} app"));
        }
        let before = observe(&docker, probe);
        watchtower(&docker);
        portainer(&docker);
        if options.contains("--ip") {
            replacement_first(&docker);
        }
        assert_eq!(observe(&docker, probe), before, "{options}");
        remove(&docker, "app");
    }

    // A stopped container can be connected twice, and recreated after the target of a link is gone.
    run("app", "--link db1:db");
    assert_eq!(inspect(&docker)["HostConfig"]["Links"], json!(["/db1:/app/db"]));
    post(&docker, "app/stop");
    remove(&docker, "db1");
    wire(&docker, "connect", "n1", "app", &Value::Null);
    wire(&docker, "connect", "n1", "app", &json!({ "IPAMConfig": { "IPv4Address": "10.71.0.9" } }));
    portainer(&docker);
    let second = words("run --rm --network n1 --ip 10.71.0.9 busybox true");
    docker.must_fail(&second, "is held by container app");
}
