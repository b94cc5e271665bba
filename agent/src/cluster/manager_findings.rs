//! Reports a manager that is paused, stalled or crashing, or has lost the end of its log. The leader
//! turns the findings into alerts.

use std::collections::BTreeSet;
use std::time::Instant;

use shoal_findings::{Finding, HostCheck};
use shoal_manager::{LoopConfig, STALL_TIMEOUT};
use tokio::sync::watch;

const RECOVERY_STEPS: &str = "read the log with \"journalctl -u shoal\"; if a stack or service is \
                              the cause, restart all managers with \"pause-control-loops = true\" \
                              in agent.toml and remove it";

/// Clears the findings when the manager stops.
struct Reporter;

impl Reporter {
    fn set(&self, findings: Vec<Finding>) {
        shoal_findings::set("manager", findings);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.set(Vec::new());
    }
}

/// Keeps the findings of a manager up to date, until it stops or the future is dropped. The first
/// findings are set at once, so that the node's first report does not resolve their alerts.
pub(super) fn report(
    config: LoopConfig,
    lost_entries: u64,
    mut stalled: watch::Receiver<Vec<&'static str>>,
) -> impl Future<Output = ()> {
    let reporter = Reporter;
    reporter.set(findings(config, lost_entries, &[]));

    async move {
        loop {
            let crash_alert_ends = config.pending_crash_alert().map(tokio::time::Instant::from_std);
            let names = stalled.borrow_and_update().clone();
            reporter.set(findings(config, lost_entries, &names));

            let deadline = crash_alert_ends.unwrap_or_else(|| Instant::now().into());
            tokio::select! {
                changed = stalled.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(deadline), if crash_alert_ends.is_some() => {}
            }
        }
    }
}

fn findings(config: LoopConfig, lost_entries: u64, stalled: &[&'static str]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if lost_entries > 0 {
        findings.push(HostCheck::Disk.error(
            format!(
                "the only manager's Raft log is shorter than before its restart: the last \
                 {lost_entries} changes to the cluster are lost"
            ),
            "check the disk; then repeat the latest changes and restart the agent to end this alert, \
             or return to a backup with \"ctl cluster restore\"",
        ));
    }
    if config.is_paused {
        findings.push(HostCheck::Agent.warning(
            "control loops are paused on this manager: while it is the leader, no task is started \
             or replaced and no node is marked down",
            "remove the faulty stack or service, then restart the agent without pause-control-loops",
        ));
    }
    if config.pending_crash_alert().is_some() {
        findings.push(HostCheck::Agent.error("the manager has crashed repeatedly", RECOVERY_STEPS));
    }
    for name in BTreeSet::from_iter(stalled) {
        let seconds = STALL_TIMEOUT.as_secs();
        let problem = format!(
            "the manager's {name} loop is stalled: one step has run for more than {seconds} seconds"
        );
        findings.push(HostCheck::Agent.error(problem, RECOVERY_STEPS));
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn until_reported(text: &str, expected: bool) {
        let is_reported =
            || shoal_findings::current().iter().any(|finding| finding.problem.contains(text));
        let wait = async {
            while is_reported() != expected {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), wait).await.expect(text);
    }

    #[tokio::test]
    async fn findings_end_with_their_causes() {
        let crash_alert_until = Some(Instant::now() + Duration::from_millis(100));
        let (stalled, receiver) = watch::channel(vec!["control"]);
        let task =
            tokio::spawn(report(LoopConfig { is_paused: true, crash_alert_until }, 0, receiver));
        until_reported("control loop is stalled", true).await;
        until_reported("crashed repeatedly", false).await;

        stalled.send_replace(Vec::new());
        until_reported("control loop is stalled", false).await;
        until_reported("loops are paused", true).await;

        task.abort();
        until_reported("loops are paused", false).await;
    }
}
