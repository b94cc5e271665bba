//! Repairs external changes to the engine's sysctls. udev applies sysctl.d(5) to each new interface,
//! usually after the engine has configured it, and `sysctl --system` does so to all interfaces.

use std::io;
use std::time::Duration;

use shoal_findings::HostCheck;
use tokio::time::Instant;

use super::{Applied, Engine, Shared};
use crate::error::NetworkError;
use crate::kernel::route_events::RouteEvents;
use crate::kernel::sysctl::{self, ReportedValues, Settings};
use crate::model::firewall::Family;
use crate::model::switch_port::{Port, Ports};

/// Limits checks to about 1% of the time: the pause until the next check is this many times the
/// duration of a check, which grows with the number of containers.
const PAUSE_FACTOR: u32 = 100;
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// Minimum interval between checks without an event. The kernel announces changes of `forwarding`,
/// `rp_filter` and `proxy_arp`, but not of the other sysctls.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Without events, the pause is this many times longer, so checks take about 0.1% of the time.
const POLL_FACTOR: u32 = 10;

/// The times at which the sysctls are checked.
pub(super) struct SysctlSchedule {
    events: RouteEvents,
    /// No check starts before this time, even after an event.
    earliest: Instant,
    /// A check is due at this time, even without an event.
    latest: Instant,
}

impl SysctlSchedule {
    pub(super) fn new() -> io::Result<Self> {
        let now = Instant::now();
        Ok(Self { events: RouteEvents::subscribe()?, earliest: now, latest: now })
    }

    /// Returns whether a check is due. Consumes the pending events once the pause is over.
    fn take_due(&mut self, now: Instant) -> bool {
        self.earliest <= now && (self.events.take() || self.latest <= now)
    }

    /// Schedules the check after the one that started at `begin` and has just finished.
    fn schedule_next(&mut self, begin: Instant) {
        let pause = (begin.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        self.earliest = begin + pause;
        self.latest = begin + POLL_INTERVAL.max(pause * POLL_FACTOR);
    }
}

impl Engine {
    /// Repairs the sysctls if a check is due.
    pub(super) async fn repair_sysctls(&self, applied: &mut Applied) {
        let begin = Instant::now();
        let is_due = applied.sysctls.take_due(begin);
        if !is_due || applied.desired.is_none() {
            return;
        }

        raise_neighbor_limits();
        let current = ReportedValues::dump(&self.shared.netlink).await;
        let ports = self.shared.switch_state.lock().await.get().ports.clone();
        let finding = self.repair_interfaces(&ports, &current).err().map(|error| {
            let problem = format!("cannot restore a sysctl that containers need: {error}");
            HostCheck::Network.error(problem, "make /proc/sys/net writable for the agent")
        });
        shoal_findings::set("interface-sysctls", finding);

        applied.sysctls.schedule_next(begin);
    }

    fn repair_interfaces(
        &self,
        ports: &Ports,
        current: &ReportedValues,
    ) -> Result<(), NetworkError> {
        let Shared { names, config, .. } = &*self.shared;
        let mut repaired = Vec::new();
        for device in sysctl::devices(Family::V4) {
            if device == names.overlay() {
                repaired.extend(Settings::of_overlay(&device).repair(current)?);
            } else if names.is_veth(&device) {
                let has_verified_source = ports.get(&device).is_some_and(Port::has_verified_source);
                // Not logged, because udev causes this for every container on most hosts.
                Settings::of_veth(&device, has_verified_source).repair(current)?;
            }
        }
        repaired.extend(sysctl::reverted_accept_ra(&config.state_dir).repair(current)?);
        if !repaired.is_empty() {
            tracing::info!(?repaired, "restored sysctls that were changed externally");
        }
        Ok(())
    }
}

/// Raises the limits of the neighbor table, and reports a failure as a finding.
pub(super) fn raise_neighbor_limits() {
    let finding = sysctl::raise_neighbor_limits().err().map(|error| {
        HostCheck::Network.note(
            format!("the neighbor table may overflow with many containers: {error}"),
            "make /proc/sys/net writable for the agent",
        )
    });
    shoal_findings::set("neighbor-limits", finding);
}
