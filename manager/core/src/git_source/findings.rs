//! Reviews and records what a sync has found out about its project.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::api::git_source::GENERATED_FILE;
use shoal_proto::text::secret::is_secret;
use shoal_proto::v1::{ComposeProject, DeployStackRequest, IneffectiveSetting, ServiceSpec};

use crate::store::text::{MAX_NAME_LEN, truncate};
use crate::store::{GitSource, Store};

/// Maximum number of findings of each kind that a source lists.
const MAX_LISTED: usize = 100;
/// Maximum length in bytes of a description.
const MAX_DESCRIPTION_LEN: usize = 512;

/// Describes the findings of a sync that need approval.
pub(super) fn consequences(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
) -> Vec<String> {
    let mut found = Vec::new();
    let revision = store.latest_revision(&source.status.stack);
    let deployed = revision.and_then(|revision| revision.source.as_ref()?.project.as_ref());
    let submitted = request.source.as_ref().and_then(|source| source.project.as_ref());
    let Some((old, new)) = deployed.zip(submitted) else { return found };

    let (generated, committed) = ("only the repository's Dockerfile", "a compose file");
    match (is_generated(old), is_generated(new)) {
        (true, false) => found.push(format!("deploys {committed} instead of {generated}")),
        (false, true) => found.push(format!("deploys {generated} instead of {committed}")),
        _ => {}
    }

    let stack = &source.status.stack;
    for name in replaced_variables(store, source, request, [old, new]).into_iter().take(MAX_LISTED)
    {
        found.push(format!(
            "loses the value of variable {name}; to keep it, store it with the Git source (\"ctl \
             stack source update {stack} --var {name}=VALUE\")"
        ));
    }
    found
}

/// Returns the secret variables that the source no longer stores, and whose value a service loses
/// although no file reads them as empty: a placeholder takes its place, or it came through `env_file`.
fn replaced_variables<'a>(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
    [old, new]: [&'a ComposeProject; 2],
) -> BTreeSet<&'a str> {
    let mut lost: BTreeMap<&str, &str> =
        old.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    lost.retain(|name, value| {
        let is_kept =
            new.variables.contains_key(*name) || source.secrets.variables.contains_key(*name);
        !is_kept && !value.is_empty() && is_secret(name, value)
    });
    let stack = store.stack_by_name(&source.status.stack);
    let Some(stack) = stack.filter(|_| !lost.is_empty()) else { return BTreeSet::new() };

    // A sync lists the stored variables in the project's `.env`, one name on each line.
    let texts = old.files.iter().filter_map(|file| std::str::from_utf8(&file.content).ok());
    let listed: BTreeSet<&str> = texts.flat_map(str::lines).collect();

    let mut replaced = BTreeSet::new();
    for service in store.stack_services(stack.id) {
        let declared = request.spec.iter().flat_map(|spec| &spec.services);
        let mut specs = declared.filter_map(|declared| declared.spec.as_ref());
        let Some(spec) = specs.find(|spec| spec.name == service.spec.name) else { continue };
        let [before, after] = [environment(&service.spec), environment(spec)];

        for (name, value) in &lost {
            let is_replaced = match after.get(name) {
                Some(other) => other != value && !other.is_empty(),
                None => listed.contains(name),
            };
            if is_replaced && before.get(name) == Some(value) {
                replaced.insert(*name);
            }
        }
    }
    replaced
}

fn environment(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    spec.task().container().env.iter().filter_map(|entry| entry.split_once('=')).collect()
}

pub(super) fn is_generated(project: &ComposeProject) -> bool {
    project.compose_files.first().is_some_and(|name| name == GENERATED_FILE)
}

/// Records the findings of a sync that is deployed, or waits for approval.
pub(super) fn record(source: &mut GitSource, request: &DeployStackRequest) {
    let settings = request.git_findings.iter().flat_map(|found| &found.ineffective_settings);
    let bounded = settings.take(MAX_LISTED).map(|setting| IneffectiveSetting {
        kind: setting.kind,
        name: one_line(&setting.name, MAX_NAME_LEN),
        description: one_line(&setting.description, MAX_DESCRIPTION_LEN),
    });
    source.status.ineffective_settings = bounded.collect();
}

/// Bounds a text that a repository can influence.
fn one_line(text: &str, max_len: usize) -> String {
    truncate(text, max_len).replace(char::is_control, " ")
}
