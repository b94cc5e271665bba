//! Files that a project names in folders which its services write to. A container may have put a link to anything of this
//! host's in their place, which the next deploy would hand it.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use shoal_compose::Stack;
use shoal_files::shared::{Shared, is_hosts_own, is_within, leads_out, volume_on_the_way};

use crate::command::build::place::Foreign;

/// Those folders.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// Each with a service that does.
    folders: Vec<(String, String)>,
    compose_file: Option<PathBuf>,
}

impl Written {
    pub(super) fn of(stack: &Stack) -> Self {
        Self::among(stack.written_paths(), stack.first_file())
    }

    /// Of the paths that services mount to write to, each with the service's name.
    pub(super) fn among(named: Vec<(String, String)>, compose_file: &str) -> Self {
        let mut folders = Vec::new();
        for (path, service) in named {
            folders.extend(meant_by(&path).into_iter().map(|path| (path, service.clone())));
        }
        folders.retain(|(path, _)| {
            let is_file = std::fs::metadata(path).is_ok_and(|found| !found.is_dir());
            !is_file && !is_hosts_own(Path::new(path))
        });
        let compose_file = Some(compose_file).filter(|file| *file != "-").map(PathBuf::from);
        Self { folders, compose_file }
    }

    /// For builds: with their contexts.
    pub(super) fn with(&self, contexts: impl IntoIterator<Item = String>) -> Foreign {
        Foreign::of(self.watched_with(contexts))
    }

    /// Those that a path may pass through: a volume's folder is one, whoever mounts it.
    fn on_the_way(&self, path: &Path) -> Shared {
        let volume = volume_on_the_way(path).map(|folder| folder.display().to_string());
        Shared::of(&self.watched_with(volume))
    }

    /// Without those that have the compose file: who can write that asks for what he likes.
    fn watched_with(&self, more: impl IntoIterator<Item = String>) -> Vec<String> {
        let paths = self.folders.iter().map(|(path, _)| path.clone()).chain(more);
        paths.filter(|path| !self.has_file(Path::new(path))).collect()
    }

    fn has_file(&self, folder: &Path) -> bool {
        self.compose_file.as_ref().is_some_and(|file| is_within(file, folder))
    }

    /// A service that writes to what is at the path, to a folder around it or to one in it.
    pub(super) fn by(&self, path: &Path) -> Option<&str> {
        // By its name where it is yet to be made.
        let is_in =
            |inner: &Path, outer: &Path| inner.starts_with(outer) || is_within(inner, outer);
        let mut folders = self.folders.iter().map(|(folder, service)| (Path::new(folder), service));
        let found = folders.find(|(folder, _)| is_in(path, folder) || is_in(folder, path));
        let volume = volume_on_the_way(path).filter(|folder| !self.has_file(folder));
        found.map(|(_, service)| service.as_str()).or(volume.map(|_| "whoever mounts its volume"))
    }

    /// Whether a link on its way may be a container's.
    pub(super) fn has(&self, path: &str) -> bool {
        let path = Path::new(path);
        !matches!(self.on_the_way(path).entrance(path), Ok(None))
    }

    /// A file to read, by no such link that leads out of its folder.
    pub(super) fn open(&self, path: &str) -> io::Result<File> {
        let path = Path::new(path);
        self.on_the_way(path).open(path).map_err(|error| match leads_out(&error) {
            true => io::Error::other(
                "a link leads out of a folder that a service writes to; if it is yours, name what it leads to",
            ),
            false => error,
        })
    }
}

/// The path, and all that are there which its placeholders may stand for.
fn meant_by(path: &str) -> Vec<String> {
    let mut all = vec![path.to_owned()];
    let Some((before, rest)) = path.split_once("{{") else { return all };
    let (parent, start) = before.rsplit_once('/').unwrap_or((".", before));
    // The name goes on to the next slash that is in no placeholder.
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
    fn no_link_leads_out_of_a_volume_or_of_what_a_placeholder_stands_for() {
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
            assert_eq!(written.open(&key).is_ok(), is_open, "{folder}");
        }
    }

    #[test]
    fn a_folder_is_written_to_by_whatever_name() {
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
