//! Counts what the tasks of one service answer to one node's ingress, by spec version.
//!
//! The counter does not know which version is new: the leader compares the reports. Its size does
//! not depend on the requests. Times are durations since any fixed origin.

mod repeats;
#[cfg(test)]
mod tests;
mod trial;
mod version;

use std::net::IpAddr;
use std::time::Duration;

use self::repeats::ServedRequests;
use self::trial::Trial;
pub use self::trial::{Ballot, VOTE_SLOTS};
use self::version::VersionCounts;
use crate::v1::ServiceTraffic;

/// Maximum number of spec versions in a report. The version that has been silent longest is dropped.
pub const MAX_VERSIONS: usize = 8;

/// What a task did with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// The spec version of the task.
    pub spec_version: u64,
    /// Whether the task failed the request.
    pub failed: bool,
    /// A hash of the URL and the headers, if the request is a GET without a body.
    pub request: Option<u64>,
    /// The client's vote, if the request went to a random task.
    pub ballot: Option<Ballot>,
}

/// The answers of one service on one node.
#[derive(Debug, Default)]
pub struct TrafficCounter {
    versions: Vec<VersionCounts>,
    served: ServedRequests,
    trial: Option<Trial>,
}

impl TrafficCounter {
    /// Starts or renews the trial `id`, or ends the trial if `id` is 0. A trial that is not renewed
    /// for 30 seconds ends too.
    pub fn set_trial(&mut self, id: u64, now: Duration) {
        match self.open_trial(now) {
            Some(trial) if trial.id == id => trial.renew(now),
            _ => self.trial = (id != 0).then(|| Trial::new(id, now)),
        }
    }

    /// Returns whether a trial is open.
    #[must_use]
    pub fn has_trial(&self, now: Duration) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.is_open(now))
    }

    /// Returns a ballot if this is the client's first request in the trial. The caller must then
    /// send the request to a random task, so that no client can choose the version that it votes on.
    pub fn take_ballot(&mut self, client: IpAddr, now: Duration) -> Option<Ballot> {
        self.open_trial(now)?.take_ballot(client)
    }

    /// Counts an answer.
    pub fn record(&mut self, answer: Answer, now: Duration) {
        let Answer { spec_version, failed, request, ballot } = answer;
        self.version(spec_version).record(failed, now);

        let is_failed_repeat = match request {
            Some(request) if failed => self.served.record_failure(request, spec_version),
            Some(request) => {
                self.served.record_success(request, spec_version);
                false
            }
            None => false,
        };

        let Some(trial) = self.open_trial(now) else { return };
        if is_failed_repeat {
            trial.record_failed_repeat(spec_version);
        }
        if let Some(ballot) = ballot {
            trial.record_vote(ballot, spec_version, failed);
        }
    }

    /// Returns the counts for the leader.
    #[must_use]
    pub fn report(&self, now: Duration) -> ServiceTraffic {
        let mut versions: Vec<_> =
            self.versions.iter().map(|version| version.report(now)).collect();
        let Some(trial) = self.trial.as_ref().filter(|trial| trial.is_open(now)) else {
            return ServiceTraffic { trial: 0, versions };
        };
        for version in &mut versions {
            trial.add_to(version);
        }
        ServiceTraffic { trial: trial.id, versions }
    }

    /// Returns the trial, after dropping it if it has expired.
    fn open_trial(&mut self, now: Duration) -> Option<&mut Trial> {
        if !self.has_trial(now) {
            self.trial = None;
        }
        self.trial.as_mut()
    }

    /// Returns the counts of a version, which may displace those of another version.
    fn version(&mut self, spec_version: u64) -> &mut VersionCounts {
        let known = self.versions.iter().position(|version| version.spec_version == spec_version);
        let index = known.unwrap_or_else(|| {
            self.versions.sort_by_key(|version| std::cmp::Reverse(version.last_answered()));
            self.versions.truncate(MAX_VERSIONS - 1);
            self.versions.push(VersionCounts::new(spec_version));
            self.versions.len() - 1
        });
        &mut self.versions[index]
    }
}
