//! Finds the settings of a Git source that have no effect.
//!
//! No description contains the value of a variable.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_compose::{SourceFile, Stack, dotenv};
use shoal_proto::api::git_source::PREVIEW_HOST_VARIABLE;
use shoal_proto::v1::{
    ComposeProject, GitDomain, GitSettingKind, IneffectiveSetting, StackService,
};

use super::layout::Layout;
use super::tree::Tree;
use super::variables::named_files;

type Variables = BTreeMap<String, String>;

/// The variables that take effect although no file refers to them.
const OPTIONS: [&str; 5] = [
    "COMPOSE_DISABLE_ENV_FILE",
    "COMPOSE_PARALLEL_LIMIT",
    "COMPOSE_PATH_SEPARATOR",
    "HOME",
    shoal_compose::catalog::RESOLVE_IMAGE_VARIABLE,
];

fn setting(kind: GitSettingKind, name: &str, description: String) -> IneffectiveSetting {
    IneffectiveSetting { kind: kind.into(), name: name.to_owned(), description }
}

fn environment(service: &StackService) -> BTreeMap<&str, &str> {
    let entries = service.spec.iter().flat_map(|spec| &spec.task().container().env);
    entries.filter_map(|entry| entry.split_once('=')).collect()
}

/// Reports the `stored` variables that nothing reads. `project` has the source's other settings.
pub(super) fn unused_variables(
    stored: &Variables,
    project: &ComposeProject,
    layout: &Layout,
    stack: &Stack,
) -> Vec<IneffectiveSetting> {
    let mut used = referenced_variables(&layout.environment.files, stored);
    used.extend(stack.used_variables().into_keys());
    used.extend(OPTIONS.map(str::to_owned));
    // If a service has its own value, `hidden_variables` gives the better explanation.
    for service in &stack.spec.services {
        used.extend(environment(service).into_keys().map(str::to_owned));
    }

    let other_file = match project.variables.contains_key(PREVIEW_HOST_VARIABLE) {
        true => "compose.preview.yaml",
        false => "an override file (--override-file)",
    };
    let mut found = Vec::new();
    for name in stored.keys() {
        let reason = match name.as_str() {
            "COMPOSE_FILE" if project.compose_files.is_empty() => continue,
            "COMPOSE_FILE" => "the source names its compose files (--file)".to_owned(),
            "COMPOSE_PROFILES" if project.profiles.is_empty() => continue,
            "COMPOSE_PROFILES" => "the source names its profiles (--profile)".to_owned(),
            "COMPOSE_PROJECT_NAME" => "the project has the name of the stack".to_owned(),
            _ if used.contains(name) => continue,
            _ => format!(
                "no file refers to it; list {name} under a service's environment, or give the \
                 service \"env_file: .env\", if necessary in {other_file}"
            ),
        };
        let description = format!("variable {name} has no effect, because {reason}");
        found.push(setting(GitSettingKind::Variable, name, description));
    }
    found
}

/// Returns the names that the values in `files` refer to.
fn referenced_variables(files: &[SourceFile], stored: &Variables) -> BTreeSet<String> {
    let referenced = RefCell::new(BTreeSet::new());
    let lookup = |name: &str| {
        referenced.borrow_mut().insert(name.to_owned());
        stored.get(name).cloned()
    };
    let mut assigned = Variables::new();
    for file in files {
        // The files have been parsed before, without an error.
        let _ = dotenv::parse(&file.text, &mut assigned, &lookup);
    }
    referenced.into_inner()
}

/// Reports the `stored` variables for which a service has another value, such as a placeholder in its
/// own env file.
pub(super) fn hidden_variables(stored: &Variables, stack: &Stack) -> Vec<IneffectiveSetting> {
    let mut services = BTreeMap::<&str, Vec<&str>>::new();
    for service in &stack.spec.services {
        for (name, value) in environment(service) {
            if stored.get(name).is_some_and(|stored| !value.contains(stored.as_str())) {
                services.entry(name).or_default().push(&service.name);
            }
        }
    }

    let mut found = Vec::new();
    for (name, services) in services {
        let description = format!(
            "variable {name} does not reach {}, where the compose file or another env file sets \
             it; replace that value with an override file (--override-file), or that env file \
             with a secret file (--secret-file)",
            services.join(", ")
        );
        found.push(setting(GitSettingKind::Variable, name, description));
    }
    found
}

/// Reports the secret files that nothing reads. Each is given by its name in the source and its path.
pub(super) fn unused_files(
    tree: &Tree,
    secret_files: &[(String, String)],
    layout: &Layout,
    stack: &Stack,
) -> Vec<IneffectiveSetting> {
    if secret_files.is_empty() {
        return Vec::new();
    }
    let mut named = named_files(stack);
    named.extend(stack.texts.keys().map(String::as_str));
    let top_level_files = layout.compose_files.iter().chain(&layout.environment.files);
    named.extend(top_level_files.map(|file| file.path.as_str()));
    let real_path = |path: &str| tree.resolve(Path::new(path)).ok();
    let used: BTreeSet<PathBuf> = named.into_iter().filter_map(real_path).collect();

    let mut found = Vec::new();
    for (name, path) in secret_files {
        let real = real_path(path).unwrap_or_default();
        let is_used = real.ancestors().any(|outer| used.contains(outer));
        if !is_used && !is_build_file(stack, &real) {
            let description = format!(
                "secret file {name} has no effect, because no env_file, secret, config or mount \
                 names it, and build contexts have no secret files"
            );
            found.push(setting(GitSettingKind::SecretFile, name, description));
        }
    }
    found
}

/// Returns whether a build may read `path` as its Dockerfile or its ignore file.
fn is_build_file(stack: &Stack, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let kinds = ["dockerfile", "containerfile", ".dockerignore"];
    !stack.builds.is_empty() && kinds.iter().any(|kind| name.contains(kind))
}

/// Reports the selected profiles that no service has.
pub(super) fn unknown_profiles(layout: &Layout, stack: &Stack) -> Vec<IneffectiveSetting> {
    let selected = layout.environment.load_options(None, &layout.dir).profiles;
    let declared = stack.project().profiles();
    let unknown = selected.iter().filter(|name| *name != "*" && !declared.contains(name));
    let report = |name: &String| {
        let description = format!("profile {name} has no effect, because no service has it");
        setting(GitSettingKind::Profile, name, description)
    };
    unknown.map(report).collect()
}

/// Reports the `domains` for which the project has a route to another port or service.
pub(super) fn replaced_domains(domains: &[GitDomain], stack: &Stack) -> Vec<IneffectiveSetting> {
    let mut found = Vec::new();
    for domain in domains {
        if !stack.spec.services.iter().any(|service| serves(service, domain)) {
            let host = &domain.host;
            let description = format!(
                "domain {host} has no effect, because the project has its own route for it"
            );
            found.push(setting(GitSettingKind::Domain, host, description));
        }
    }
    found
}

fn serves(service: &StackService, domain: &GitDomain) -> bool {
    let is_selected = domain.service.is_empty() || domain.service == service.name;
    let mut routes = service.spec.iter().flat_map(|spec| &spec.routes);
    is_selected && routes.any(|route| route.host == domain.host && route.port == domain.port)
}
