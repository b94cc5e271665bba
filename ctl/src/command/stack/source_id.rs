//! Identifies a project's compose files across deploys.
//!
//! A deploy removes a deleted service only if the previous deploy came from the same files. CI
//! runners have a new host name and often a new directory for each job, so files in a Git
//! repository are identified by its origin instead.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns `ORIGIN:PATH...` for files in a Git repository, and otherwise `HOST:PATH...`. All remote
/// clients count as one host. The paths must be canonical.
pub(super) fn of(files: &[PathBuf], is_remote: bool) -> String {
    let root =
        files.first().and_then(|file| file.ancestors().find(|dir| dir.join(".git").exists()));
    let (mut id, root) = root.and_then(origin).zip(root).unwrap_or_else(|| {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").ok().filter(|_| !is_remote);
        (host.as_deref().map_or("remote", str::trim_end).to_owned(), Path::new(""))
    });
    for file in files {
        id += &format!(":{}", file.strip_prefix(root).unwrap_or(file).display());
    }
    id
}

/// Reads the origin of the working tree at `root` (gitrepository-layout(5)). CI images often lack
/// the `git` program.
fn origin(root: &Path) -> Option<String> {
    let read = |path: &Path| path.is_file().then(|| fs::read_to_string(path).ok()).flatten();
    let mut dir = root.join(".git");
    if let Some(link) = read(&dir) {
        dir = root.join(link.strip_prefix("gitdir:")?.trim());
    }
    if let Some(common) = read(&dir.join("commondir")) {
        dir.push(common.trim());
    }
    let config = read(&dir.join("config"))?;
    let (_, rest) = config.split_once("[remote \"origin\"]")?;
    let mut section = rest.lines().map(str::trim).take_while(|line| !line.starts_with('['));
    section.find_map(|line| line.strip_prefix("url")?.trim_start().strip_prefix('=')).map(normalize)
}

/// Reduces a URL to `HOST/PATH`, which is the same for SSH and HTTPS and has no credentials.
fn normalize(url: &str) -> String {
    let url = url.trim().trim_matches('"');
    let (rest, separator) = url.split_once("://").map_or((url, ':'), |(_, rest)| (rest, '/'));
    let rest = rest.rsplit_once('@').map_or(rest, |(_, after)| after);
    let (host, path) = rest.split_once(separator).unwrap_or(("", rest));
    let host = host.split_once(':').map_or(host, |(name, _)| name);
    format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkouts_of_one_repository_are_the_same_source() {
        for url in [
            "git@example.com:team/shop.git",
            "ssh://git@example.com:2222/team/shop",
            "https://ci:token@example.com/team/shop.git/",
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join(".git")).unwrap();
            let config = format!("[core]\n[remote \"origin\"]\n\turl = {url}\n");
            fs::write(dir.path().join(".git/config"), config).unwrap();
            let id = of(&[dir.path().join("deploy/app.yml")], false);
            assert_eq!(id, "example.com/team/shop:deploy/app.yml");
        }
    }
}
