//! Decides when the proxy fails the health checks of load balancers.

use std::io;
use std::time::Duration;

use tokio::time::sleep;

use super::{Command, Ingress, Supervisor};
use crate::control::SET_HEALTH;
use crate::monitor::TaskProbe;
use crate::proxy::Unhealthy;

/// Time that load balancers get to notice a shutdown. HAProxy's defaults need six seconds.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(10);
const PARTITION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Ingress {
    /// Fails all further health checks. If a load balancer sends any, waits for it to notice.
    pub async fn announce_shutdown(&self) {
        let command = |response| Command::SetHealth(Some(Unhealthy::ShuttingDown), response);
        if self.call(command).await == Some(true) {
            tracing::info!("waiting for load balancers to stop using this node");
            sleep(SHUTDOWN_DELAY).await;
        }
    }

    /// Fails the health checks while the node reaches neither the managers nor any routed task. The
    /// managers alone do not count, because all nodes lose them at once. Never returns.
    pub async fn monitor_partition(&self, has_managers: impl Fn() -> bool) {
        let (mut probe, mut was_partitioned) = (TaskProbe::new(self.targets.subscribe()), false);
        loop {
            if !was_partitioned {
                probe.wait_for_tasks().await;
            }
            sleep(PARTITION_CHECK_INTERVAL).await;
            let is_partitioned = !has_managers() && probe.are_all_unreachable().await;
            if std::mem::replace(&mut was_partitioned, is_partitioned) != is_partitioned {
                let problem = is_partitioned.then_some(Unhealthy::Partitioned);
                self.call(|response| Command::SetHealth(problem, response)).await;
            }
        }
    }
}

impl Supervisor {
    /// Handles [`Command::SetHealth`]. A shutdown is final.
    pub(super) async fn set_health(&mut self, problem: Option<Unhealthy>) -> bool {
        if self.unhealthy != Some(Unhealthy::ShuttingDown) {
            self.unhealthy = problem;
        }
        let Ok(is_polled) = self.send_health().await else {
            self.restart().await;
            return false;
        };
        is_polled
    }

    /// Sends the node's health to the proxy, and returns whether a load balancer polls it.
    pub(super) async fn send_health(&mut self) -> io::Result<bool> {
        let lacks_port = self.sent.ports.is_some_and(|ports| ports.contains(&None));
        let problem = self.unhealthy.or(lacks_port.then_some(Unhealthy::PortClosed));
        let Some(connection) = self.process.current() else { return Ok(false) };
        let response = connection.request(SET_HEALTH, &serde_json::to_vec(&problem)?).await?;
        Ok(serde_json::from_slice(&response)?)
    }
}
