//! The consequences of changes: safe defaults, warnings and consent.

mod deploys;
mod prompts;
mod removal;
mod restores;
