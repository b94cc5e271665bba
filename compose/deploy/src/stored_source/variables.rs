//! Gives each variable of a stored project one place: its env file if that yields the value, and
//! otherwise the project's variables, which override the files.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::{Diagnostic, SourceFile, Stack, dotenv};

use super::{DISABLE_ENV_FILE, ENV_FILE, absolute};
use crate::ProjectSource;

type Variables = BTreeMap<String, String>;

const PROFILES: &str = "COMPOSE_PROFILES";
/// Maximum number of hidden values that are reported.
const MAX_REPORTED: usize = 100;

/// Returns the values that `files` assign, or `None` if a file cannot be parsed.
fn assigned(files: &[SourceFile], lookup: &dyn Fn(&str) -> Option<String>) -> Option<Variables> {
    let mut all = Variables::new();
    for file in files {
        dotenv::parse(&file.text, &mut all, lookup).ok()?;
    }
    Some(all)
}

/// Returns whether the comma-separated `list` names exactly `profiles`, in the same order.
fn lists_profiles(list: Option<&String>, profiles: &[String]) -> bool {
    let names = list.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    names.filter(|name| !name.is_empty()).eq(profiles.iter().map(String::as_str))
}

/// Returns the overrides and the profiles with which `texts` and the env `files` load to `stack`.
pub(super) fn to_store(
    source: &impl ProjectSource,
    stack: &Stack,
    files: &[SourceFile],
    texts: &Variables,
) -> (Variables, Vec<String>) {
    let options = source.load_options(None);
    let used = stack.used_variables();
    let environment = options.environment;
    let mut needed: BTreeSet<&str> = used.keys().map(String::as_str).collect();
    // The loader sets this variable itself.
    needed.remove("COMPOSE_PROJECT_NAME");
    if texts.values().chain(used.values()).any(|text| text.contains('~')) {
        needed.insert("HOME");
    }

    let mut profiles = options.profiles.to_vec();
    // Profiles that the variable selects are stored only as that variable.
    if lists_profiles(environment.get(PROFILES), &profiles) {
        needed.insert(PROFILES);
        profiles.clear();
    }

    let mut overrides = match source.overrides() {
        Some(saved) if yields(files, saved, environment, &needed) => saved.clone(),
        _ => fewest_overrides(files, environment, &needed),
    };
    // A build secret has an empty value in `used`.
    for (name, value) in &mut overrides {
        if let Some(stored) = used.get(name) {
            value.clone_from(stored);
        }
    }

    // Without env files, loading the stored project must not pick up the default env file.
    let is_disabled = environment.get(DISABLE_ENV_FILE).is_some_and(|on| on == "1" || on == "true");
    let has_default_file = texts.contains_key(ENV_FILE);
    let must_disable = is_disabled || has_default_file;
    if files.is_empty() && must_disable {
        overrides.insert(DISABLE_ENV_FILE.to_owned(), "true".to_owned());
    }
    (overrides, profiles)
}

/// Returns whether `files` and `overrides` give `names` the values that they have in `environment`.
fn yields(
    files: &[SourceFile],
    overrides: &Variables,
    environment: &Variables,
    names: &BTreeSet<&str>,
) -> bool {
    assigned(files, &|name| overrides.get(name).cloned()).is_some_and(|all| {
        names.iter().all(|name| overrides.get(*name).or(all.get(*name)) == environment.get(*name))
    })
}

/// Drops every variable from `environment` without which the `needed` variables keep their values.
fn fewest_overrides(
    files: &[SourceFile],
    environment: &Variables,
    needed: &BTreeSet<&str>,
) -> Variables {
    let referenced = RefCell::new(BTreeSet::new());
    let lookup = |name: &str| {
        referenced.borrow_mut().insert(name.to_owned());
        environment.get(name).cloned()
    };
    let in_files = assigned(files, &lookup).unwrap_or_default();
    let mut overrides = environment.clone();
    overrides
        .retain(|name, _| needed.contains(name.as_str()) || referenced.borrow().contains(name));

    // Try to drop each override in two passes. The first drops those that the files assign, and
    // preserves every value. Otherwise it could drop HOST and keep URL=$HOST/path. The second drops
    // any override, and preserves only the needed values.
    let candidates = overrides.clone();
    let all = candidates.keys().map(String::as_str).collect();
    for (names, preserved) in [(&in_files, &all), (&candidates, needed)] {
        for name in names.keys() {
            if let Some(value) = overrides.remove(name)
                && !yields(files, &overrides, environment, preserved)
            {
                overrides.insert(name.clone(), value);
            }
        }
    }
    overrides
}

