//! The control plane, as a library that the agent runs on manager nodes: the Raft-replicated store,
//! the leader's control loops, agent sessions, the cluster CA and the control API. It never handles
//! containers, images or network interfaces directly.

mod alerts;
mod api;
mod backup_checks;
mod bootstrap;
mod bucket;
pub mod ca;
mod ca_rotation;
mod certificates;
mod dispatcher;
mod encryption;
mod file_updates;
mod floating_addresses;
mod gate;
pub mod git;
mod image_updates;
mod join;
pub mod keys;
mod leader;
mod leader_proxy;
mod linearizable_read;
mod logs;
pub mod loops;
mod manager;
mod membership;
mod node_client;
mod oidc;
mod peers;
mod platform_lookup;
pub mod raft;
mod random;
mod request_stack;
mod safe_defaults;
mod snapshot_records;
mod state_backups;
pub mod state_file;
mod throttle;
mod transaction;
mod transport;
mod watchdog;

pub use api::NodeInfo;
pub use api::error::not_found;
pub use bootstrap::{Bootstrap, BootstrapNode};
pub use gate::{Gate, TokenClient};
pub use leader::LoopConfig;
pub use leader_proxy::LeaderProxy;
pub use manager::{Manager, ManagerConfig};
pub use watchdog::STALL_TIMEOUT;
