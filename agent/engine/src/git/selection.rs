//! Decides which parts of a large commit to export. Does no I/O.
//!
//! Each directory in the archive has all of its entries, so a path that is not there does not exist.
//! An entry whose contents are not exported is a FIFO, which Git itself never archives. The link name of
//! a listed directory is its version, which changes with any file that an export of it would have.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use tar::EntryType;

/// Maximum number of exports for one commit. Each runs Git twice, and loads the project again.
const MAX_EXPORTS: usize = 8;
/// Maximum number and total length of the paths of one command. Git compares each with many entries.
const MAX_PATHS: usize = 1000;
const MAX_PATH_BYTES: usize = 64 << 10;
/// The files that are exported with their directory, because the project is likely to read some.
const MAX_SMALL_FILES: usize = 200;
const MAX_SMALL_FILE_BYTES: u64 = 64 << 10;

/// The state of a partly exported commit. Paths are relative to its root, whose own path is empty.
/// A method returns `None` if the whole commit must be exported instead.
#[derive(Default)]
pub(super) struct Selection {
    listed: BTreeSet<String>,
    /// The entries of the listed directories that are neither listed nor exported.
    deferred: BTreeSet<String>,
    /// The entries of the listed directories that are directories themselves.
    trees: BTreeSet<String>,
    /// Covers the `.gitattributes` of the listed directories, which can convert the files below them.
    attributes: Sha256,
    has_attributes: bool,
    exports: usize,
}

/// The work for one export.
#[derive(Debug, Default)]
pub(super) struct Export {
    /// The paths that the project reads. None is below another.
    targets: Vec<String>,
    /// The directories whose entries must be listed first.
    pub(super) dirs: Vec<String>,
}

/// The entries that an export appends to the archive.
#[derive(Debug, Default)]
pub(super) struct Addition {
    /// The newly listed entries, each directory before its contents.
    entries: Vec<(String, EntryType)>,
    /// The versions of the newly listed directories.
    versions: BTreeMap<String, String>,
    /// The paths to export with all their contents.
    pub(super) paths: Vec<String>,
    /// Whether no `.gitattributes` can apply to `paths`.
    pub(super) is_unconverted: bool,
}

impl Selection {
    /// Starts an export of `paths`, which need not exist.
    pub(super) fn start(&mut self, paths: &[PathBuf]) -> Option<Export> {
        let paths: BTreeSet<&str> =
            paths.iter().map(|path| path.to_str()).collect::<Option<_>>()?;
        let outermost = paths.iter().filter(|path| !parents(path).any(|dir| paths.contains(dir)));
        let targets = Vec::from_iter(outermost.map(|path| (*path).to_owned()));
        let dirs = targets.iter().flat_map(|path| parents(path)).map(str::to_owned).collect();
        self.begin(targets, dirs)
    }

    /// Starts the first export, which opens the directory `project` and its parents.
    pub(super) fn start_in(&mut self, project: &str) -> Option<Export> {
        let names = project.split('/').filter(|name| !matches!(*name, "" | "."));
        let inside: String =
            names.take_while(|name| *name != "..").flat_map(|name| [name, "/"]).collect();
        self.begin(Vec::new(), parents(&inside).map(str::to_owned).collect())
    }

    fn begin(&mut self, targets: Vec<String>, dirs: BTreeSet<String>) -> Option<Export> {
        self.exports += 1;
        let dirs = Vec::from_iter(dirs.difference(&self.listed).cloned());
        let is_bounded =
            self.exports <= MAX_EXPORTS && fits_command(&targets) && fits_command(&dirs);
        is_bounded.then_some(Export { targets, dirs })
    }

    /// Completes `export` with the output of `git ls-tree -z -t -l` for its directories.
    pub(super) fn finish(&mut self, export: Export, listing: &str) -> Option<Addition> {
        // Git's output has been decoded lossily.
        if listing.contains(char::REPLACEMENT_CHARACTER) {
            return None;
        }

        let dirs = BTreeSet::from_iter(export.dirs);
        let mut entries = Vec::new();
        let mut tree_ids = Vec::new();
        let mut small_files = Vec::new();
        for line in listing.split_terminator('\0') {
            let (details, path) = line.split_once('\t')?;
            let [_mode, kind, id, size] = Vec::from_iter(details.split_whitespace())[..] else {
                return None;
            };

            let is_opened = kind == "tree" && dirs.contains(path);
            let is_new = dirs.contains(parents(path).last()?);
            if is_opened {
                tree_ids.push((path, id));
            }
            if is_new && path.rsplit('/').next() == Some(".gitattributes") {
                self.attributes.update(line);
                self.has_attributes = true;
            }
            if kind == "tree" {
                self.trees.insert(path.to_owned());
            }

            if is_opened || (is_new && kind == "commit") {
                self.deferred.remove(path);
                entries.push((path.to_owned(), EntryType::Directory));
            } else if is_new {
                self.deferred.insert(path.to_owned());
                entries.push((path.to_owned(), EntryType::Fifo));
                if size.parse::<u64>().is_ok_and(|size| size <= MAX_SMALL_FILE_BYTES) {
                    small_files.push(path);
                }
            }
        }
        self.listed.extend(dirs);
        let version = |id| hex::encode(self.attributes.clone().chain_update(id).finalize());
        let versions =
            tree_ids.into_iter().map(|(path, id)| (path.to_owned(), version(id))).collect();

        if small_files.len() > MAX_SMALL_FILES {
            small_files.clear();
        }
        // A parent that is still deferred is no directory, but may be a symlink.
        let read = export.targets.iter().flat_map(|path| parents(path).chain([path.as_str()]));
        let paths =
            Vec::from_iter(read.chain(small_files).filter_map(|path| self.deferred.take(path)));
        let has_effect = !entries.is_empty() || !paths.is_empty();
        let is_unconverted =
            !self.has_attributes && !paths.iter().any(|path| self.trees.contains(path));
        let addition = Addition { entries, versions, paths, is_unconverted };
        (has_effect && fits_command(&addition.paths)).then_some(addition)
    }
}

