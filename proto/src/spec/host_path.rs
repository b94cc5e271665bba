//! Heuristics for the host paths of bind mounts.

/// Well-known dotfiles, whose names would otherwise look like directories.
const KNOWN_DOTFILES: [&str; 5] = [".env", ".htpasswd", ".netrc", ".npmrc", ".pgpass"];

/// Guesses from its name whether `path` is a file, to avoid creating a directory in place of a
/// missing file. `nginx.conf` and `Caddyfile` count as files; `data`, `conf.d`, `python3.11` and
/// `.config` do not.
#[must_use]
pub fn looks_like_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_file_extension =
        |extension: &str| extension != "d" && extension.starts_with(char::is_alphabetic);
    let extension = name.trim_start_matches('.').rsplit_once('.').map(|(_, extension)| extension);
    let is_tool_file = name.starts_with(char::is_uppercase) && name.ends_with("file");
    KNOWN_DOTFILES.contains(&name) || is_tool_file || extension.is_some_and(is_file_extension)
}

#[cfg(test)]
mod tests {
    use super::looks_like_file;

    #[test]
    fn distinguishes_files_from_directories_by_name() {
        for file in ["/etc/nginx/nginx.conf", "Caddyfile", "/a/.env", ".env.local", "/run/x.sock"] {
            assert!(looks_like_file(file), "{file}");
        }
        for dir in ["/data", "/etc/conf.d", "/srv/x.y/", "/lib/python3.11", "/root/.config", "/"] {
            assert!(!looks_like_file(dir), "{dir}");
        }
    }
}
