//! Resolves users and groups against the container's /etc/passwd and /etc/group.

use std::io;

use oci_spec::runtime::Mount;

use crate::error::{SetupError, UserError};
use crate::rootfs::root_dir::Root;

/// The largest accepted UID or GID, as in Docker. The kernel treats 4294967295 as "unchanged"
/// (setresuid(2), setgroups(2)), which would leave the process running as root.
const MAX_ID: u32 = i32::MAX as u32;

/// The user and groups that a process runs as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The supplementary groups, including `gid`. Otherwise a setgid program could drop the primary
    /// group and bypass negative group permissions (CVE-2022-36109).
    pub(crate) groups: Vec<u32>,
    pub(crate) home: String,
}

/// Resolves `user[:group]` by name or ID, as Docker does. Numeric IDs do not have to be listed in
/// the files.
pub(crate) fn resolve(
    root: &Root,
    mounts: &[Mount],
    text: &str,
    additional: &[String],
) -> Result<Identity, SetupError> {
    let mounts: Vec<_> = mounts.iter().map(|mount| mount.destination().as_path()).collect();
    let mut ignored = Vec::new();
    let mut read = |path| match root.read(path, &mounts) {
        Ok(text) => Ok(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => {
            let reason = ignore_reason(&error)
                .ok_or_else(|| SetupError::during(format!("read {path}"), error))?;
            ignored.push((path, reason));
            Ok::<_, SetupError>(String::new())
        }
    };
    let (passwd, group) = (read("/etc/passwd")?, read("/etc/group")?);
    resolve_in(&passwd, &group, text, additional)
        .map_err(|source| SetupError::User { source, ignored })
}

/// Returns the reason to treat an unreadable file as empty, so that a container cannot block execs
/// by replacing it. Returns `None` for host failures, which must not silently put the user in group
/// 0.
fn ignore_reason(error: &io::Error) -> Option<&'static str> {
    match error.raw_os_error() {
        Some(libc::EIO | libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ESTALE) => None,
        _ if error.kind() == io::ErrorKind::OutOfMemory => None,
        Some(libc::ELOOP | libc::EXDEV) => {
            Some("its path contains a symlink that cannot be followed safely")
        }
        _ if error.kind() == io::ErrorKind::PermissionDenied => Some("it is not world-readable"),
        _ => Some("it is not a regular file or is too large"),
    }
}

fn resolve_in(
    passwd: &str,
    group: &str,
    text: &str,
    additional: &[String],
) -> Result<Identity, UserError> {
    let (user, requested_group) = match text.split_once(':') {
        // An empty group means no group, as in `-u 1000:$GROUP` with GROUP unset.
        Some((user, "")) => (user, None),
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };

    let user = if user.is_empty() { "0" } else { user };
    let number = user.parse::<u32>().ok();
    let mut accounts = passwd.lines().filter_map(account);
    let found = accounts.find(|(name, uid, ..)| matches_account(user, number, name, *uid));
    let (name, uid, gid, home) = match (found, number) {
        (Some(found), _) => found,
        (None, Some(uid)) => ("", uid, 0, "/"),
        (None, None) => {
            return Err(UserError::UnknownUser(user.to_owned()));
        }
    };

    let gid = match requested_group {
        Some(requested) => group_id(group, requested)?,
        None => gid,
    };
    let mut groups = vec![gid];
    if requested_group.is_none() && !name.is_empty() {
        groups.extend(member_of(group, name));
    }
    for requested in additional {
        groups.push(group_id(group, requested)?);
    }
    groups.sort_unstable();
    groups.dedup();

    if let Some(id) = groups.iter().chain([&uid, &gid]).find(|id| **id > MAX_ID) {
        return Err(UserError::IdOutOfRange { id: *id, user: text.to_owned(), max: MAX_ID });
    }
    let home = if home.is_empty() { "/" } else { home }.to_owned();
    Ok(Identity { uid, gid, groups, home })
}