impl Addition {
    /// Returns a tar archive of the newly listed entries.
    pub(super) fn pack_entries(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, kind) in &self.entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_size(0);
            if let Some(version) = self.versions.get(path) {
                header.set_link_name(version)?;
            }
            archive.append_data(&mut header, path, io::empty())?;
        }
        archive.into_inner()
    }
}

/// Returns the directories that lead to `path`, starting with the root.
fn parents(path: &str) -> impl Iterator<Item = &str> {
    std::iter::once("").chain(path.match_indices('/').map(|(end, _)| &path[..end]))
}

fn fits_command(paths: &[String]) -> bool {
    paths.len() <= MAX_PATHS && paths.iter().map(String::len).sum::<usize>() <= MAX_PATH_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kind, size and path of each entry of a commit.
    const COMMIT: [(&str, &str, &str); 10] = [
        ("tree", "-", "app"),
        ("blob", "10", "app/main"),
        ("tree", "-", "deploy"),
        ("blob", "10", "deploy/compose.yml"),
        ("tree", "-", "docs"),
        ("tree", "-", "docs/api"),
        ("blob", "10", "docs/index"),
        ("tree", "-", "docs/site"),
        ("commit", "-", "lib"),
        ("blob", "9000000", "video"),
    ];

    /// Returns the new entries, with a slash after each open directory, and the exported paths.
    fn finish(selection: &mut Selection, export: Export) -> Option<[String; 2]> {
        let mut listing = String::new();
        for (kind, size, path) in COMMIT {
            let is_listed =
                |dir: &String| parents(path).last() == Some(dir.as_str()) || dir.starts_with(path);
            if export.dirs.iter().any(is_listed) {
                listing += &format!("000000 {kind} 1234 {size:>7}\t{path}\0");
            }
        }

        let Addition { entries, paths, .. } = selection.finish(export, &listing)?;
        let show = |(path, kind): (String, EntryType)| path + if kind.is_dir() { "/" } else { "" };
        Some([Vec::from_iter(entries.into_iter().map(show)).join(" "), paths.join(" ")])
    }

    #[test]
    fn export_has_the_read_paths_and_the_small_files_on_their_way() {
        for (paths, expected) in [
            ("app app/main", Some(["", "app"])),
            ("video/inside", Some(["", "video"])),
            ("docs/site", Some(["docs/ docs/api docs/index docs/site", "docs/site docs/index"])),
            ("docs/missing", Some(["docs/ docs/api docs/index docs/site", "docs/index"])),
            // Asking again would not end.
            ("deploy/compose.yml", None),
        ] {
            let mut selection = Selection::default();
            let first = selection.start_in("/./deploy/").unwrap();
            let entries = "app deploy/ deploy/compose.yml docs lib/ video";
            assert_eq!(finish(&mut selection, first).unwrap(), [entries, "deploy/compose.yml"]);

            let export = selection.start(&Vec::from_iter(paths.split(' ').map(PathBuf::from)));
            let expected = expected.map(|texts| texts.map(str::to_owned));
            assert_eq!(finish(&mut selection, export.unwrap()), expected, "{paths}");
        }
    }

    #[test]
    fn version_of_a_directory_covers_its_tree_and_the_attributes_above_it() {
        let version = |tree: &str, attributes: &str, readme: &str| {
            let mut selection = Selection::default();
            let export = selection.start_in(".app").unwrap();
            let listing = format!(
                "0 tree {tree} -\t.app\x000 blob {attributes} 1\t.gitattributes\x000 blob {readme} 1\tREADME\0"
            );
            selection.finish(export, &listing).unwrap().versions[".app"].clone()
        };
        assert_eq!(version("1", "1", "1"), version("1", "1", "2"));
        assert_ne!(version("1", "1", "1"), version("2", "1", "1"));
        assert_ne!(version("1", "1", "1"), version("1", "2", "1"));
    }

    #[test]
    fn attributes_are_skipped_only_where_none_can_apply() {
        for (sibling, target, expected) in [
            ("README", "video", true),
            (".gitattributes", "video", false),
            // The directory may have attributes of its own.
            ("README", "app", false),
        ] {
            let mut selection = Selection::default();
            let export = selection.start(&[target.into()]).unwrap();
            let listing =
                format!("0 tree 1 -\tapp\x000 blob 2 1\t{sibling}\x000 blob 3 9000000\tvideo\0");
            let addition = selection.finish(export, &listing).unwrap();
            assert_eq!(addition.is_unconverted, expected, "{sibling} {target}");
        }
    }

    #[test]
    fn project_that_reads_much_gets_the_whole_commit() {
        let paths = Vec::from_iter((0..=MAX_PATHS).map(|number| PathBuf::from(number.to_string())));
        assert!(Selection::default().start(&paths).is_none());

        let mut selection = Selection::default();
        let exports = std::iter::from_fn(|| selection.start(&paths[..1]));
        assert_eq!(exports.count(), MAX_EXPORTS);
    }
}
