//! Invariants: a long outage has an alert, a planned operation has none, and alerts end with their
//! cause.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::v1::AlertCondition::{self, CrashLoop, DeployFailed, HostError, SyncFailed};
use shoal_proto::v1::alerts_client::AlertsClient;
use shoal_proto::v1::{Alert, ListAlertsRequest};
use shoal_tests::api_client::call;
use shoal_tests::{until, until_within};

use super::lab::Lab;
use super::model::Model;

/// Longest outage without an alert.
pub(super) const MAX_SILENT_SECONDS: f64 = 120.0;

/// Returns the active and the resolved alerts.
fn history(lab: &Lab) -> Vec<Alert> {
    let list = || {
        call(lab.manager(), async |client| {
            AlertsClient::new(client.transport()).list_alerts(ListAlertsRequest::default()).await
        })
    };
    until("the alerts are listed", list, Option::is_some).unwrap().into_inner().alerts
}

fn start_of(alert: &Alert) -> f64 {
    let time = SystemTime::try_from(alert.meta.unwrap().created_at.unwrap()).unwrap();
    time.duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

fn summaries(lab: &Lab, matches: impl FnMut(&Alert) -> bool) -> Vec<String> {
    let describe = |alert: Alert| format!("{:?}: {}", alert.condition(), alert.summary);
    history(lab).into_iter().filter(matches).map(describe).collect()
}

pub(super) fn assert_none_since(lab: &Lab, since: f64, except: &[AlertCondition]) {
    let raised =
        summaries(lab, |alert| start_of(alert) > since && !except.contains(&alert.condition()));
    assert!(raised.is_empty(), "a planned operation raised alerts: {raised:?}");
}

/// Asserts that each long outage that the client has seen raised an alert about the stack in time,
/// and that the pager knows the alert.
pub(super) fn assert_outages_have_alerts(lab: &Lab, since: f64) {
    let messages = lab.pager.requests("/").into_iter();
    let paged: Vec<_> =
        messages.flat_map(|message| message.json()["alerts"].as_array().unwrap().clone()).collect();
    for outage in lab.journal.outages(since, MAX_SILENT_SECONDS) {
        let raised = summaries(lab, |alert| {
            let subject = alert.subject.as_ref().unwrap();
            let condition = alert.condition().as_str_name().replace("ALERT_CONDITION_", "");
            let is_paged = paged.iter().any(|page| {
                page["subject"]["id"] == subject.id && page["condition"] == condition.to_lowercase()
            });
            let is_in_time = (since..outage + MAX_SILENT_SECONDS).contains(&start_of(alert));
            subject.stack == "app" && is_in_time && is_paged
        });
        assert!(!raised.is_empty(), "the outage at {outage} has no alert");
    }
}

pub(super) fn wait_for_failed_deploy(lab: &Lab) {
    let is_open = |alert: &Alert| {
        alert.resolved_at.is_none() && matches!(alert.condition(), DeployFailed | SyncFailed)
    };
    until("the failed deploy has an alert", || summaries(lab, is_open), |all| !all.is_empty());
}

pub(super) fn wait_until_resolved(lab: &Lab, model: &Model) {
    let is_outdated = |alert: &Alert| match alert.condition() {
        _ if alert.resolved_at.is_some() => false,
        DeployFailed => !model.has_failed_deploy,
        SyncFailed => !model.has_failed_commit,
        // Three faults can hit one replica, which must then stay up for twice its previous run.
        CrashLoop => false,
        // Three faults can also kill one manager, whose alert then lasts for ten minutes.
        HostError => !alert.summary.ends_with("reports: the manager has crashed repeatedly"),
        _ => true,
    };
    // The alerts of a service last for a healthy minute.
    let timeout = Duration::from_secs(120);
    until_within(timeout, "the alerts are resolved", || summaries(lab, is_outdated), Vec::is_empty);
}
