//! Node-local gRPC services served on the agent's socket alongside the control API.

mod auth;
mod grpc;
mod route;

pub(crate) use auth::local_user;
pub(crate) use grpc::builds::BuildsApi;
pub(crate) use grpc::containers::ContainersApi;
pub(crate) use grpc::images::ImagesApi;
pub(crate) use grpc::unlock::{LockApi, UnlockAttempt};
pub(crate) use grpc::volumes::VolumesApi;
pub(crate) use route::Router;
