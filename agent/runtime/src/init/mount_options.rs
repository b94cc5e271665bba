//! Parses OCI mount options (runtime-spec, config.md, "Linux mount options").

use std::path::PathBuf;

use nix::mount::MsFlags;
use oci_spec::runtime::Mount;
use rustix::fs::ResolveFlags;

use super::propagation;
use crate::spec::{
    NO_SYMLINKS, NON_RECURSIVE_READ_ONLY, OPTIONAL, PLACEHOLDER, PLAIN_SOURCE, PRIVATE_DEVICE,
    RELABEL_PREFIX, SUBPATH_PREFIX, TRUSTED_SYMLINKS,
};

/// Mount flag that disables following symlinks (mount(2)).
pub(super) const MS_NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);

/// The parsed options of one mount.
pub(super) struct Options {
    pub(super) flags: MsFlags,
    pub(super) propagation: Option<MsFlags>,
    /// Whether to use an ID-mapped mount in a user namespace.
    pub(super) map_owners: bool,
    /// Whether symlinks in the source path are rejected.
    pub(super) no_symlinks: bool,
    /// The subpath of the source to mount.
    pub(super) subpath: Option<PathBuf>,
    /// The kinds of symlinks to reject in the subpath.
    pub(super) refused_links: ResolveFlags,
    /// Whether restrictions apply only to the top mount and not to submounts.
    pub(super) top_only: bool,
    pub(super) data: Vec<String>,
}

impl Options {
    pub(super) fn from_mount(entry: &Mount) -> Self {
        Self::parse(entry.options().iter().flatten().map(String::as_str))
    }

    pub(super) fn is_bind(&self, entry: &Mount) -> bool {
        entry.typ().as_deref().is_none_or(|kind| kind == "bind")
            || self.flags.contains(MsFlags::MS_BIND)
    }

    fn parse<'a>(options: impl Iterator<Item = &'a str>) -> Self {
        let mut parsed = Self {
            flags: MsFlags::empty(),
            propagation: None,
            map_owners: false,
            no_symlinks: false,
            subpath: None,
            refused_links: ResolveFlags::NO_MAGICLINKS,
            top_only: false,
            data: Vec::new(),
        };

        for option in options {
            let flag = match option {
                // Restrictions are recursive by default, so both spellings are equivalent.
                "ro" | "rro" => MsFlags::MS_RDONLY,
                "nosuid" | "rnosuid" => MsFlags::MS_NOSUID,
                "nodev" | "rnodev" => MsFlags::MS_NODEV,
                "noexec" | "rnoexec" => MsFlags::MS_NOEXEC,
                "nosymfollow" => MS_NOSYMFOLLOW,
                "noatime" => MsFlags::MS_NOATIME,
                "nodiratime" => MsFlags::MS_NODIRATIME,
                "relatime" => MsFlags::MS_RELATIME,
                "strictatime" => MsFlags::MS_STRICTATIME,
                "sync" => MsFlags::MS_SYNCHRONOUS,
                "bind" => MsFlags::MS_BIND,
                "rbind" => MsFlags::MS_BIND | MsFlags::MS_REC,
                "rw" | "defaults" | "suid" | "dev" | "exec" | "async" | "atime" | "diratime"
                | "norelatime" | "nostrictatime" => MsFlags::empty(),
                // These apply before the mount is attached.
                OPTIONAL | PLACEHOLDER | PRIVATE_DEVICE | TRUSTED_SYMLINKS => continue,
                _ if option.starts_with(RELABEL_PREFIX) => continue,
                "idmap" => {
                    parsed.map_owners = true;
                    continue;
                }
                NO_SYMLINKS => {
                    parsed.refused_links = ResolveFlags::NO_SYMLINKS;
                    continue;
                }
                PLAIN_SOURCE => {
                    parsed.no_symlinks = true;
                    continue;
                }
                NON_RECURSIVE_READ_ONLY => {
                    parsed.top_only = true;
                    continue;
                }
                _ if option.starts_with(SUBPATH_PREFIX) => {
                    parsed.subpath = option.strip_prefix(SUBPATH_PREFIX).map(PathBuf::from);
                    continue;
                }
                _ => match propagation::parse(option) {
                    Some(propagation) => {
                        parsed.propagation = Some(propagation);
                        continue;
                    }
                    None => {
                        parsed.data.push(option.to_owned());
                        continue;
                    }
                },
            };
            parsed.flags |= flag;
        }
        parsed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recursive_option_names_are_aliases() {
        let flags = |options: &str| Options::parse(options.split(',')).flags;
        assert_eq!(flags("rro,rnosuid,rnodev,rnoexec"), flags("ro,nosuid,nodev,noexec"));
    }
}
