//! Cluster-wide image state: which nodes hold which images, registry credentials and registry tags.
//!
//! May depend on `store` and `secrets_configs`.

pub mod locations;
pub mod missing;
pub mod registry;
pub mod registry_auth;
pub mod replicas;
