//! Collects the results of the nodes' host checks, and compares their clocks.

use std::time::{Duration, SystemTime};

use shoal_core::rules::host_features;
use shoal_proto::api::time::{abs_diff, system_time, timestamp};
use shoal_proto::v1::{CheckNodesRequest, CheckNodesResponse, Finding, HostCheck, NodeCheck};
use tonic::Status;

use super::{Call, Selection, Target};

/// How long a node may take to run its checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest accepted difference between two clocks, including the delay of the response.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

impl Call {
    pub(super) async fn check_nodes(
        &self,
        request: CheckNodesRequest,
    ) -> Result<CheckNodesResponse, Status> {
        let store = self.store().await.ok();
        let local = self.local();
        let selection = match &store {
            _ if request.node == "self" => Selection::One(local.clone()),
            Some(store) => self.select_in(store, &request.node)?,
            // A worker can check only itself.
            None => self.select(&request.node).await?,
        };
        let mut targets = match selection {
            Selection::One(target) => vec![target],
            Selection::Several(targets) => targets,
        };
        // This node is evidently running, even if the store lists it as down.
        targets.iter_mut().for_each(|target| target.is_down &= target.id != local.id);

        let mut nodes = Vec::new();
        let merge = |source: &Target, share: CheckNodesResponse| {
            let share = share.nodes.first().ok_or_else(|| Status::internal("empty response"))?;
            let time = share.checked_at.as_ref().map(system_time);
            let mut findings = host_features::sanitize(&share.findings);
            findings.extend(time.and_then(|time| clock_skew(time, SystemTime::now(), &local.name)));
            shoal_findings::sort(&mut findings);
            let node_id = source.id.to_string();
            let node_name = source.name.clone();
            nodes.push(NodeCheck { node_id, node_name, findings, checked_at: time.map(timestamp) });
            Ok(())
        };

        let request = |_: &Target| CheckNodesRequest::default();
        let node_errors =
            self.gather(Selection::Several(targets), CHECK_TIMEOUT, request, merge).await?;
        nodes.sort_by(|left, right| left.node_name.cmp(&right.node_name));
        Ok(CheckNodesResponse { nodes, node_errors })
    }
}

fn clock_skew(time: SystemTime, now: SystemTime, manager: &str) -> Option<Finding> {
    let skew = abs_diff(time, now);
    let direction = if time > now { "ahead of" } else { "behind" };
    (skew > MAX_CLOCK_SKEW).then(|| {
        HostCheck::Clock.warning(
            format!("the clock is {} seconds {direction} that of {manager}", skew.as_secs()),
            "install chrony or systemd-timesyncd on both, and run \"timedatectl set-ntp true\"",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_is_reported_beyond_the_limit() {
        let now = SystemTime::now();
        assert_eq!(clock_skew(now + MAX_CLOCK_SKEW, now, "m1"), None);
        let finding = clock_skew(now - Duration::from_secs(90), now, "m1").unwrap();
        assert_eq!(finding.problem, "the clock is 90 seconds behind that of m1");
    }
}
