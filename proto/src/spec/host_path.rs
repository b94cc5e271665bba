//! Paths of a host that containers mount.

/// Files that begin with a dot, as folders do.
const HIDDEN: [&str; 5] = [".env", ".htpasswd", ".netrc", ".npmrc", ".pgpass"];

/// Whether a path is a file's, as far as a name tells: `nginx.conf` and `Caddyfile` are, and `data`, `conf.d`,
/// `python3.11` and `.config` are not. For where nothing is at the path: what seems to be a file's place gets
/// no folder.
#[must_use]
pub fn names_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_kind = |ending: &str| ending != "d" && ending.starts_with(char::is_alphabetic);
    let ending = name.trim_start_matches('.').rsplit_once('.').map(|(_, ending)| ending);
    let is_spoken = name.starts_with(char::is_uppercase) && name.ends_with("file");
    HIDDEN.contains(&name) || is_spoken || ending.is_some_and(is_kind)
}

#[cfg(test)]
mod tests {
    use super::names_file;

    #[test]
    fn names_tell_files_from_folders() {
        for file in ["/etc/nginx/nginx.conf", "Caddyfile", "/a/.env", ".env.local", "/run/x.sock"] {
            assert!(names_file(file), "{file}");
        }
        for folder in ["/data", "/etc/conf.d", "/srv/x.y/", "/lib/python3.11", "/root/.config", "/"]
        {
            assert!(!names_file(folder), "{folder}");
        }
    }
}
