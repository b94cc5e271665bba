// Copyright 2019 TiKV Project Authors. Licensed under Apache-2.0.

//! Replacement for raft-proto 0.7.0 that builds without `protoc`. See Cargo.toml.

#![allow(clippy::all)]

mod confchange;
mod confstate;
pub mod eraftpb;

pub use crate::confchange::{
    ConfChangeI, new_conf_change_single, stringify_conf_change,
};
pub use crate::confstate::conf_state_eq;

use eraftpb::{ConfState, Snapshot};

impl Snapshot {
    /// For a given snapshot, determine if it's empty or not.
    pub fn is_empty(&self) -> bool {
        self.get_metadata().index == 0
    }
}

pub mod prelude {
    pub use crate::eraftpb::{
        ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2,
        ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata,
    };
}

impl<Voters: IntoIterator<Item = u64>, Learners: IntoIterator<Item = u64>> From<(Voters, Learners)>
    for ConfState
{
    fn from((voters, learners): (Voters, Learners)) -> Self {
        let (voters, learners) = (voters.into_iter().collect(), learners.into_iter().collect());
        Self { voters, learners, ..Self::default() }
    }
}
