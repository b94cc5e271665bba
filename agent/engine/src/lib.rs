//! The container engine: runs a node's service tasks, standalone containers and builds.
//!
//! The engine must not depend on the manager crates, so that it compiles beside them. The daemon
//! passes what the engine needs from a manager as closures. `scripts/layers.py` lists the order in
//! which the modules may use each other.
//!
//! An `async fn`, with everything that it awaits, is compiled in the crate that polls it. Public
//! functions that reach much of the engine therefore return a boxed future or spawn their task.

mod backup;
mod build;
pub mod check;
mod client_disconnect;
mod container;
mod directory_size;
mod git;
mod grpc;
mod helper;
pub mod host;
mod log_driver;
mod log_reads;
mod log_shipper;
mod mirrors;
mod node;
mod ops;
mod postgres;
mod request_logs;
mod span;
mod standalone;
mod task;
mod task_logs;
mod volume;
mod volume_steps;
mod wal_backup;

pub use backup::state::{StateError, StateRepository};
pub use build::CommandRunner;
pub use client_disconnect::Caller;
pub use container::dns_clients::restore as restore_dns_clients;
pub use container::drill::has_drill_data;
pub use container::short_id;
pub use git::{CommitArchive, FetchError, GitClient, RemoteRepository, SubmoduleError};
pub use grpc::builds::BuildsApi;
pub use grpc::containers::ContainersApi;
pub use grpc::images::ImagesApi;
pub use grpc::stats::StatsApi;
pub use grpc::volumes::VolumesApi;
pub use log_driver::effective as effective_log_driver;
pub use log_reads::{AsyncLogReader, log_query, pack_log_entry};
pub use mirrors::Mirrors;
pub use node::{DockerSockets, FloatingAddresses, LeaderClient, Node, NodeConfig, Payloads};
pub use ops::usage;
pub use request_logs::RequestLogs;
pub use standalone::{PayloadLookup, StandaloneContainers, StandaloneError};
pub use task::{Tasks, collect_garbage};
pub use task_logs::{LogHold, TaskLog, TaskLogs};
pub use volume::unmount_volumes;
pub use volume_steps::{ClientTls, VolumeSteps};
