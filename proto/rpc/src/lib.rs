//! The RPC layer shared by Shoal's clients and servers.

pub mod client;
