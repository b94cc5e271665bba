//! BuildKit sessions, in which the roles are reversed: the Docker CLI serves gRPC, and the agent
//! calls it for files, secrets, SSH agents and registry credentials, and to deliver exports.
//!
//! The client is untrusted. Nothing here touches the disk: files are passed to the native builder
//! as a tar archive, in bounded memory.

mod build;
mod connection;
mod context;
mod credentials;
mod dockerfile;
mod export;
mod file_sync;
mod messages;
mod registry;
mod ssh;
#[cfg(test)]
mod tests;

pub(crate) use self::build::ClientContext;
pub(crate) use self::connection::Session;
pub(crate) use self::export::Export;
pub(crate) use self::registry::Sessions;
