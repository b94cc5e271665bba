//! Decisions that the control loops and the API requests share, such as name lookup and
//! placement constraints.
//!
//! A rule may depend only on [`crate::store`], [`crate::clock_random`] and other rules.

pub(crate) mod budget;
pub mod cloud_metadata;
pub(crate) mod colocation;
pub mod cron_schedule;
pub mod cutover;
pub(crate) mod deployed_revisions;
pub mod edge;
pub mod encryption;
pub mod file_updates;
pub(crate) mod full_disk;
pub mod host_features;
pub mod host_firewall;
pub(crate) mod image_policy;
mod job_retries;
pub mod lockout;
pub mod lookup;
pub(crate) mod mounts;
pub(crate) mod name;
pub(crate) mod network_change;
pub mod network_path;
pub mod node_shutdown;
pub(crate) mod oom_kills;
pub mod origin;
pub mod payload_version;
pub mod placement;
pub mod raft_membership;
pub mod revision;
pub mod settings;
pub mod space_claim;
pub mod template_catalog;
pub mod traffic;
pub mod version;
