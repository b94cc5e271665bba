//! Peer-to-peer image distribution: reports this node's images to the managers, fetches blobs from
//! other nodes and serves blobs to them.
//!
//! Any node that has not been removed may read a blob whose digest it knows. Digests cannot be
//! guessed; a node learns those of its own tasks' images.

mod client;
mod report;
mod server;

pub(crate) use client::PeerClient;
pub(crate) use report::ImageReporter;
pub(crate) use server::BlobServer;
