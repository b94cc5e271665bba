//! The directories that a project's services mount writable, according to its compose files. This
//! complements the local agent's list, which misses directories that containers on other nodes
//! reach over a network filesystem.

use std::path::Path;

use shoal_compose::Stack;
use shoal_files::shared_dirs::{is_hosts_own, is_within};

use super::working_dir::Here;
use crate::host::untrusted_path::{Foreign, How};

/// The directories that a project's services can write to.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// `(path, service name)` of each writable directory.
    folders: Vec<(String, String)>,
    project: Foreign,
}

impl Written {
    pub(super) fn of(stack: &Stack) -> Self {
        Self::among(stack.written_paths(), stack.first_file())
    }

    /// Builds the set from the `(path, service name)` pairs of writable mounts.
    pub(super) fn among(named: Vec<(String, String)>, compose_file: &str) -> Self {
        let mut folders = Vec::new();
        for (path, service) in named {
            folders.extend(meant_by(&path).into_iter().map(|path| (path, service.clone())));
        }
        folders.retain(|(path, _)| {
            let is_file = std::fs::metadata(path).is_ok_and(|found| !found.is_dir());
            !is_file && !std::fs::canonicalize(path).is_ok_and(|real| is_hosts_own(&real))
        });
        Self { folders, project: project(Path::new(compose_file)) }
    }

    /// Returns these directories together with the project's other untrusted directories.
    pub(super) fn foreign(&self) -> Foreign {
        self.project.and(self.folders.iter().map(|(path, _)| path))
    }

    /// Returns a service that can write to `path`, an ancestor or a descendant.
    pub(super) fn by(&self, path: &Path) -> Option<&str> {
        // Also compare lexically, since the path may not exist yet.
        let is_in =
            |inner: &Path, outer: &Path| inner.starts_with(outer) || is_within(inner, outer);
        let mut folders = self.folders.iter().map(|(folder, service)| (Path::new(folder), service));
        let found = folders.find(|(folder, _)| is_in(path, folder) || is_in(folder, path));
        found.map(|(_, service)| service.as_str())
    }

    /// Returns whether a container could have planted a symlink along `path`.
    pub(super) fn has(&self, path: &str) -> bool {
        self.foreign().find(Path::new(path), How::Follow).map_or(true, |found| found.is_foreign)
    }
}

/// Returns the untrusted directories to use when reading files next to `compose_file`, which may be
/// `-`.
pub(super) fn project(compose_file: &Path) -> Foreign {
    let here = Here::find().ok().filter(|_| compose_file != Path::new("-"));
    Foreign::of_project(here.map(|here| here.absolute(compose_file)))
}

/// Returns `path` and every existing path that its template placeholders could expand to.
fn meant_by(path: &str) -> Vec<String> {
    let mut all = vec![path.to_owned()];
    let Some((before, rest)) = path.split_once("{{") else { return all };
    let (parent, start) = before.rsplit_once('/').unwrap_or((".", before));
    // The path component extends to the next slash outside a placeholder.
    let mut after = rest.split_once("}}").map_or("", |(_, after)| after);
    while let Some((_, inner)) = after.split_once("{{").filter(|(plain, _)| !plain.contains('/')) {
        after = inner.split_once("}}").map_or("", |(_, after)| after);
    }
    let (end, below) = after.split_at(after.find('/').unwrap_or(after.len()));
    let is_slot = rest[..rest.len() - after.len()].trim_end_matches('}').trim() == ".Task.Slot";
    let names = std::fs::read_dir(format!("{parent}/")).into_iter().flatten().flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        let filled = name.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
        let fits = |filled: &str| !is_slot || filled.parse::<u64>().is_ok();
        if filled.is_some_and(fits) && !name.contains("{{") {
            all.extend(meant_by(&format!("{parent}/{name}{below}")));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_cannot_escape_volumes_or_templated_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name).display().to_string();
        std::fs::write(at("secret"), "").unwrap();
        let mounted = at("srv/app{{.Task.Slot}}-{{.Node.ID}}.d/{{.Service.Name}}");
        for (folder, is_open) in
            [("srv/app1-x.d/web", false), ("volumes/certs/_data", false), ("srv/other.d/web", true)]
        {
            std::fs::create_dir_all(at(folder)).unwrap();
            let key = at(&format!("{folder}/key"));
            symlink(at("secret"), &key).unwrap();
            let written = Written::among(vec![(mounted.clone(), "web".to_owned())], "-");
            assert_eq!(written.foreign().file(&key).is_ok(), is_open, "{folder}");
        }
    }

    #[test]
    fn detects_writer_through_symlinked_paths() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("srv/data")).unwrap();
        symlink("srv", at("current")).unwrap();
        symlink("/etc", at("srv/data/conf")).unwrap();
        let folders = vec![(at("srv/data").display().to_string(), "db".to_owned())];
        let written = Written { folders, ..Written::default() };
        for path in ["current", "current/data", "current/data/conf"] {
            assert_eq!(written.by(&at(path)), Some("db"), "{path}");
        }
        assert_eq!(written.by(&at("current/other")), None);
    }
}
