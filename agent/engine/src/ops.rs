//! The operations that clients perform on this node's containers, images, volumes and builds.
//!
//! Operations take and return API messages but are independent of the transport. They fail with
//! [`OpError`], which `grpc` maps to a status.

mod builds;
mod containers;
mod disk_report;
mod disk_usage;
mod error;
mod images;
mod response_stream;
pub mod usage;
mod volumes;

pub(crate) use builds::BuildOps;
pub(crate) use containers::ContainerOps;
pub(crate) use disk_usage::disk_usage;
pub(crate) use error::OpError;
pub(crate) use images::ImageOps;
pub(crate) use volumes::VolumeOps;

/// A stream of messages from or to a client.
pub(crate) type OpStream<T> = futures_util::stream::BoxStream<'static, Result<T, OpError>>;
