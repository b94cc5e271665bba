//! The RPC layer shared by Shoal's clients and servers.

pub mod client;
pub mod limit;
pub mod password;
