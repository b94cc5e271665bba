//! The consequences of changes: safe defaults, warnings and consent.

mod clients;
mod deploys;
mod prompts;
mod going_back;
mod reference;
mod removal;
mod restores;
