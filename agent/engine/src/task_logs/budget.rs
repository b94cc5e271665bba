//! Divides disk space among services, and among the logs of one service.

use super::TaskLog;

/// Bytes charged for each log's directory, record and last block. This also limits their number.
pub(super) const OVERHEAD: u64 = 12 << 10;
/// A log is deleted rather than trimmed to fewer bytes than this.
const MIN_TRIMMED_BYTES: u64 = 4 << 10;

/// Returns the disk space charged for a log of `bytes` bytes.
pub(super) fn cost(bytes: u64) -> u64 {
    if bytes == 0 { 0 } else { bytes + OVERHEAD }
}

/// Returns the highest limit per demand with which all `demands` fit in `total` (max-min fairness).
pub(super) fn fair_share(mut demands: Vec<u64>, mut total: u64) -> u64 {
    demands.sort_unstable();
    for (index, demand) in demands.iter().enumerate() {
        let share = total / (demands.len() - index) as u64;
        if *demand > share {
            return share;
        }
        total -= demand;
    }
    u64::MAX
}

/// Returns how many bytes to keep of each of `logs`, which are sorted oldest first. First exits
/// share up to half of `budget`, and the rest goes to the newest logs.
pub(super) fn allot(logs: &[&TaskLog], budget: u64) -> Vec<u64> {
    let mut kept = vec![0; logs.len()];
    let reserve = budget / 2;
    let max_count = usize::try_from(reserve / cost(MIN_TRIMMED_BYTES)).unwrap_or(usize::MAX);
    let first_exits = || (0..logs.len()).filter(|index| logs[*index].is_first_exit).take(max_count);
    let share = fair_share(first_exits().map(|index| cost(logs[index].bytes)).collect(), reserve);
    for index in first_exits() {
        kept[index] = fit(logs[index].bytes, share);
    }

    // Newest first, each log returns its share and takes as much as still fits.
    let mut left = budget - kept.iter().copied().map(cost).sum::<u64>();
    for (log, kept) in logs.iter().zip(&mut kept).rev() {
        left += cost(*kept);
        *kept = fit(log.bytes, left);
        if *kept < log.bytes {
            break;
        }
        left -= cost(*kept);
    }
    kept
}

/// Returns how much of a log fits in `space`. A trimmed size is a power of two, so that a shrinking
/// allowance seldom rewrites the log.
fn fit(bytes: u64, space: u64) -> u64 {
    match space.saturating_sub(OVERHEAD) {
        space if bytes <= space => bytes,
        space if space < MIN_TRIMMED_BYTES => 0,
        space => 1 << space.ilog2(),
    }
}