/// Parses the name, UID, GID and home directory from a line of /etc/passwd. Other fields are
/// skipped, because the untrusted line can be very long.
fn account(line: &str) -> Option<(&str, u32, u32, &str)> {
    let mut fields = line.split(':');
    let name = fields.next()?;
    let (uid, gid) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
    Some((name, uid, gid, fields.nth(1)?))
}

/// Matches an account by ID or name. A number never matches a name, or the image could map it to
/// root (CVE-2016-3697).
fn matches_account(requested: &str, number: Option<u32>, name: &str, id: u32) -> bool {
    number.map_or(name == requested, |number| number == id)
}

fn group_id(file: &str, requested: &str) -> Result<u32, UserError> {
    if let Ok(number) = requested.parse() {
        return Ok(number);
    }
    let named = file.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next()? == requested).then(|| fields.nth(1)?.parse().ok()).flatten()
    });
    named.ok_or_else(|| UserError::UnknownGroup(requested.to_owned()))
}

fn member_of(file: &str, user: &str) -> Vec<u32> {
    let groups = file.lines().filter_map(|line| {
        let mut fields = line.split(':').skip(2);
        let gid = fields.next()?.parse().ok()?;
        fields.next()?.split(',').any(|member| member.trim() == user).then_some(gid)
    });
    groups.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/var/www:/bin/false\n";
    const GROUP: &str = "root:x:0:\nwww:x:34:\nlogs:x:4:web,root\n";

    #[test]
    fn users_and_groups_by_name_and_number() {
        let identity = |text: &str| resolve_in(PASSWD, GROUP, text, &[]).unwrap();
        assert_eq!((identity("").uid, identity("").home.as_str()), (0, "/root"));
        assert_eq!(identity("web").gid, 34);
        assert_eq!(identity("web").groups, [4, 34]);
        assert_eq!(identity("33").gid, 34);
        assert_eq!((identity("web:logs").gid, identity("web:logs").groups), (4, vec![4]));
        assert_eq!((identity("1234:99").uid, identity("1234:99").gid), (1234, 99));
        assert_eq!((identity("1234:99").groups, identity("1234").groups), (vec![99], vec![0]));
        assert_eq!(identity("1234").home, "/");
        assert_eq!((identity("web:"), identity(":")), (identity("web"), identity("")));
    }

    #[test]
    fn numeric_id_is_never_treated_as_name() {
        let passwd = format!("1000:x:0:0::/:/bin/sh\n{PASSWD}");
        let found = resolve_in(&passwd, "34:x:0:\n", "1000:34", &[]).unwrap();
        assert_eq!((found.uid, found.gid), (1000, 34));
    }

    #[test]
    fn rejects_out_of_range_ids() {
        let none = u32::MAX.to_string();
        let passwd = format!("{PASSWD}user:x:{none}:0::/:/bin/sh\nmember:x:7:{none}::/:/bin/sh\n");
        let group = format!("{GROUP}none:x:{none}:web\n");
        let both = format!("1:{none}");
        for text in [&none, "2147483648", &both, "user", "member", "1:none", "web"] {
            let refused = resolve_in(&passwd, &group, text, &[]);
            assert!(
                refused
                    .is_err_and(|reason| reason.to_string().contains("the maximum is 2147483647")),
                "{text}"
            );
        }
        assert!(resolve_in(PASSWD, GROUP, "1", &[none]).is_err());
        assert_eq!(resolve_in(PASSWD, GROUP, "2147483647", &[]).unwrap().uid, MAX_ID);
    }

    #[test]
    fn host_read_errors_are_not_ignored() {
        let is_ignored = |errno| ignore_reason(&io::Error::from_raw_os_error(errno)).is_some();
        assert_eq!([libc::EIO, libc::EMFILE, libc::ENOTDIR].map(is_ignored), [false, false, true]);
    }

    #[test]
    fn unknown_names_are_refused() {
        assert!(
            resolve_in(PASSWD, GROUP, "nobody", &[]).unwrap_err().to_string().contains("nobody")
        );
        assert!(
            resolve_in(PASSWD, GROUP, "web:none", &[]).unwrap_err().to_string().contains("none")
        );
        assert!(resolve_in(PASSWD, GROUP, "web", &["none".to_owned()]).is_err());
    }
}
