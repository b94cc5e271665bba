//! Protobuf messages for Shoal's APIs and Raft log, plus supporting types such as IDs, states,
//! units and diagnostics. Apart from its panic hook, this crate uses no I/O, clocks or randomness.

#![allow(clippy::unwrap_used)] // Only for generated protobuf code.

#[cfg(not(all(
    any(target_arch = "x86_64", target_arch = "aarch64"),
    any(target_os = "linux", target_os = "macos"),
    target_pointer_width = "64",
    target_endian = "little"
)))]
compile_error!("Shoal supports only x86-64 and arm64, on Linux and (for ctl) macOS");

pub mod api;
pub mod backoff;
pub mod git_lfs;
pub mod git_url;
mod grpc;
pub mod lookup;
pub mod net;
pub mod panic_scope;
mod protocol;
pub mod public_key;
pub mod spec;
pub mod text;
pub mod traffic;
pub mod units;
pub mod volume;

/// Everything in the protobuf package `shoal.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod v1 {
    include!("generated/shoal.v1.rs");
}

/// The encoded file descriptors, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");

/// Maximum size of response headers that clients accept, in bytes. gRPC sends errors in headers,
/// and up to 100 diagnostics can exceed the usual 16 KiB limit.
pub const MAX_HEADER_BYTES: u32 = 1 << 20;

/// Number of peers that a node probes by default. This also bounds the number of status updates
/// that one unreachable node causes.
pub const MAX_PROBED_PEERS: usize = 16;

pub use api::error_info::StatusExt;
pub use api::id::{
    AlertId, BackupId, CertificateId, ContainerId, GitSourceId, IdError, NetworkId, NodeId,
    NotifierId, PayloadId, ServiceId, StackId, TaskId, TokenId, VolumeId, docker_id, native_id,
};
pub use api::remedy::Advice;
pub use prost_types::{Duration as ProtoDuration, Timestamp};
pub use protocol::{OLDEST_DATA_VERSION, OLDEST_NODE_PROTOCOL, PROTOCOL_VERSION, stable_hash};
pub use units::bytesize::ByteSize;
