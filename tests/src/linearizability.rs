//! Checks a history of register reads and writes for linearizability (Herlihy, Wing 1990).
//!
//! Every write uses a unique value, so each read maps to one write. It then suffices to group
//! operations by value (Gibbons, Korach 1997): a value must be written before it is read, and the
//! intervals in which the register must have held different values cannot overlap.

use std::collections::BTreeMap;

/// A read or write with its invocation and response times. A write without a response may take
/// effect at any time after its invocation, or never.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub is_write: bool,
    pub value: u64,
    pub called: u64,
    pub completed: Option<u64>,
}

/// The value that the register has before the first write.
pub const INITIAL: u64 = 0;

struct ValueHistory {
    written: Option<(u64, u64)>,
    /// Earliest response and latest invocation among the operations on this value.
    first_response: u64,
    last_call: u64,
    reads: usize,
}

/// Checks that `history` is linearizable.
///
/// # Errors
///
/// Returns a description of the conflicting operations or values.
pub fn check(history: &[Operation]) -> Result<(), String> {
    let mut values: BTreeMap<u64, ValueHistory> = BTreeMap::new();
    let initial = ValueHistory { written: Some((0, 0)), first_response: 0, last_call: 0, reads: 0 };
    values.insert(INITIAL, initial);
    for operation in history {
        // A read without a response observed no value.
        let completed = match operation.completed {
            Some(completed) => completed,
            None if operation.is_write => u64::MAX,
            None => continue,
        };
        let value = values.entry(operation.value).or_insert(ValueHistory {
            written: None,
            first_response: u64::MAX,
            last_call: 0,
            reads: 0,
        });
        if operation.is_write {
            value.written = Some((operation.called, completed));
        } else {
            value.reads += 1;
        }
        value.first_response = value.first_response.min(completed);
        value.last_call = value.last_call.max(operation.called);
    }
    for (value, seen) in &values {
        let Some((called, _)) = seen.written else {
            return Err(format!("{value} was read and never written"));
        };
        if seen.first_response < called {
            return Err(format!("{value} was read before it was written"));
        }
    }
    // Ignore writes that were neither acknowledged nor read: they may not have taken effect.
    values.retain(|_, seen| {
        seen.reads > 0 || seen.written.is_some_and(|(_, completed)| completed != u64::MAX)
    });
    // If one operation on a value started after another had completed, the register held that value
    // for the whole interval between them.
    let mut zones: Vec<(u64, u64, u64)> = values
        .iter()
        .filter(|(_, seen)| seen.first_response < seen.last_call)
        .map(|(value, seen)| (seen.first_response, seen.last_call, *value))
        .collect();
    zones.sort_unstable();
    for pair in zones.windows(2) {
        if pair[1].0 < pair[0].1 {
            return Err(format!(
                "the register held {} and {} at the same time",
                pair[0].2, pair[1].2
            ));
        }
    }
    // Each remaining value needs a single instant outside every other value's interval.
    for (value, seen) in values.iter().filter(|(_, seen)| seen.first_response >= seen.last_call) {
        let (begin, end) = (seen.last_call, seen.first_response);
        let around = zones.iter().find(|(from, to, _)| *from < begin && end < *to);
        if let Some((_, _, other)) = around {
            return Err(format!("the register held {value} during the interval of {other}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: u64, called: u64, completed: impl Into<Option<u64>>) -> Operation {
        Operation { is_write: true, value, called, completed: completed.into() }
    }

    fn read(value: u64, called: u64, completed: u64) -> Operation {
        Operation { is_write: false, value, called, completed: Some(completed) }
    }

    #[test]
    fn accepts_linearizable_histories() {
        for history in [
            vec![write(1, 1, 2), read(1, 3, 4), write(2, 5, 6), read(2, 7, 8)],
            vec![write(1, 1, 10), write(2, 1, 10), read(2, 2, 3), read(1, 4, 5)],
            vec![read(0, 1, 2), write(1, 3, None), read(0, 4, 5), read(1, 6, 7)],
            vec![write(1, 1, None), write(2, 2, 3), read(2, 4, 5), read(1, 6, 7)],
        ] {
            assert_eq!(check(&history), Ok(()), "{history:?}");
        }
    }

    #[test]
    fn rejects_lost_writes_stale_reads_and_unwritten_values() {
        for history in [
            vec![write(1, 1, 2), read(0, 3, 4)],
            vec![write(1, 1, 2), write(2, 3, 4), read(1, 5, 6)],
            vec![write(1, 1, 2), read(1, 3, 4), write(2, 5, 6), read(2, 7, 8), read(1, 9, 10)],
            vec![read(7, 1, 2)],
            vec![read(1, 1, 2), write(1, 3, 4)],
            vec![write(1, 1, None), write(2, 2, 3), read(1, 4, 5), read(2, 6, 7), read(1, 8, 9)],
        ] {
            assert!(check(&history).is_err(), "{history:?}");
        }
    }
}
