//! Integration tests of the Dockerfile parser. They form one binary to save build time.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod fuzz;
mod golden;
mod memory;
mod properties;
