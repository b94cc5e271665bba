//! Safe handling of untrusted files that may change concurrently: race-free path resolution
//! ([`SafeDir`]), directory traversal in bounded memory ([`Walk`]), and writing ([`Packer`]) and
//! reading ([`archive`]) tar archives. Code that extracts or copies files sets their [`Metadata`]
//! under an [`XattrPolicy`].
//!
//! The runtime uses this crate to copy and export container files, and the image store uses it to
//! create layers. The agent copies volumes with [`tree_sync`].
//!
//! `ctl` uses the parts that are not specific to Linux.

// Other systems leave out the modules that only the agent needs, but not their helpers.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

// `shoal-proto` has the same check. Cargo may compile either crate first.
#[cfg(not(all(
    any(target_arch = "x86_64", target_arch = "aarch64"),
    any(target_os = "linux", target_os = "macos"),
    target_pointer_width = "64",
    target_endian = "little"
)))]
compile_error!("Shoal supports only x86-64 and arm64, on Linux and (for ctl) macOS");

pub mod archive;
pub mod atomic;
pub mod device;
#[cfg(target_os = "linux")]
pub mod free_space;
#[cfg(target_os = "linux")]
pub mod fsync;
pub mod kernel_file;
mod metadata;
#[cfg(target_os = "linux")]
mod mount_table;
mod pack;
pub mod path_walk;
pub mod platform;
#[cfg(target_os = "linux")]
pub mod preexisting_symlinks;
pub mod procfs;
#[cfg(target_os = "linux")]
pub mod reclaim;
#[cfg(target_os = "linux")]
mod remove;
#[cfg(target_os = "linux")]
mod resolve;
#[cfg(any(test, not(target_os = "linux")))]
mod resolve_portable;
mod safe_dir;
pub mod shared_dirs;
pub mod small_tree;
mod sparse;
#[cfg(target_os = "linux")]
mod special_file;
#[cfg(target_os = "linux")]
pub mod symlink_safe_path;
mod timestamp_reliability;
#[cfg(target_os = "linux")]
pub mod tree_sync;
pub mod truncate_text;
mod walk;
#[cfg(target_os = "linux")]
pub mod writable_dirs;
mod xattr;

pub use metadata::Metadata;
#[cfg(target_os = "linux")]
pub use mount_table::{MountEntry, MountTable};
pub use pack::{Packer, Source, packs_losslessly};
#[cfg(target_os = "linux")]
pub use remove::{remove_at, remove_file, remove_tree};
#[cfg(target_os = "linux")]
pub use resolve::{MAX_PATH, resolve};
pub use safe_dir::{SafeDir, is_planted, kind, mode, regular, regular_at, split, times};
pub use sparse::{has_holes, next_data};
#[cfg(target_os = "linux")]
pub use special_file::SpecialFile;
pub use timestamp_reliability::has_reliable_ctime;
pub use walk::{Entry, HardLinks, MemoryBudget, Walk};
pub use xattr::{XattrPolicy, XattrReader, Xattrs};
