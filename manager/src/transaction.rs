//! Changes of the store: decided on its newest state, committed, and decided anew when somebody else
//! was faster.

use std::time::{Duration, SystemTime};

use shoal_core::context::Context;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::Author;

use crate::raft::{Commit, ProposeError, Raft};
use crate::random;

/// Tries to commit a change that others keep overtaking.
const MAX_TRIES: u32 = 20;
/// The pause before the next try is up to so much longer with each: those who have met, and would decide alike again,
/// come one after the other.
const SPREAD: Duration = Duration::from_millis(10);

/// Commits what `decide` makes of `store`, and of a newer one when that has been overtaken. Returns
/// what was decided and the store with it, also when there was nothing to change.
pub(crate) async fn commit<T, E: From<ProposeError>>(
    raft: &Raft,
    store: Store,
    decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, E>,
) -> Result<(T, Store), E> {
    commit_for(None, raft, store, decide).await
}

/// The same for whoever has asked for it.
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
            // On the newer state there is another way, or better words for what stands against it.
            Err(ProposeError::Conflict(_)) if tries < MAX_TRIES => {
                let share = (random::bits() % 1000) as u32;
                tokio::time::sleep(SPREAD * (tries - 1) * share / 1000).await;
                tries += 1;
                store = raft.store();
            }
            Err(error) => return Err(error.into()),
        }
    }
}
