//! User namespace policy and ID allocation (docker run, "--userns"; dockerd, "--userns-remap").

use std::path::Path;

use anyhow::{anyhow, bail};
use shoal_findings::HostCheck;
use shoal_proto::spec::settings::security::is_remapped;
use shoal_proto::v1::ContainerSpec;
use shoal_runtime::IdRange;

use crate::host::user::can_log_in;

/// Default ID range: the top of the range that systemd reserves for containers ("Users, Groups,
/// UIDs and GIDs on systemd Systems"), which is normally unused.
const DEFAULT_RANGE: IdRange = IdRange { uid: 0x5000_0000, gid: 0x5000_0000, count: 0x2000_0000 };
/// Number of IDs per container. Images expect 65536.
const BLOCK_SIZE: u32 = 0x1_0000;

/// A node's user namespace policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UsernsPolicy {
    /// Host ID range from which all user namespaces are allocated.
    range: IdRange,
    /// Whether containers run in a user namespace by default.
    by_default: bool,
}

impl UsernsPolicy {
    /// Parses the `userns-remap` setting: unset, `default`, `FIRST:COUNT`, or a user whose ranges
    /// in /etc/subuid and /etc/subgid to use.
    ///
    /// # Errors
    ///
    /// Returns an error if the range is invalid or overlaps the IDs of a user who can log in.
    pub(crate) fn from_setting(setting: Option<&str>) -> anyhow::Result<Self> {
        Self::on_host(setting, Path::new("/etc"), can_log_in)
    }

