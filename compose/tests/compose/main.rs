//! Integration tests of the compose loader. They form one binary to save build time.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

mod archive;
mod canary;
mod corpus;
mod fuzz;
mod golden;
mod json_schema;
mod properties;
mod schema;
mod several_files;
mod vectors;
