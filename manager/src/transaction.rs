//! Optimistic store transactions: decide on the latest state, commit, and retry on conflict.

use std::time::{Duration, SystemTime};

use shoal_core::clock_random::Context;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::Author;

use crate::raft::{Commit, ProposeError, Raft};
use crate::random;

/// Maximum number of commit attempts.
const MAX_TRIES: u32 = 20;
/// Increase in the maximum random delay per retry. The jitter separates writers that would
/// otherwise conflict again.
const RETRY_JITTER: Duration = Duration::from_millis(10);

/// Runs `decide` on `store` and commits its changes, retrying on a newer store after a conflict.
/// Returns the result and the resulting store, even if there were no changes.
pub(crate) async fn commit<T, E: From<ProposeError>>(
    raft: &Raft,
    store: Store,
    decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, E>,
) -> Result<(T, Store), E> {
    commit_for(None, raft, store, decide).await
}

/// Commits like [`commit`] and attributes the changes to `author`.
pub(crate) async fn commit_for<T, E: From<ProposeError>>(
    author: Option<&Author>,
    raft: &Raft,
    mut store: Store,
    decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, E>,
) -> Result<(T, Store), E> {
    let mut tries = 1;
    loop {
        let mut changes = Changes::default();
        let decided = {
            let mut random = random::bits;
            let mut context = Context { now: SystemTime::now(), random: &mut random };
            decide(&store, &mut context, &mut changes)?
        };
        if changes.is_empty() {
            return Ok((decided, store));
        }
        match raft.propose_for(author.cloned(), changes.into_vec()).await {
            Ok(Commit { store, .. }) => return Ok((decided, store)),
            // On the newer state, `decide` either succeeds or reports a clearer error.
            Err(ProposeError::Conflict(_)) if tries < MAX_TRIES => {
                let share = (random::bits() % 1000) as u32;
                tokio::time::sleep(RETRY_JITTER * (tries - 1) * share / 1000).await;
                tries += 1;
                store = raft.store();
            }
            Err(error) => return Err(error.into()),
        }
    }
}