/// Warns of the values in env files that a saved setting hides, so that editing them has no effect.
pub(crate) fn hidden_values(source: &impl ProjectSource) -> Vec<Diagnostic> {
    let Some(overrides) = source.overrides() else { return Vec::new() };
    let files = source.env_files();
    let options = source.load_options(None);
    let warning = |file: &str, index: usize, message| Diagnostic {
        file: file.to_owned(),
        line: index + 1,
        column: 1,
        message,
        source_line: String::new(),
    };

    let default = absolute(options.working_dir, ENV_FILE);
    let mut warnings = Vec::new();
    if files.iter().all(|file| file.path != default) && source.read_text(&default).is_ok() {
        let reason = match files.last() {
            Some(file) => format!("the project takes them from {}", file.path),
            None => format!("the saved variable {DISABLE_ENV_FILE} is set"),
        };
        warnings.push(warning(
            &default,
            0,
            format!("{ENV_FILE} supplies no values for ${{...}}, because {reason}"),
        ));
    }

    let all = assigned(&files, &|name| overrides.get(name).cloned()).unwrap_or_default();
    let hidden = all.iter().filter_map(|(name, value)| {
        let is_overridden = overrides.get(name).is_some_and(|other| other != value);
        let message = if is_overridden {
            format!(
                "the saved variable {name} overrides the value in the env file; delete the \
                 variable to use the file's value"
            )
        } else if name == PROFILES && !lists_profiles(Some(value), options.profiles) {
            format!("the selected profiles override {name} in the env file")
        } else {
            return None;
        };
        let (file, index) = find_assignment(&files, name).or(files.last().map(|file| (file, 0)))?;
        Some(warning(&file.path, index, message))
    });
    warnings.extend(hidden.take(MAX_REPORTED));
    warnings
}

/// Returns the last of `files` that assigns the variable `name`, and the index of that line.
fn find_assignment<'a>(files: &'a [SourceFile], name: &str) -> Option<(&'a SourceFile, usize)> {
    let assigns = |line: &str| {
        line.split(['=', ':'])
            .next()
            .is_some_and(|key| key.trim().trim_start_matches("export ") == name)
    };
    files.iter().rev().find_map(|file| Some((file, file.text.lines().position(assigns)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::MemoryProject;

    #[test]
    fn variable_is_stored_only_if_the_env_file_cannot_supply_it() {
        for (file, shell, expected) in [
            ("# avoid $ in passwords\nTAG=1\nUNUSED=$CI_TOKEN", "CI_TOKEN=secret", ""),
            ("TAG=1", "TAG=1", ""),
            ("TAG=1", "TAG=2", "TAG"),
            ("", "TAG=2", "TAG"),
            ("TAG=${TAG:-1}", "TAG=2", "TAG"),
            ("A=1\nTAG=${A}.0", "B=2", ""),
            ("A=1\nTAG=${A}.0", "A=2", "A"),
            ("TAG=${A}.0", "A=2", "A"),
        ] {
            let mut source = MemoryProject::new("services: {a: {image: 'a:${TAG}'}}");
            source.files.insert("/shop/.env", file);
            let (name, value) = shell.split_once('=').unwrap();
            source.variables =
                assigned(&source.env_files(), &|key| (key == name).then(|| value.into())).unwrap();
            source.variables.insert(name.into(), value.into());
            let stack = crate::load(&source, None).unwrap();
            let project = crate::stored_source::capture(&source, &stack).project.unwrap();
            assert_eq!(project.files[1].content, file.as_bytes());
            assert_eq!(
                project.variables.into_keys().collect::<String>(),
                expected,
                "{file} with {shell}"
            );
        }
    }
}
