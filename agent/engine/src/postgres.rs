//! Reads and edits the files of PostgreSQL's data directory for continuous backups
//! (docs/internals/continuous-backups.md#what-shoal-parses).
//!
//! A container writes these files. Only regular files are opened, no symlink is followed, and no
//! length in them decides an allocation. Every function blocks.

mod auto_conf;
mod chunk_digest;
mod control;
mod data_dir;
mod error;
mod graft;
mod reader;
mod record;
mod segment;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use auto_conf::{AUTO_CONF, reset_copy, set_keep_size};
pub(crate) use chunk_digest::ChunkDigest;
pub(crate) use control::{Control, Parameters, WalLevel};
pub(crate) use data_dir::DataDir;
pub(crate) use error::{PostgresError, Unsupported};
pub(crate) use graft::Graft;
pub(crate) use reader::Reader;
pub(crate) use record::RecordKind;
pub(crate) use segment::Segments;

/// Returns the `N` bytes at `offset`, or zeros if `bytes` is too short.
fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// Reads a number in the host's byte order, as PostgreSQL writes it.
fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_ne_bytes(bytes_at(bytes, offset))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_ne_bytes(bytes_at(bytes, offset))
}

/// Formats a position in the log as PostgreSQL does.
fn lsn(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & u64::from(u32::MAX))
}
