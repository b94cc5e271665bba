//! The field's known escapes, tried one by one through a real agent: by an image, by a process in a
//! container, by another container with the same volume, by an ordinary login on the node.
//!
//! An attack that never worked proves nothing: `make escapes` takes the defences away, one patch of
//! tests/weakened/ each, and there every attack must come through.

#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod archives;
mod confinement;
mod cross_container;
mod cross_container_mounts;
mod devices;
mod fd_leaks;
mod fixture;
mod implicit_files;
mod local_users;
mod magic_links;
mod mount_sources;
mod mount_targets;
mod planted_symlinks;
mod privileges;
mod procfs;
mod registries;
mod subdir_symlinks;
mod volumes;
