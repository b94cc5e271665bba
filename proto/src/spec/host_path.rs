//! Heuristics for the host paths of bind mounts.

/// Well-known dotfiles, whose names would otherwise look like directories.
const HIDDEN: [&str; 5] = [".env", ".htpasswd", ".netrc", ".npmrc", ".pgpass"];

/// Guesses from its name whether `path` is a file, to avoid creating a directory in place of a
/// missing file. `nginx.conf` and `Caddyfile` count as files; `data`, `conf.d`, `python3.11` and
/// `.config` do not.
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
    fn distinguishes_files_from_directories_by_name() {
        for file in ["/etc/nginx/nginx.conf", "Caddyfile", "/a/.env", ".env.local", "/run/x.sock"] {
            assert!(names_file(file), "{file}");
        }
        for folder in ["/data", "/etc/conf.d", "/srv/x.y/", "/lib/python3.11", "/root/.config", "/"]
        {
            assert!(!names_file(folder), "{folder}");
        }
    }
}
