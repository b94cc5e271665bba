//! The directories that a project's services mount writable, according to its compose files. This
//! complements the local agent's list, which misses directories that containers on other nodes
//! reach over a network filesystem.

use std::fs::File;
use std::io;
use std::path::Path;

use shoal_compose::Stack;
use shoal_files::shared_dirs::{is_system_dir, is_within};

use crate::host::untrusted_path::{ResolveMode, UntrustedDirs, is_symlink_escape};
use crate::host::working_dir::WorkingDir;
use crate::ui::output;

/// The directories that a project's services can write to.
#[derive(Debug, Default)]
pub(super) struct WritableMounts {
    /// `(path, service name)` of each writable directory.
    dirs: Vec<(String, String)>,
    project: UntrustedDirs,
}

impl WritableMounts {
    pub(super) fn from_stack(stack: &Stack) -> Self {
        Self::from_paths(stack.writable_paths(), stack.first_file())
    }

    /// Builds the set from the `(path, service name)` pairs of writable mounts.
    pub(super) fn from_paths(named: Vec<(String, String)>, compose_file: &str) -> Self {
        let mut dirs = Vec::new();
        for (path, service) in named {
            dirs.extend(expand_placeholders(&path).into_iter().map(|path| (path, service.clone())));
        }
        dirs.retain(|(path, _)| {
            let is_file = std::fs::metadata(path).is_ok_and(|found| !found.is_dir());
            !is_file && !std::fs::canonicalize(path).is_ok_and(|real| is_system_dir(&real))
        });
        Self { dirs, project: untrusted_dirs_for_project(Path::new(compose_file)) }
    }

    /// Returns these directories together with the project's other untrusted directories.
    pub(super) fn untrusted_dirs(&self) -> UntrustedDirs {
        self.project.with(self.dirs.iter().map(|(path, _)| path))
    }

    /// Opens a file that the compose file names. Warns if a symlink on its path points out of a
    /// writable mount.
    pub(super) fn open_or_warn(&self, path: &str) -> io::Result<File> {
        match self.untrusted_dirs().open_file(path) {
            Err(error) if is_symlink_escape(&error) => {}
            opened => return opened,
        }
        let found = self.project.resolve(Path::new(path), ResolveMode::Follow)?;
        output::note(format_args!(
            "warning: {path} resolves to {} through a symlink that a container could have created",
            found.real.display()
        ));
        found.read()
    }

    /// Returns a service that can write to `path`, an ancestor or a descendant.
    pub(super) fn writer_of(&self, path: &Path) -> Option<&str> {
        // Also compare lexically, since the path may not exist yet.
        let is_in =
            |inner: &Path, outer: &Path| inner.starts_with(outer) || is_within(inner, outer);
        let mut dirs = self.dirs.iter().map(|(dir, service)| (Path::new(dir), service));
        let found = dirs.find(|(dir, _)| is_in(path, dir) || is_in(dir, path));
        found.map(|(_, service)| service.as_str())
    }

    /// Returns whether a container could have planted a symlink along `path`.
    pub(super) fn is_untrusted(&self, path: &str) -> bool {
        self.untrusted_dirs()
            .resolve(Path::new(path), ResolveMode::Follow)
            .map_or(true, |found| found.is_untrusted)
    }
}

/// Returns the untrusted directories to use when reading files next to `compose_file`, which may be
/// `-`.
pub(super) fn untrusted_dirs_for_project(compose_file: &Path) -> UntrustedDirs {
    let here = WorkingDir::find().ok().filter(|_| compose_file != Path::new("-"));
    UntrustedDirs::for_project(here.map(|here| here.absolute(compose_file)))
}

/// Returns `path` and every existing path that its template placeholders could expand to.
fn expand_placeholders(path: &str) -> Vec<String> {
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
            all.extend(expand_placeholders(&format!("{parent}/{name}{below}")));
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
        for (directory, is_open) in
            [("srv/app1-x.d/web", false), ("volumes/certs/_data", false), ("srv/other.d/web", true)]
        {
            std::fs::create_dir_all(at(directory)).unwrap();
            let key = at(&format!("{directory}/key"));
            symlink(at("secret"), &key).unwrap();
            let writable =
                WritableMounts::from_paths(vec![(mounted.clone(), "web".to_owned())], "-");
            assert_eq!(writable.untrusted_dirs().open_file(&key).is_ok(), is_open, "{directory}");
        }
    }

    #[test]
    fn detects_writer_through_symlinked_paths() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("srv/data")).unwrap();
        symlink("srv", at("current")).unwrap();
        symlink("/etc", at("srv/data/conf")).unwrap();
        let dirs = vec![(at("srv/data").display().to_string(), "db".to_owned())];
        let writable = WritableMounts { dirs, ..WritableMounts::default() };
        for path in ["current", "current/data", "current/data/conf"] {
            assert_eq!(writable.writer_of(&at(path)), Some("db"), "{path}");
        }
        assert_eq!(writable.writer_of(&at("current/other")), None);
    }
}
