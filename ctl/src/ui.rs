//! Terminal output shared by all commands: tables, detail views, progress and prompts.
//!
//! May depend on the API client and on the shared flags and defaults in `cli`.

pub(crate) mod batch_errors;
pub(crate) mod closed_ports;
pub(crate) mod confirm;
pub(crate) mod consent;
pub(crate) mod detail_view;
mod fit;
pub(crate) mod hold_clock;
pub(crate) mod kills;
pub(crate) mod listing;
pub(crate) mod natural_sort;
pub(crate) mod output;
pub(crate) mod port_conflicts;
pub(crate) mod rollout_progress;
pub(crate) mod time;
pub(crate) mod waits;
