//! Helpers for locating tasks in a multi-node cluster and sending requests between containers.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{Agent, Host, TestCluster};

fn json(agent: &Agent, args: &[&str]) -> Value {
    serde_json::from_str(&agent.must(args)).unwrap()
}

/// Maps node names to the name and address of the service's running task on that node.
#[must_use]
pub fn running(cluster: &TestCluster, service: &str) -> BTreeMap<String, (String, String)> {
    let agent = &cluster.managers[0];
    let nodes = json(agent, &["node", "ls", "--format", "api"]);
    let name_of = |id: &Value| {
        let node = nodes.as_array().unwrap().iter().find(|node| node["id"] == *id).unwrap();
        node["spec"]["name"].as_str().unwrap().to_owned()
    };
    let tasks = json(agent, &["service", "ps", service, "--format", "api"]);
    let live = tasks.as_array().unwrap().iter().filter(|task| {
        task["status"]["state"] == "TASK_STATE_RUNNING"
            && task["desiredState"] == "TASK_STATE_RUNNING"
    });
    live.map(|task| {
        let address = task["networks"][0]["address"].as_str().unwrap();
        let address = address.split('/').next().unwrap().to_owned();
        let name = format!("{service}.{}", task["slot"].as_str().unwrap());
        (name_of(&task["nodeId"]), (name, address))
    })
    .collect()
}

/// Returns a service's VIP on its first network.
#[must_use]
pub fn vip(agent: &Agent, service: &str) -> String {
    let shown = json(agent, &["service", "inspect", "--format", "api", service]);
    shown[0]["vips"][0]["address"].as_str().unwrap().to_owned()
}

/// Returns a shell command that downloads a file and prints its size. Static busybox cannot resolve
/// names, so its HTTP client is unusable.
#[must_use]
pub fn fetch(address: &str, path: &str) -> String {
    format!("{} | wc -c", body(address, path))
}

/// Returns a shell command that prints the body of an HTTP response.
#[must_use]
pub fn body(address: &str, path: &str) -> String {
    // Large transfers are slow on a busy machine.
    let request = request(address, path).replace("timeout 5 ", "timeout 20 ");
    format!("{request} | sed '1,/^.$/d'")
}

/// Returns a shell command that prints an HTTP response, including its headers.
#[must_use]
pub fn request(address: &str, path: &str) -> String {
    format!("printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' | timeout 5 nc {address} 80")
}

/// Sends an HTTP GET from `host`. Returns the body, or `None` on failure.
#[must_use]
pub fn get(host: &Host, url: &str) -> Option<String> {
    let output = host.command("curl").args(["-fsS", "-m", "3", url]).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
