//! The consequences of changes: safe defaults, warnings and consent.

mod clients;
mod deploys;
mod going_back;
mod prompts;
mod reference;
mod removal;
mod restores;
