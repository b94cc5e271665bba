//! The messages of Shoal's APIs and of its replicated log, and the small types that go with
//! them: ids, states, units, what is wrong with a file. No I/O, no clock, no randomness.

#![allow(clippy::unwrap_used)] // only in code that the protobuf compiler writes

pub mod api;
pub mod net;
pub mod spec;
pub mod text;
pub mod units;

/// Everything in the protobuf package `shoal.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod v1 {
    include!("generated/shoal.v1.rs");
}

/// The encoded file descriptors, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");

/// Version of the protocol between nodes. It goes up with a change that agents and managers of the
/// version before don't understand.
pub const PROTOCOL: u32 = 2;

/// Bytes that the headers of an answer may have, for whoever asks. Errors are in them, and a file can have a hundred;
/// of more than 16 KiB, which is usual, a client would hear nothing.
pub const MAX_HEADERS: u32 = 1 << 20;

pub use api::error_info::StatusExt;
pub use api::id::{ContainerId, IdError, NetworkId, NodeId, PayloadId, ServiceId, StackId, TaskId};
pub use prost_types::{Duration as ProtoDuration, Timestamp};
pub use units::bytesize::ByteSize;
