//! Request routing: serves a call locally or forwards it to another node or to a manager.
//!
//! May depend on the handlers in `grpc` and the layers below `api`, but not on `server`.

pub(super) mod container_router;
pub(super) mod control;
pub(super) mod node_proxy;
