//! The Docker Engine API, tested with real Docker clients.

mod images;
mod socket_mount;
mod streams;
