//! The votes and the failed repeats of a trial. Each client votes once, so that a client with many
//! requests weighs no more than any other.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use siphasher::sip::SipHasher13;

use super::MAX_VERSIONS;
use crate::v1::VersionTraffic;

/// Number of votes in a trial. Clients that hash to the same slot share one vote.
pub const VOTE_SLOTS: u32 = 4096;
/// How long a trial stays open without being renewed, such as after the loss of the agent.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A client's right to vote with one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ballot {
    trial: u64,
    slot: u32,
}

#[derive(Debug)]
pub(super) struct Trial {
    pub(super) id: u64,
    renewed: Duration,
    /// Whether each slot has received its ballot.
    has_ballot: Vec<bool>,
    /// The spec version and whether it failed, by slot.
    votes: BTreeMap<u32, (u64, bool)>,
    /// The number of failed repeats by spec version.
    repeats_failed: BTreeMap<u64, u64>,
}

impl Trial {
    pub(super) fn new(id: u64, now: Duration) -> Self {
        Self {
            id,
            renewed: now,
            has_ballot: vec![false; VOTE_SLOTS as usize],
            votes: BTreeMap::new(),
            repeats_failed: BTreeMap::new(),
        }
    }

    pub(super) fn renew(&mut self, now: Duration) {
        self.renewed = now;
    }

    pub(super) fn is_open(&self, now: Duration) -> bool {
        now.saturating_sub(self.renewed) < TRIAL_TIMEOUT
    }

    pub(super) fn take_ballot(&mut self, client: IpAddr) -> Option<Ballot> {
        let address = match client {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        // All nodes compute the same slot, which no client can predict.
        let hash = SipHasher13::new_with_keys(self.id, 0).hash(&address.octets());
        let slot = hash as u32 % VOTE_SLOTS;

        let had_ballot = std::mem::replace(&mut self.has_ballot[slot as usize], true);
        (!had_ballot).then_some(Ballot { trial: self.id, slot })
    }

    /// Counts a vote, unless its request has outlasted the trial of the ballot.
    pub(super) fn record_vote(&mut self, ballot: Ballot, spec_version: u64, failed: bool) {
        if ballot.trial == self.id {
            self.votes.entry(ballot.slot).or_insert((spec_version, failed));
        }
    }

    pub(super) fn record_failed_repeat(&mut self, spec_version: u64) {
        *self.repeats_failed.entry(spec_version).or_default() += 1;
        if self.repeats_failed.len() > MAX_VERSIONS {
            self.repeats_failed.pop_first();
        }
    }

    /// Adds a version's votes and repeats to its report.
    pub(super) fn add_to(&self, report: &mut VersionTraffic) {
        report.repeats_failed = self.repeats_failed.get(&report.spec_version).copied().unwrap_or(0);
        for (&slot, &(spec_version, failed)) in &self.votes {
            if spec_version != report.spec_version {
                continue;
            }
            if failed {
                report.failed_votes.push(slot);
            } else {
                report.served_votes.push(slot);
            }
        }
    }
}
