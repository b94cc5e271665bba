//! What runs where on several nodes, and how containers there ask each other.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{Agent, Host, Managers};

fn json(agent: &Agent, args: &[&str]) -> Value {
    serde_json::from_str(&agent.must(args)).unwrap()
}

/// The running tasks of a service: the node's name with the task's name and address.
#[must_use]
pub fn running(cluster: &Managers, service: &str) -> BTreeMap<String, (String, String)> {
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

/// A service's address on its first network.
#[must_use]
pub fn vip(agent: &Agent, service: &str) -> String {
    let shown = json(agent, &["service", "inspect", "--format", "api", service]);
    shown[0]["vips"][0]["address"].as_str().unwrap().to_owned()
}

/// Counts the bytes of a file. The static busybox has no names, and so no HTTP client that works.
#[must_use]
pub fn fetch(address: &str, path: &str) -> String {
    format!("{} | wc -c", body(address, path))
}

/// What a file holds.
#[must_use]
pub fn body(address: &str, path: &str) -> String {
    // A busy machine carries megabytes slowly.
    let request = request(address, path).replace("timeout 5 ", "timeout 20 ");
    format!("{request} | sed '1,/^.$/d'")
}

/// A file with the head of the answer.
#[must_use]
pub fn request(address: &str, path: &str) -> String {
    format!("printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' | timeout 5 nc {address} 80")
}

/// What an HTTP client on a host gets; none when there is no answer.
#[must_use]
pub fn get(host: &Host, url: &str) -> Option<String> {
    let output = host.command("curl").args(["-fsS", "-m", "3", url]).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
