//! Parsing and formatting of byte sizes and durations.
//!
//! Independent of the API messages.

pub mod bytesize;
pub mod duration;
