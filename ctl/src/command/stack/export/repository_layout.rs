//! Recognizes paths that a version control system would take for a repository.
//!
//! A deployer chooses the paths of a project. A repository's configuration can name commands, and
//! shell prompts and editors run `git status` in any directory that the user enters.

use std::collections::BTreeSet;

/// Directories in which version control systems keep their configuration, in uppercase.
const METADATA_DIRS: [&str; 6] = [".BZR", ".GIT", ".HG", ".JJ", ".SL", ".SVN"];

/// Returns one of the relative file `paths` that is part of a repository, if there is any.
pub(in crate::command::stack) fn find(paths: &[String]) -> Option<&str> {
    let folded: Vec<String> = paths.iter().map(|path| fold(path)).collect();

    let mut entries = BTreeSet::new();
    for path in &folded {
        entries.insert(path.as_str());
        entries.extend(path.match_indices('/').map(|(end, _)| &path[..end]));
    }

    let index = folded.iter().position(|path| {
        let is_metadata = path.split('/').any(|name| METADATA_DIRS.contains(&name));
        is_metadata || is_head_of_git_dir(path, &entries)
    })?;
    Some(&paths[index])
}

/// Returns whether `path` is the `HEAD` of a directory that Git accepts as a repository under any
/// name. `commondir` can move `objects` and `refs` elsewhere (gitrepository-layout(5)).
fn is_head_of_git_dir(path: &str, entries: &BTreeSet<&str>) -> bool {
    let name_start = path.rfind('/').map_or(0, |slash| slash + 1);
    let (dir, name) = path.split_at(name_start);
    let has = |sibling: &str| entries.contains(format!("{dir}{sibling}").as_str());

    let has_own_database = has("OBJECTS") && has("REFS");
    name == "HEAD" && (has_own_database || has("COMMONDIR"))
}

/// Returns a form of `path` that is equal for all spellings of a file on macOS, whose file systems
/// ignore case and some invisible characters (Apple Technical Note TN1150).
pub(super) fn fold(path: &str) -> String {
    let is_invisible = |character: &char| {
        matches!(
            character,
            '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}'
        )
    };
    path.chars().filter(|character| !is_invisible(character)).flat_map(char::to_uppercase).collect()
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn repositories_are_found_under_any_name_and_at_any_depth() {
        for (paths, expected) in [
            ("config HEAD objects/a refs/a", Some("HEAD")),
            ("a/b/HEAD a/b/objects/x/y a/b/refs", Some("a/b/HEAD")),
            ("a/HEAD a/commondir b/objects/x b/refs/x", Some("a/HEAD")),
            ("head Objects/a ref\u{17f}/a", Some("head")),
            ("a/.git", Some("a/.git")),
            (".G\u{200c}it/config", Some(".G\u{200c}it/config")),
            ("a/.hg/hgrc", Some("a/.hg/hgrc")),
            ("HEAD config objects/a", None),
            ("a/HEAD objects/a refs/a", None),
            ("AHEAD Aobjects/a Arefs/a .gitignore .github/x", None),
        ] {
            let paths = Vec::from_iter(paths.split(' ').map(str::to_owned));
            assert_eq!(find(&paths), expected, "{paths:?}");
        }
    }
}
