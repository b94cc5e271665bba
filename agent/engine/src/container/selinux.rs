//! Chooses the SELinux labels of a container. Only a `label` option confines a container, and only on
//! a host with SELinux (docs/internals/runtime.md#selinux).

mod policy;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail};
use oci_spec::runtime::Mount as OciMount;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::spec::selinux::{self, LabelOptions};
use shoal_proto::stable_hash;
use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::spec::{RELABEL_PREFIX, add_option};

use super::mount_sources::MountSources;
use super::mounts;
use crate::node::Node;

/// Number of MCS categories in the policies of Red Hat and Debian.
const CATEGORIES: u64 = 1024;
/// Directories that must keep their labels, in addition to the system paths.
const PROTECTED_DIRS: &str = "/home /media /mnt /opt /root /srv /usr/local /usr/share /var/lib";

/// The contexts of a container. The default leaves it in the agent's domain.
#[derive(Debug, Default)]
pub(super) struct Labels {
    /// Context of the processes, or empty for none.
    pub(super) process: String,
    /// Context of the files that only this container may use.
    pub(super) private: Option<String>,
    /// Context of the files that all containers may use.
    pub(super) shared: Option<String>,
}

impl Labels {
    /// Returns the labels of container `id` on this host.
    pub(super) fn of(id: &str, spec: &ContainerSpec) -> anyhow::Result<Self> {
        let options = selinux::check(spec)?;
        let labels = match options.context.filter(|_| !options.disable) {
            Some(context) if !policy::is_enabled() => {
                bail!("label={context}: this host has no SELinux")
            }
            Some(context) => Self { process: context.to_owned(), ..Self::default() },
            None if options.confines() && policy::is_enabled() => policy::container_defaults()
                .and_then(|defaults| Self::new(&defaults, &options, &default_level(id, spec)))
                .context(
                    "the SELinux policy has no contexts for containers; install container-selinux \
                     or remove the label options",
                )?,
            None => return Ok(Self::default()),
        };

        [&labels.process]
            .into_iter()
            .chain(&labels.private)
            .try_for_each(|label| policy::check(label))?;
        policy::check_transition(&labels.process)?;
        Ok(labels)
    }

    /// Applies `options` to `defaults`, the content of the policy's `lxc_contexts`.
    fn new(defaults: &str, options: &LabelOptions<'_>, level: &str) -> Option<Self> {
        let parts = |name: &str| {
            let mut parts = policy::setting(defaults, name)?.split(':');
            Some((options.user.unwrap_or(parts.next()?), parts.next()?, parts.next()?))
        };
        let level = options.level.unwrap_or(level);
        let (user, role, kind) = parts("process")?;
        let (role, kind) = (options.role.unwrap_or(role), options.process_type.unwrap_or(kind));
        let process = format!("{user}:{role}:{kind}:{level}");
        let (user, role, kind) = parts("file")?;
        let kind = options.file_type.unwrap_or(kind);
        let file = |level: &str| Some(format!("{user}:{role}:{kind}:{level}"));
        Some(Self { process, private: file(level), shared: file("s0") })
    }

    /// Returns the label for the source of a mount. As in Docker, a volume is shared by default, and
    /// the host's files change only with `z` or `Z`.
    pub(super) fn for_source(
        &self,
        node: &Node,
        id: &str,
        mount: &Mount,
        sources: &MountSources<'_>,
    ) -> anyhow::Result<Option<&str>> {
        if self.private.is_none() || matches!(mount.r#type(), MountType::Tmpfs | MountType::Image) {
            return Ok(None);
        }
        if mount.relabel.is_empty() {
            let volume = mounts::volume(&node.volumes, id, mount);
            let is_private_volume = volume.is_some_and(|name| !node.volumes.is_host_visible(&name));
            return Ok(self.shared.as_deref().filter(|_| is_private_volume));
        }

        if let Some(traced) = sources.find(mount)? {
            let path = traced.resolved.join(&mount.subpath);
            if is_protected(&path) || node.data_dir.starts_with(&path) {
                bail!(
                    "cannot relabel {}: the host depends on its SELinux labels; remove the option {}",
                    mount.source,
                    mount.relabel
                );
            }
        }
        Ok(if mount.relabel == "Z" { self.private.as_deref() } else { self.shared.as_deref() })
    }
}

