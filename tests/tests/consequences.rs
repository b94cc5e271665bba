//! The consequences of changes: safe defaults, warnings and consent.

mod removal;
