//! The wording of holds and traffic verdicts, which clients, alerts and commit statuses share.
//!
//! The texts contain only fixed words, counts and service names, never a command's output.

use std::fmt;

use super::time::std_duration;
use crate::units::duration;
use crate::v1::{
    AnswerTotals, ServiceVerdict, TrafficOutcome, TrafficVerdict, UpdateHoldKind, UpdateState,
    UpdateStatus,
};

impl TrafficVerdict {
    /// Describes the answers of both versions.
    #[must_use]
    pub fn counts(&self) -> String {
        let share = |totals: Option<AnswerTotals>| {
            let AnswerTotals { requests, failed } = totals.unwrap_or_default();
            format!("{failed} of {requests}")
        };
        format!("failed requests: new version {}, old version {}", share(self.new), share(self.old))
    }

    /// Describes the failure rates of both versions, which do not reveal how busy the service is.
    #[must_use]
    pub fn rates(&self) -> String {
        let percent = |totals: Option<AnswerTotals>| {
            let AnswerTotals { requests, failed } = totals.unwrap_or_default();
            100.0 * failed as f64 / requests.max(1) as f64
        };
        let (new, old) = (percent(self.new), percent(self.old));
        format!("failed requests: new version {new:.0}%, old version {old:.0}%")
    }

    /// Returns whether the update has continued although the suspicion was not cleared.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        self.outcome() == TrafficOutcome::NoVerdict
    }
}

/// Writes the outcome and the counts.
impl fmt::Display for TrafficVerdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self.outcome() {
            TrafficOutcome::Unspecified | TrafficOutcome::Suspected => {
                "the update is held to compare both versions"
            }
            TrafficOutcome::Cleared => "the new version has stopped failing",
            TrafficOutcome::NoVerdict => {
                "no verdict: the new version has errors, but they do not prove it broken"
            }
            TrafficOutcome::WorseThanOld => "the new version fails far more clients than the old",
            TrafficOutcome::NeverWorked => "the new version has served nobody",
        };
        write!(formatter, "{outcome} ({})", self.counts())
    }
}

impl ServiceVerdict {
    /// Creates the verdict of the service with the full name `service`.
    #[must_use]
    pub fn new(service: String, verdict: TrafficVerdict) -> Self {
        let named = Self { service, verdict: Some(verdict), description: String::new() };
        Self { description: named.to_string(), ..named }
    }
}

/// Writes the service's name and its verdict.
impl fmt::Display for ServiceVerdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.service, self.verdict.unwrap_or_default())
    }
}

impl UpdateStatus {
    /// Describes why the update is held, or returns `None` if it is not.
    #[must_use]
    pub fn describe_hold(&self) -> Option<String> {
        if self.state() != UpdateState::Updating {
            return None;
        }
        let Some(hold) = self.hold else {
            let dependency = Some(&self.awaited_canary).filter(|name| !name.is_empty())?;
            return Some(format!("the update waits for the canary of {dependency}"));
        };

        let canary = match hold.kind() {
            UpdateHoldKind::Unspecified | UpdateHoldKind::Suspicion => {
                return Some(self.traffic.unwrap_or_default().to_string());
            }
            UpdateHoldKind::Canary => {
                let length = std_duration(&hold.duration.unwrap_or_default());
                format!("the canary is on trial for {}", duration::format(length))
            }
            UpdateHoldKind::Approval => "the canary waits for approval".to_owned(),
        };
        Some(match self.traffic {
            Some(traffic) => format!("{canary} ({})", traffic.counts()),
            None => canary,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::api::time::proto_duration;
    use crate::v1::UpdateHold;

    const COUNTS: &str = "(failed requests: new version 40 of 41, old version 2 of 300)";

    fn verdict(outcome: TrafficOutcome) -> TrafficVerdict {
        TrafficVerdict {
            outcome: outcome.into(),
            new: Some(AnswerTotals { requests: 41, failed: 40 }),
            old: Some(AnswerTotals { requests: 300, failed: 2 }),
            ..TrafficVerdict::default()
        }
    }

    #[test]
    fn every_outcome_shows_the_counts_of_both_versions() {
        for outcome in (0..).map_while(|number: i32| TrafficOutcome::try_from(number).ok()) {
            let text = verdict(outcome).to_string();
            assert!(text.ends_with(COUNTS), "{text}");
        }
    }

    #[test]
    fn hold_is_described_by_its_kind() {
        use UpdateHoldKind::{Approval, Canary, Suspicion};
        let updating =
            UpdateStatus { state: UpdateState::Updating.into(), ..UpdateStatus::default() };
        let suspected = Some(verdict(TrafficOutcome::Suspected));
        for (kind, traffic, expected) in [
            (Suspicion, suspected, format!("the update is held to compare both versions {COUNTS}")),
            (Canary, None, "the canary is on trial for 10m".to_owned()),
            (Approval, suspected, format!("the canary waits for approval {COUNTS}")),
        ] {
            let duration = Some(proto_duration(Duration::from_secs(600)));
            let hold = Some(UpdateHold { kind: kind.into(), duration, ..UpdateHold::default() });
            let update = UpdateStatus { hold, traffic, ..updating.clone() };
            assert_eq!(update.describe_hold(), Some(expected));
        }
        assert_eq!(updating.describe_hold(), None);

        let dependent = UpdateStatus { awaited_canary: "shop_api".to_owned(), ..updating };
        let expected = "the update waits for the canary of shop_api";
        assert_eq!(dependent.describe_hold().as_deref(), Some(expected));
    }
}
