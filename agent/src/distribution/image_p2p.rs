//! Images between nodes: what this one tells the managers that it has, whom it asks for what it needs, and what it gives
//! to others.
//!
//! Whoever has a certificate of the cluster gets a blob whose digest he names. Digests can't be guessed: a node knows those of
//! its own tasks.

mod client;
mod report;
mod server;

pub(crate) use client::Neighbours;
pub(crate) use report::Report;
pub(crate) use server::Giver;
