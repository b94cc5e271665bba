//! The consequences of changes: safe defaults, warnings and consent.

mod access_rules;
mod clients;
mod deploys;
mod going_back;
mod prompts;
mod removal;
mod restores;
