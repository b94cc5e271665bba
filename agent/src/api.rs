//! Node-local gRPC services served on the agent's socket alongside the control API.

mod auth;
mod detached_call;
mod grpc;
mod route;
mod user_api;

pub(crate) use auth::local_user;
pub(crate) use detached_call::DetachedCalls;
pub(crate) use grpc::builds::BuildsApi;
pub(crate) use grpc::containers::ContainersApi;
pub(crate) use grpc::images::ImagesApi;
pub(crate) use grpc::stats::StatsApi;
pub(crate) use grpc::unlock::{LockApi, UnlockAttempt};
pub(crate) use grpc::volumes::VolumesApi;
pub(crate) use route::Router;
pub(crate) use user_api::UserApi;
