//! The history of one stack's services, with its changes and alerts. Times are Unix times in seconds.

use std::ops::Range;

use shoal_proto::api::usage::LatencyRange;
use shoal_proto::v1::{Alert, GetUsageHistoryResponse, StackMarker, UsagePoint};

use crate::ui::natural_sort::natural_key;

pub(super) struct StackReport {
    /// Empty for the services that belong to no stack.
    pub(super) name: String,
    /// Start of the period.
    pub(super) since: i64,
    pub(super) services: Vec<ServiceHistory>,
    /// The last deploy before the period and all changes during it, oldest first.
    pub(super) changes: Vec<StackMarker>,
    /// Oldest first.
    pub(super) alerts: Vec<Alert>,
}

pub(super) struct ServiceHistory {
    /// The full name of the service.
    pub(super) name: String,
    pub(super) history: GetUsageHistoryResponse,
}

impl StackReport {
    pub(super) fn new(mut services: Vec<ServiceHistory>, since: i64) -> Self {
        services.sort_by_cached_key(|service| natural_key(&service.name));
        Self { name: String::new(), since, services, changes: Vec::new(), alerts: Vec::new() }
    }

    /// Keeps those of `markers`, which are newest first, that explain the period.
    pub(super) fn set_changes(&mut self, markers: Vec<StackMarker>) {
        let (during, before): (Vec<_>, Vec<_>) =
            markers.into_iter().partition(|marker| changed_at(marker) >= self.since);
        let in_force = before.into_iter().find(|marker| !marker.manual);
        self.changes = in_force.into_iter().chain(during.into_iter().rev()).collect();
    }

    /// Keeps the alerts that were raised since the stack was created.
    pub(super) fn set_alerts(&mut self, mut alerts: Vec<Alert>, created_at: i64) {
        alerts.retain(|alert| raised_at(alert) >= created_at);
        alerts.sort_by_key(raised_at);
        self.alerts = alerts;
    }

    /// Returns the alerts whose subject is `service`.
    pub(super) fn alerts_of(&self, service: &ServiceHistory) -> Vec<Alert> {
        let concerns = |alert: &&Alert| {
            let subject = alert.subject.as_ref();
            subject.is_some_and(|subject| subject.kind == "service" && subject.name == service.name)
        };
        self.alerts.iter().filter(concerns).cloned().collect()
    }

    /// Returns the deploys that were the latest at some time of `interval`, oldest first.
    pub(super) fn deploys_during(&self, interval: &Range<i64>) -> Vec<&StackMarker> {
        let deploys = self.changes.iter().filter(|marker| !marker.manual);
        let mut deploys: Vec<_> =
            deploys.filter(|marker| changed_at(marker) < interval.end).collect();
        let first = deploys.iter().rposition(|marker| changed_at(marker) <= interval.start);
        deploys.split_off(first.unwrap_or(0))
    }
}

impl ServiceHistory {
    /// Returns the length of an interval in seconds.
    pub(super) fn step(&self) -> i64 {
        self.history.step.unwrap_or_default().seconds.max(1)
    }

    /// Returns the time that `point` covers. The last interval is incomplete.
    pub(super) fn interval(&self, point: &UsagePoint) -> Range<i64> {
        let start = point.start();
        let end = start.saturating_add(self.step());
        let measured_until = self.history.end.map(|end| end.seconds).filter(|until| *until > start);
        start..measured_until.map_or(end, |until| until.min(end))
    }

    /// Returns the requests, kills and peak memory of the whole period.
    pub(super) fn total(&self) -> UsagePoint {
        let mut total = UsagePoint::default();
        self.history.points.iter().for_each(|point| total.add_activity(point));
        total
    }

    /// Returns the bucket of a percentile of the latency, or `None` without requests.
    pub(super) fn latency(&self, point: &UsagePoint, percent: u8) -> Option<LatencyRange> {
        point.requests.as_ref()?.latency(percent, &self.history.latency_bounds_seconds)
    }
}

pub(super) fn changed_at(marker: &StackMarker) -> i64 {
    marker.time.unwrap_or_default().seconds
}

pub(super) fn raised_at(alert: &Alert) -> i64 {
    alert.meta.as_ref().and_then(|meta| meta.created_at).unwrap_or_default().seconds
}
