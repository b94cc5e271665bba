//! Creates images from tar archives and container snapshots, and saves images as archives.
//!
//! May depend on `store` and the layers below it.

mod backup;
pub(crate) mod commit;
pub(crate) mod import;
pub(crate) mod load;
pub(crate) mod multi_platform;
pub(crate) mod save;
