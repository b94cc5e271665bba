//! The public API: remote access, requests and watches.

mod api_fuzz;
mod api_port;
mod grpcurl;
mod guide;
mod port_forward;
mod remote_ctl;
mod requests;
mod watch;
