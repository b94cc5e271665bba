//! Waits until the tasks listen on the published ports that Docker's containers listened on. For a
//! service without a health check, that is the only sign that it works.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use shoal_files::procfs::{self, TcpState};
use shoal_proto::v1::{ListTasksRequest, TaskState};
use tokio::time::{Instant, sleep};

use super::container::Container;
use super::docker::entries;
use crate::client::Client;
use crate::ui::output;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of exits after which a service is not waited for any longer.
const MAX_EXITS: usize = 3;

/// Returns the published TCP ports on which a container listens.
pub(super) fn of(container: &Container) -> BTreeSet<u32> {
    let open = listening(container.0["State"]["Pid"].as_u64().unwrap_or_default());
    let published = entries(&container.0["HostConfig"]["PortBindings"]);
    let ports = published.filter_map(|(key, _)| key.strip_suffix("/tcp")?.parse::<u32>().ok());
    ports.filter(|port| open.contains(port)).collect()
}

/// Returns the listening TCP ports in the network namespace of a process (proc_net(5)).
fn listening(pid: u64) -> BTreeSet<u32> {
    let read =
        |file: &str| std::fs::read_to_string(format!("/proc/{pid}/net/{file}")).unwrap_or_default();
    let table = read("tcp") + &read("tcp6");
    let sockets = table.lines().filter_map(procfs::socket);
    let listeners = sockets.filter(|socket| socket.state == TcpState::Listen);
    listeners.map(|socket| socket.local_address.port().into()).collect()
}

/// Waits until a task of each service on the node listens on the `expected` ports.
pub(super) async fn wait(
    client: &Client,
    node_id: &str,
    expected: &BTreeMap<String, BTreeSet<u32>>,
    deadline: Option<Instant>,
) -> anyhow::Result<()> {
    for (service, ports) in expected {
        let mut shown = None;
        loop {
            let request = ListTasksRequest {
                service: service.clone(),
                node: node_id.to_owned(),
                ..Default::default()
            };
            let tasks = client.list(request).await?;
            let running = tasks.iter().filter(|task| task.status().state() == TaskState::Running);
            let open: BTreeSet<u32> =
                running.flat_map(|task| listening(task.status().pid.into())).collect();
            let Some(&port) = ports.difference(&open).next() else { break };
            let exits =
                tasks.iter().filter(|task| task.status().state() > TaskState::Running).count();
            let is_given_up = tasks.iter().all(|task| task.desired_state() > TaskState::Running);
            ensure!(
                exits < MAX_EXITS && !is_given_up,
                "{service} exited before it listened on port {port}"
            );
            ensure!(
                deadline.is_none_or(|deadline| Instant::now() < deadline),
                "timed out waiting for {service} to listen on port {port}, as it did in Docker"
            );

            if shown != Some(port) {
                shown = Some(port);
                output::note(format!("waiting: {service} does not listen on port {port} yet"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn expects_only_published_ports_that_listen() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = u32::from(listener.local_addr().unwrap().port());
        let key = format!("{port}/tcp");
        let container = Container(serde_json::json!({
            "State": { "Pid": std::process::id() },
            "HostConfig": { "PortBindings": { key: [], "1/tcp": [] } },
        }));
        assert_eq!(of(&container), BTreeSet::from([port]));
    }
}
