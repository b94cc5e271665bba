//! Files that others have made, and may be changing: found without being led elsewhere ([`Folder`]), gone
//! through in bounded memory ([`Walk`]), packed as a tar archive ([`Packer`]), and read from one
//! ([`archive`]).
//!
//! The runtime copies and exports containers' files with it, and images' layers are made by it.

pub mod archive;
mod attributes;
mod beneath;
mod changes;
pub mod device;
pub mod durable;
pub mod excerpt;
mod holes;
mod mount_table;
mod pack;
pub mod prior_links;
mod resolve;
pub mod room;
pub mod shared;
mod walk;
pub mod way;
pub mod written;

pub use attributes::{Attributes, is_portable};
pub use beneath::{Folder, kind, mode, regular, regular_at, split, times};
pub use changes::tells_changes;
pub use holes::{has_holes, next_data};
pub use mount_table::{MountEntry, MountTable};
pub use pack::{Packer, Source, is_packed_whole};
pub use resolve::{MAX_PATH, resolve};
pub use walk::{Entry, Links, Memory, Walk};
