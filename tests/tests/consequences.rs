//! The consequences of changes: safe defaults, warnings and consent.

mod clients;
mod deploys;
mod going_back;
mod prompts;
mod removal;
mod restores;
