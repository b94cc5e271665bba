//! Long scenarios with real third-party software. `make acceptance` runs them, so each is marked
//! `#[ignore = "make acceptance"]`.

mod backup_faults;
mod backup_pauses;
mod backup_repositories;
mod backup_runs;
mod clone_from_backup;
mod docker_builds;
mod docker_compose;
mod docker_swarm;
mod drills;
mod encryption_faults;
mod gateways;
mod grpcurl;
mod host_path_backups;
mod hosts;
mod ingress_updates;
mod laptop;
mod migration;
mod move_faults;
mod other_platforms;
mod outage_alerts;
mod path_alert;
mod peer_crash;
mod platforms;
mod postgres_recovery;
mod postgres_rollback;
mod project_files;
mod quorum_alert;
mod registry_throttling;
mod service_discovery;
mod session_stalls;
mod socket_example;
mod stack_restore;
mod static_client;
mod stopped_containers;
mod total_loss;
