//! Node-local gRPC services served on the agent's socket alongside the control API.

mod auth;
mod detached_call;
mod restore;
mod route;
mod templates;
mod unlock;
mod user_api;

pub(crate) use auth::local_user;
pub(crate) use detached_call::DetachedCalls;
pub(crate) use restore::RestoreApi;
pub(crate) use route::Router;
pub(crate) use templates::TemplatesApi;
pub(crate) use unlock::{LockApi, UnlockAttempt};
pub(crate) use user_api::UserApi;
