//! Compares the log's repository with what the managers need from it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::v1::WalAssignment;
use shoal_proto::volume::wal::{self, Part, WINDOW};

/// How long a replaced snapshot stays, because a restore may have chosen it.
const REPLACED_PERIOD: Duration = Duration::from_secs(3600);

/// Returns the chains of which `parts` lack something between the oldest base and the recorded end.
pub(super) fn lost_chains(parts: &[Part], assignment: &WalAssignment) -> Vec<String> {
    let parts = &wal::trusted_parts(parts, &assignment.signers);
    let lost = assignment.needed.iter().filter(|base| {
        let chain = assignment.chains.iter().find(|chain| chain.id == base.chain);
        chain.is_some_and(|chain| !chain.lost && wal::reach(parts, base) < chain.end())
    });
    lost.map(|base| base.chain.clone()).collect()
}

/// Returns the snapshots that a later upload of their part has replaced, and those that are older than
/// the window and than every base in it.
pub(super) fn expired(parts: &[Part], assignment: &WalAssignment, now: SystemTime) -> Vec<String> {
    // A forged part must not make a genuine one expire.
    let trusted = wal::trusted_parts(parts, &assignment.signers);
    let mut ends = BTreeMap::new();
    for part in &trusted {
        let end = ends.entry((&part.chain, part.start)).or_insert(part.end);
        *end = part.end.max(*end);
    }

    let is_older = |part: &Part, age| now.duration_since(part.until).is_ok_and(|own| own > age);
    let is_replaced = |part: &Part| ends.get(&(&part.chain, part.start)) > Some(&part.end);
    let is_needed = |part: &Part| {
        let mut bases = assignment.needed.iter();
        bases.any(|base| base.chain == part.chain && base.position <= part.end)
    };
    let expired = parts.iter().filter(|part| match is_replaced(part) {
        true => is_older(part, REPLACED_PERIOD),
        false => is_older(part, WINDOW) && !is_needed(part),
    });
    expired.map(|part| part.id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{WalBase, WalChain, WalCursor, WalSigner};
    use shoal_proto::volume::wal::SigningKey;

    use super::*;

    const NOW: Duration = Duration::from_secs(1000 * 3600);

    /// Returns parts from rows of an ID, a chain, a start, an end and an age in hours.
    fn parts(rows: &[(&str, &str, u64, u64, u64)]) -> Vec<Part> {
        let part = |&(id, chain, start, end, hours): &(&str, &str, u64, u64, u64)| Part {
            id: id.to_owned(),
            chain: chain.to_owned(),
            start,
            end,
            until: SystemTime::UNIX_EPOCH + NOW - Duration::from_secs(hours * 3600),
            ..Part::default()
        };
        rows.iter().map(part).collect()
    }

    fn assignment(base: u64, end: u64) -> WalAssignment {
        let cursor = Some(WalCursor { end, ..WalCursor::default() });
        WalAssignment {
            needed: vec![WalBase { chain: "a".to_owned(), position: base }],
            chains: vec![WalChain { id: "a".to_owned(), cursor, ..WalChain::default() }],
            ..WalAssignment::default()
        }
    }

    #[test]
    fn log_is_kept_for_a_week_and_back_to_the_oldest_base() {
        let parts = parts(&[
            ("before the base", "a", 0, 10, 200),
            ("after the base", "a", 10, 20, 190),
            ("replaced", "a", 20, 25, 2),
            ("just replaced", "a", 20, 28, 0),
            ("last", "a", 20, 30, 0),
            ("old chain", "b", 0, 10, 170),
            ("unrecorded chain", "c", 0, 10, 160),
        ]);
        let expired = expired(&parts, &assignment(15, 30), SystemTime::UNIX_EPOCH + NOW);
        assert_eq!(expired, ["before the base", "replaced", "old chain"]);
    }

    #[test]
    fn forged_part_neither_replaces_a_part_nor_fills_a_gap() {
        let key = SigningKey::from_seed([1; 32]);
        let mut parts = parts(&[("genuine", "a", 10, 20, 2), ("forged", "a", 10, 30, 0)]);
        parts[0] = key.sign(parts[0].clone());
        let signer = WalSigner { chain: "a".to_owned(), key: key.public_key(), limit: None };
        let assignment = WalAssignment { signers: vec![signer], ..assignment(10, 30) };

        assert_eq!(expired(&parts, &assignment, SystemTime::UNIX_EPOCH + NOW), [""; 0]);
        assert_eq!(lost_chains(&parts, &assignment), ["a"]);
    }

    #[test]
    fn chain_is_lost_if_a_needed_part_is_missing() {
        let parts = parts(&[("", "a", 10, 20, 0), ("", "a", 30, 40, 0)]);
        for (base, end, is_lost) in
            [(10, 20, false), (35, 40, false), (15, 40, true), (5, 20, true), (35, 50, true)]
        {
            let lost = lost_chains(&parts, &assignment(base, end));
            assert_eq!(!lost.is_empty(), is_lost, "from {base} to {end}");
        }
    }
}
