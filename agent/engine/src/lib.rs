//! The container engine: runs this node's service tasks, standalone containers and builds.
//!
//! May depend on `host`, `config` and `cluster`. Each submodule may use only those before it in
//! this order: `node`, `container`, `task`, `standalone`, `helper`, `build`, `backup`,
//! `volume_steps`, `ops`.

pub(crate) mod backup;
pub(crate) mod build;
mod client_disconnect;
pub(crate) mod container;
mod helper;
pub(crate) mod node;
pub(crate) mod ops;
pub(crate) mod standalone;
pub(crate) mod task;
pub(crate) mod volume_steps;

pub(crate) use client_disconnect::Caller;
