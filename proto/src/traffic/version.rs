//! The totals, the recent history and the last answers of one spec version.

use std::time::Duration;

use crate::api::time::proto_duration;
use crate::v1::{AnswerCounts, LastAnswer, VersionTraffic};

/// Number of minutes in the recent history: the current minute and the ten before it.
const RECENT_MINUTES: u64 = 11;

#[derive(Debug, Default)]
pub(super) struct VersionCounts {
    pub(super) spec_version: u64,
    total: AnswerCounts,
    /// A ring of minutes, each with its number since the origin of time.
    minutes: [(u64, AnswerCounts); RECENT_MINUTES as usize],
    /// The time of each of the last answers and whether it failed, newest first.
    last_answers: [Option<(Duration, bool)>; 3],
}

impl VersionCounts {
    pub(super) fn new(spec_version: u64) -> Self {
        Self { spec_version, ..Self::default() }
    }

    pub(super) fn last_answered(&self) -> Option<Duration> {
        self.last_answers[0].map(|(time, _)| time)
    }

    pub(super) fn record(&mut self, failed: bool, now: Duration) {
        let minute = now.as_secs() / 60;
        let entry = &mut self.minutes[(minute % RECENT_MINUTES) as usize];
        if entry.0 != minute {
            *entry = (minute, AnswerCounts::default());
        }
        for counts in [&mut self.total, &mut entry.1] {
            counts.answered += 1;
            counts.failed += u64::from(failed);
        }

        let [newest, second, _] = self.last_answers;
        self.last_answers = [Some((now, failed)), newest, second];
    }

    /// Returns the part of a report that does not depend on a trial.
    pub(super) fn report(&self, now: Duration) -> VersionTraffic {
        let mut recent = AnswerCounts::default();
        for (minute, counts) in &self.minutes {
            if now.as_secs() / 60 < minute + RECENT_MINUTES {
                recent.answered += counts.answered;
                recent.failed += counts.failed;
            }
        }

        let last_answers = self.last_answers.iter().flatten().map(|&(time, failed)| LastAnswer {
            age: Some(proto_duration(now.saturating_sub(time))),
            failed,
        });
        VersionTraffic {
            spec_version: self.spec_version,
            total: Some(self.total),
            recent: Some(recent),
            last_answers: last_answers.collect(),
            ..VersionTraffic::default()
        }
    }
}
