//! Runs known container escapes against a real agent. The attacker is an image, a container
//! process, another container sharing a volume, or a local user.
//!
//! To prove that the attacks are effective, `make escapes` removes defenses with the patches in
//! tests/weakened/ and requires every attack to succeed.

#![allow(clippy::print_stderr)]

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