    /// Implements [`Self::from_setting`] for the user databases in the directory `etc`.
    fn on_host(
        setting: Option<&str>,
        etc: &Path,
        can_log_in: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Self> {
        let find_overlap = |range| {
            [range, IdRange::NAMESPACE_OWNERS]
                .into_iter()
                .find_map(|candidate| overlapping_user(candidate, etc, &can_log_in))
        };

        let Some(setting) = setting else {
            if let Some(login) = find_overlap(DEFAULT_RANGE) {
                let finding = HostCheck::Security.note(
                    format!("user {login} has full access to containers with --userns remapped"),
                    "set userns-remap in agent.toml to a range without that user's IDs",
                );
                shoal_findings::set("userns-range", [finding]);
            }
            return Ok(Self { range: DEFAULT_RANGE, by_default: false });
        };

        let range = parse_range(setting, etc)?;
        check_range(range)?;
        if let Some(login) = find_overlap(range) {
            bail!(
                "{login} can log in on this host and owns some of these IDs (/etc/passwd, \
                 /etc/subuid, /etc/subgid), which grants full access to containers that use \
                 them; use \"default\", or the IDs of a user without a login shell"
            );
        }
        Ok(Self { range, by_default: true })
    }

    /// Returns the range from which the container's IDs are allocated, or `None` if it uses the
    /// host's user namespace.
    pub(crate) fn range(self, spec: &ContainerSpec) -> anyhow::Result<Option<IdRange>> {
        Ok(is_remapped(spec, self.by_default)?.then_some(self.range))
    }
}

/// Selects a block of IDs: the first if `is_first`, and otherwise one derived from a hash of the
/// container ID.
pub(crate) fn select_block(range: IdRange, container: &str, is_first: bool) -> IdRange {
    let other_blocks = (range.count / BLOCK_SIZE).saturating_sub(1);
    if other_blocks == 0 {
        return range;
    }
    let hash = shoal_proto::stable_hash(container);
    let number = if is_first { 0 } else { 1 + (hash % u64::from(other_blocks)) as u32 };
    let offset = number * BLOCK_SIZE;
    IdRange { uid: range.uid + offset, gid: range.gid + offset, count: BLOCK_SIZE }
}

fn parse_first_and_count(first: &str, count: &str) -> Option<(u32, u32)> {
    let (first, count) = (first.parse::<u32>().ok()?, count.parse::<u32>().ok()?);
    first.checked_add(count)?;
    Some((first, count))
}

/// Returns the user's first subordinate UID and GID ranges (subuid(5)).
fn subordinate(user: &str, etc: &Path) -> anyhow::Result<IdRange> {
    let find = |file: &str| {
        let path = etc.join(file);
        let text = crate::host::read_lossy(&path);
        let mut ranges = text.lines().filter_map(parse_subid);
        let range = ranges.find(|(owner, _)| *owner == user).map(|(_, range)| range);
        range.ok_or_else(|| anyhow!("{} has no range for user {user:?}", path.display()))
    };
    let ((uid, users), (gid, groups)) = (find("subuid")?, find("subgid")?);
    Ok(IdRange { uid, gid, count: users.min(groups) })
}

/// Parses a subuid or subgid line into its owner and range.
fn parse_subid(line: &str) -> Option<(&str, (u32, u32))> {
    let (owner, range) = line.split_once(':')?;
    let (first, count) = range.split_once(':')?;
    Some((owner, parse_first_and_count(first.trim(), count.trim())?))
}

/// Returns a user who can log in and whose UID or subordinate IDs (newuidmap(1)) overlap `range`.
/// That user would have root's access in containers with these IDs.
fn overlapping_user(
    range: IdRange,
    etc: &Path,
    can_log_in: impl Fn(&str) -> bool,
) -> Option<String> {
    /// Parses the name and UID from a passwd(5) line.
    fn parse_passwd(line: &str) -> Option<(&str, (u32, u32))> {
        let mut fields = line.split(':');
        Some((fields.next()?, (fields.nth(1)?.parse().ok()?, 1)))
    }
    type Read = fn(&str) -> Option<(&str, (u32, u32))>;
    let files: [(&str, Read, u32); 3] = [
        ("passwd", parse_passwd, range.uid),
        ("subuid", parse_subid, range.uid),
        ("subgid", parse_subid, range.gid),
    ];

    files.into_iter().find_map(|(file, read, begin)| {
        let text = crate::host::read_lossy(etc.join(file));
        let is_overlapping_login = |&(owner, (first, count)): &(&str, (u32, u32))| {
            let overlaps = u64::from(first) < u64::from(begin) + u64::from(range.count)
                && u64::from(begin) < u64::from(first) + u64::from(count);
            overlaps && can_log_in(owner)
        };
        text.lines().filter_map(read).find(is_overlapping_login).map(|(owner, _)| owner.to_owned())
    })
}

/// Parses a `userns-remap` setting: `default`, `FIRST:COUNT`, or a user with subordinate IDs.
fn parse_range(text: &str, etc: &Path) -> anyhow::Result<IdRange> {
    if text == "default" {
        return Ok(DEFAULT_RANGE);
    }
    match text.split_once(':') {
        Some((first, count)) => parse_first_and_count(first, count)
            .map(|(first, count)| IdRange { uid: first, gid: first, count })
            .ok_or_else(|| anyhow!("{text:?} is not of the form FIRST:COUNT")),
        None => subordinate(text, etc),
    }
}

/// Rejects a range that is too small or includes reserved IDs.
fn check_range(range: IdRange) -> anyhow::Result<()> {
    if range.uid == 0 || range.gid == 0 || range.count < 1000 {
        bail!("the range must exclude ID 0 and contain at least 1000 IDs");
    }
    let IdRange { uid: first, count, .. } = IdRange::NAMESPACE_OWNERS;
    if range.uid < first + count && first < range.uid.saturating_add(range.count) {
        bail!("the range must not overlap {first}:{count}, which is reserved for namespace owners");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn parses_range_or_subordinate_ids() {
        let dir = etc("", "web:100000:65536\nweb2:165536:70000\n", "web2:300000:65536\n");
        let of = |setting| UsernsPolicy::on_host(setting, dir.path(), |_| false);
        let range = of(Some("200000:65536")).unwrap();
        assert_eq!(range.range.uid, 200_000);
        assert!(range.by_default && !of(None).unwrap().by_default);
        for wrong in ["0:65536", "5:7", "4294967295:9999", "x:y", "nobody-of-that-name"] {
            assert!(of(Some(wrong)).is_err(), "{wrong}");
        }
        let expected = IdRange { uid: 165_536, gid: 300_000, count: 65_536 };
        assert_eq!(of(Some("web2")).unwrap().range, expected);
        assert!(of(Some("web")).unwrap_err().to_string().contains("subgid"));
    }

    /// A user who controls a container's IDs in any way has the same access as its root.
    #[test]
    fn rejects_ranges_overlapping_login_users() {
        let passwd = "root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/home/ann:/bin/sh\n";
        let ranges = "ann:100000:65536\nshoal:200000:65536\nroot:400000:65536\n";
        let dir = etc(passwd, ranges, "ann:300000:65536\nshoal:200000:65536\n");
        let of = |setting| UsernsPolicy::on_host(Some(setting), dir.path(), |name| name == "ann");
        for taken in ["ann", "165535:2000", "99000:1001", "300000:65536", "1000:1000"] {
            assert!(of(taken).unwrap_err().to_string().starts_with("ann can log in"), "{taken}");
        }
        for free in ["default", "shoal", "165536:2000", "99000:1000", "1001:1000", "400000:65536"] {
            assert!(of(free).is_ok(), "{free}");
        }
        assert!(["root", "0", "65534", "nobody-of-that-name"].iter().all(|name| !can_log_in(name)));
    }

    fn etc(passwd: &str, subuid: &str, subgid: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [("passwd", passwd), ("subuid", subuid), ("subgid", subgid)] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        dir
    }

    #[test]
    fn assigns_distinct_blocks_when_range_allows() {
        let parts: BTreeSet<u32> = (0..100)
            .map(|number| {
                let block = select_block(DEFAULT_RANGE, &number.to_string(), false);
                assert_eq!(
                    (block.gid, block.count, block.uid % BLOCK_SIZE),
                    (block.uid, BLOCK_SIZE, 0)
                );
                assert!(
                    block.uid > DEFAULT_RANGE.uid
                        && block.uid - DEFAULT_RANGE.uid < DEFAULT_RANGE.count
                );
                block.uid
            })
            .collect();
        assert!(parts.len() > 90, "{parts:?}");
        assert_eq!(
            select_block(DEFAULT_RANGE, "any", true),
            IdRange { count: BLOCK_SIZE, ..DEFAULT_RANGE }
        );
        let few = IdRange { uid: 100_000, gid: 300_000, count: 100_000 };
        assert_eq!(select_block(few, "any", false), few);
    }

    #[test]
    fn container_mode_overrides_default() {
        let of = |by_default: bool, mode: &str, network: &str| {
            let spec = ContainerSpec {
                userns_mode: mode.to_owned(),
                network_mode: network.to_owned(),
                ..ContainerSpec::default()
            };
            UsernsPolicy { range: DEFAULT_RANGE, by_default }.range(&spec)
        };
        assert_eq!(of(false, "", "").unwrap(), None);
        assert_eq!(of(true, "", "").unwrap(), Some(DEFAULT_RANGE));
        assert_eq!(of(true, "host", "host").unwrap(), None);
        assert_eq!(of(false, "remapped", "none").unwrap(), Some(DEFAULT_RANGE));
        assert!(of(true, "", "host").unwrap_err().to_string().contains("--userns host"));
        assert!(of(false, "auto", "").unwrap_err().to_string().contains("host and remapped"));
    }
}
