//! Decides whether one version fails grossly more often than another.

use shoal_proto::v1::AnswerTotals;

/// Maximum number of terms in the tail of Fisher's test. At twice the old failure rate, each term is
/// at most half of the previous term.
const MAX_TAIL_TERMS: u64 = 64;

/// The conditions under which the new version counts as worse than the old version.
pub(super) struct Threshold {
    /// Minimum number of failures of the new version.
    pub(super) min_failures: u64,
    /// Amount by which the new failure rate must exceed twice the old rate.
    pub(super) margin: f64,
    /// Limit for the probability that equal versions differ as much by chance.
    pub(super) significance: f64,
}

impl Threshold {
    /// Returns whether the new version's failure rate is too high, however few the answers are.
    pub(super) fn is_exceeded(&self, new: AnswerTotals, old: AnswerTotals) -> bool {
        failure_rate(new) >= 2.0 * failure_rate(old) + self.margin
    }

    /// Returns whether the new version's failure rate is too high, and chance does not explain that.
    pub(super) fn is_met(&self, new: AnswerTotals, old: AnswerTotals) -> bool {
        new.failed >= self.min_failures
            && self.is_exceeded(new, old)
            && fisher(new, old) < self.significance
    }
}

fn failure_rate(answers: AnswerTotals) -> f64 {
    answers.failed as f64 / answers.requests.max(1) as f64
}

/// Returns the probability that `new` gets at least its share of all failures if they fall at random:
/// the one-sided p-value of Fisher's exact test.
pub(super) fn fisher(new: AnswerTotals, old: AnswerTotals) -> f64 {
    let new_served = new.requests.saturating_sub(new.failed);
    let (new_failed, old_failed) = (new.failed as f64, old.failed as f64);
    let (new_requests, old_requests) = (new.requests as f64, old.requests as f64);
    let ln_all = ln_binomial(new_requests + old_requests, new_failed + old_failed);

    // Each term moves one more failure from the old version to the new version.
    let terms = (0..=old.failed.min(new_served).min(MAX_TAIL_TERMS)).map(|moved| {
        let ln_new = ln_binomial(new_requests, new_failed + moved as f64);
        let ln_old = ln_binomial(old_requests, old_failed - moved as f64);
        (ln_new + ln_old - ln_all).exp()
    });
    terms.sum()
}

fn ln_binomial(all: f64, chosen: f64) -> f64 {
    ln_factorial(all) - ln_factorial(chosen) - ln_factorial(all - chosen)
}

/// Returns ln(n!) by Stirling's series, whose error is below 0.0001 from n = 2.
fn ln_factorial(n: f64) -> f64 {
    if n < 2.0 {
        return 0.0;
    }
    n * n.ln() - n + 0.5 * (std::f64::consts::TAU * n).ln() + 1.0 / (12.0 * n)
        - 1.0 / (360.0 * n.powi(3))
}
