//! Building, pulling and distributing images with real agents.

mod builds;
mod cluster_registry;
mod gitea;
mod peer_crash;
mod peer_transfer;
mod platforms;
mod pull;
mod registry_auth;
mod registry_throttling;
mod repair;
mod replication;
mod save_load;
mod update_scenarios;
mod updates;
