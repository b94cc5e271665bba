//! The field's known escapes, tried one by one through a real agent: by an image, by a process in a
//! container, by another container with the same volume, by an ordinary login on the node.
//!
//! An attack that never worked proves nothing: `make escapes` takes the defences away, one patch of
//! tests/weakened/ each, and there every attack must come through.

#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod archives;
mod confinement;
mod descriptors;
mod devices;
mod lab;
mod logins;
mod magic;
mod neighbours;
mod others_sources;
mod parts;
mod procfs;
mod registries;
mod rights;
mod sources;
mod targets;
mod unnamed;
mod volumes;
mod written;
