//! Resolves `--chown` names against the image's /etc/passwd and /etc/group, following BuildKit's
//! rules.

use std::io;
use std::path::Path;

use crate::build::merged_layers::Tree;

/// A resolved `USER[:GROUP]`.
pub(in crate::build) struct Owner {
    /// The UID and GID.
    pub(in crate::build) ids: (u32, u32),
    /// One warning for each name that the image lacks.
    pub(in crate::build) warnings: Vec<String>,
}

/// Resolves `USER[:GROUP]` to a UID and GID. The group defaults to a named user's primary group, or
/// to the same number as a numeric UID. An unknown name resolves to 0.
pub(in crate::build) fn resolve(text: &str, image: &Tree) -> io::Result<Owner> {
    let mut warnings = Vec::new();
    let (user, group) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (text, None),
    };
    let (uid, default_gid) = match (user.parse(), user) {
        (Ok(number), _) => (number, number),
        (_, "" | "root") => (0, 0),
        _ => {
            let passwd = image.read(Path::new("etc/passwd"))?.unwrap_or_default();
            let passwd = String::from_utf8_lossy(&passwd);
            let found = passwd.lines().find_map(|line| passwd_ids(line, user));
            if found.is_none() {
                warnings.push(missing("user", user, "/etc/passwd"));
            }
            found.unwrap_or((0, 0))
        }
    };

    let gid = match group.map(|group| (group.parse(), group)) {
        None => default_gid,
        Some((Ok(number), _)) => number,
        Some((_, "root")) => 0,
        Some((_, group)) => {
            let groups = image.read(Path::new("etc/group"))?.unwrap_or_default();
            let groups = String::from_utf8_lossy(&groups);
            let found = groups.lines().find_map(|line| group_id(line, group));
            if found.is_none() {
                warnings.push(missing("group", group, "/etc/group"));
            }
            found.unwrap_or(0)
        }
    };
    Ok(Owner { ids: (uid, gid), warnings })
}

/// Returns the UID and GID in a line of /etc/passwd, if the line describes `user`.
fn passwd_ids(line: &str, user: &str) -> Option<(u32, u32)> {
    let mut fields = line.split(':');
    if fields.next() != Some(user) {
        return None;
    }

    let mut next_number = || fields.next().and_then(|field| field.parse::<u32>().ok());
    // The password field comes first, and is skipped unless it is a number.
    let uid = next_number().or_else(&mut next_number)?;
    let gid = next_number()?;
    Some((uid, gid))
}

/// Returns the GID in a line of /etc/group (`NAME:PASSWORD:GID:USERS`), if it describes `group`.
fn group_id(line: &str, group: &str) -> Option<u32> {
    let mut fields = line.split(':');
    if fields.next() != Some(group) {
        return None;
    }
    fields.nth(1)?.parse().ok()
}

fn missing(what: &str, name: &str, file: &str) -> String {
    format!("--chown: the image has no {what} {name:?} in {file}; using ID 0")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_files::SafeDir;

    use super::*;

    #[test]
    fn resolves_names_in_image_and_accepts_numeric_ids() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        let passwd = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/var/www:/bin/false\n";
        fs::write(dir.path().join("etc/passwd"), passwd).unwrap();
        fs::write(dir.path().join("etc/group"), "root:x:0:\nlogs:x:4:web\n").unwrap();
        let tree = Tree::from_context(SafeDir::from_path(dir.path()).unwrap());
        for (text, want) in [
            ("web", (33, 34)),
            ("web:logs", (33, 4)),
            ("33", (33, 33)),
            ("33:4", (33, 4)),
            (":logs", (0, 4)),
            ("1234:", (1234, 1234)),
        ] {
            assert_eq!(resolve(text, &tree).unwrap().ids, want, "{text}");
        }
        for (text, ids, warning) in [("ann", (0, 0), "no user"), ("web:x", (33, 0), "no group")] {
            let owner = resolve(text, &tree).unwrap();
            assert!(owner.ids == ids && owner.warnings[0].contains(warning), "{text}");
        }
    }
}
