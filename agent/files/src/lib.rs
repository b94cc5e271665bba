//! Safe handling of untrusted files that may change concurrently: race-free path resolution
//! ([`SafeDir`]), directory traversal in bounded memory ([`Walk`]), and writing ([`Packer`]) and
//! reading ([`archive`]) tar archives.
//!
//! The runtime uses this crate to copy and export container files, and the image store uses it to
//! create layers. The agent copies volumes with [`mirror`].

pub mod archive;
pub mod atomic;
pub mod device;
pub mod free_space;
pub mod fsync;
pub mod mirror;
mod mount_table;
mod pack;
pub mod preexisting_symlinks;
mod remove;
mod resolve;
mod safe_dir;
pub mod shared_dirs;
mod sparse;
pub mod symlink_safe_path;
mod timestamp_reliability;
pub mod truncate_text;
mod walk;
pub mod writable_dirs;
mod xattr;

pub use mount_table::{MountEntry, MountTable};
pub use pack::{Packer, Source, packs_losslessly};
pub use remove::{remove_file, remove_tree};
pub use resolve::{MAX_PATH, resolve};
pub use safe_dir::{SafeDir, kind, mode, regular, regular_at, split, times};
pub use sparse::{has_holes, next_data};
pub use timestamp_reliability::has_reliable_ctime;
pub use walk::{Entry, HardLinks, MemoryBudget, Walk};
pub use xattr::{XattrReader, is_portable};