/// Returns the security option that gives another container the level that was derived for container
/// `id`, or `None` if `spec` is unconfined or names its level.
pub(crate) fn level_option(id: &str, spec: &ContainerSpec) -> Option<String> {
    let options = selinux::check(spec).ok()?;
    let is_derived = options.confines() && options.level.is_none() && options.context.is_none();
    is_derived.then(|| format!("label=level:{}", default_level(id, spec)))
}

/// Makes the runtime give the source of a mount this label, if there is one.
pub(super) fn relabel(mount: &mut OciMount, label: Option<&str>) {
    if let Some(label) = label {
        add_option(mount, &format!("{RELABEL_PREFIX}{label}"));
    }
}

fn is_protected(path: &Path) -> bool {
    is_system_path(&path.to_string_lossy())
        || PROTECTED_DIRS.split(' ').any(|dir| path == Path::new(dir))
        // sshd could no longer read the user's keys.
        || path.parent() == Some(Path::new("/home"))
}

/// Derives two categories from the container's ID, or from its `Z` sources if it has any. Otherwise
/// a second replica or a start-first update would lock the running task out of those sources.
fn default_level(id: &str, spec: &ContainerSpec) -> String {
    let private =
        spec.mounts.iter().filter(|mount| mount.relabel == "Z" && !mount.source.is_empty());
    let sources: BTreeSet<_> =
        private.map(|mount| format!("{}\0{}\0", mount.source, mount.subpath)).collect();
    let hash =
        stable_hash(if sources.is_empty() { id.to_owned() } else { String::from_iter(sources) });
    let first = hash % CATEGORIES;
    // The distance is never a multiple of `CATEGORIES`, so the two categories differ.
    let distance = 1 + (hash / CATEGORIES) % (CATEGORIES - 1);
    let second = (first + distance) % CATEGORIES;
    format!("s0:c{},c{}", first.min(second), first.max(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_replace_parts_of_the_policy_defaults() {
        let defaults = "# process = x\nprocess = \"u:r:t:s0\"\nro_file=\"x\"\nfile=\"u:o:f:s0\"\n";
        for (option, expected) in [
            ("type:x", "u:r:x:s0:c1,c2 u:o:f:s0:c1,c2 u:o:f:s0"),
            ("user:x", "x:r:t:s0:c1,c2 x:o:f:s0:c1,c2 x:o:f:s0"),
            ("role:x", "u:x:t:s0:c1,c2 u:o:f:s0:c1,c2 u:o:f:s0"),
            ("filetype:x", "u:r:t:s0:c1,c2 u:o:x:s0:c1,c2 u:o:x:s0"),
            ("level:s0:c9", "u:r:t:s0:c9 u:o:f:s0:c9 u:o:f:s0"),
        ] {
            let mut options = LabelOptions::default();
            options.set(option).unwrap();
            let found = Labels::new(defaults, &options, "s0:c1,c2").unwrap();
            let found = [found.process, found.private.unwrap(), found.shared.unwrap()];
            assert_eq!(found.join(" "), expected);
        }
    }

    #[test]
    fn containers_share_a_level_only_with_the_same_private_sources() {
        let level = |id: &str, source: &str, relabel: &str| {
            let mount =
                Mount { source: source.into(), relabel: relabel.into(), ..Mount::default() };
            default_level(id, &ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() })
        };
        assert_eq!(level("a", "/x", "Z"), level("b", "/x", "Z"));
        assert_ne!(level("a", "/x", "Z"), level("a", "/y", "Z"));
        assert_ne!(level("a", "/x", "z"), level("b", "/x", "z"));
        assert_ne!(level("a", "", "Z"), level("b", "", "Z"));
    }

    #[test]
    fn system_and_home_directories_keep_their_labels() {
        for path in ["/", "/etc/", "/etc/shadow", "/usr/lib/x", "/home/me/", "/var/lib"] {
            assert!(is_protected(Path::new(path)), "{path}");
        }
        for path in ["/srv/app", "/home/me/app", "/etc/app"] {
            assert!(!is_protected(Path::new(path)), "{path}");
        }
    }
}
