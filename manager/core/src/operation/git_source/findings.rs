//! Reviews and records what a sync has found out about its project.
//!
//! Release 0.2 delivered fewer variables and files. A stack may depend on that, as when it has
//! encrypted its data with a committed placeholder. Its source therefore lacks `has_current_rules`
//! until a sync finds no differences, or a user approves them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::Feature;
use shoal_proto::api::git_source::GENERATED_FILE;
use shoal_proto::v1::{
    ComposeProject, DeployStackRequest, GitSourceState, GitSync, IneffectiveSetting, ServiceSpec,
};

use super::queue;
use crate::clock_random::Context;
use crate::store::text::{MAX_NAME_LEN, truncate};
use crate::store::{GitSource, Store, cluster_protocol};

/// Maximum number of findings of each kind that a source lists.
const MAX_LISTED: usize = 100;
/// Maximum length in bytes of a description.
const MAX_DESCRIPTION_LEN: usize = 512;

/// Returns whether all managers store the fields of [`Feature::GitProjectSettings`].
pub(super) fn is_active(store: &Store) -> bool {
    Feature::GitProjectSettings.is_in(cluster_protocol(store))
}

/// Returns whether the deployed commit has yet to be compared with what the current rules make of it.
#[must_use]
pub fn needs_rules_check(store: &Store, source: &GitSource) -> bool {
    !source.status.has_current_rules
        && is_active(store)
        && source.state() == GitSourceState::Synced
        && !checks_rules(source)
}

/// Queues a sync of the deployed commit, so that the status names the differences before the next push.
pub(super) fn queue_rules_check(source: &mut GitSource, context: &Context<'_>) {
    let commit = source.status.sync.as_ref().and_then(|sync| sync.commit.clone());
    source.choices = Default::default();
    queue(source, GitSync { commit, checks_rules: true, ..GitSync::default() }, context);
}

/// Returns whether only the upgrade has caused the latest sync, which must change nothing by itself.
pub(super) fn checks_rules(source: &GitSource) -> bool {
    source.status.sync.as_ref().is_some_and(|sync| sync.checks_rules)
}

/// Returns a note for the cluster's status if the source holds differences.
pub(super) fn status_note(source: &GitSource) -> Option<String> {
    let (first, others) = source.status.rule_differences.split_first()?;
    let stack = &source.status.stack;
    let more = match others.len() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!(
        "stack {stack} keeps the environment and files of release 0.2 until you approve that a sync \
         {first}{more}; see `ctl stack source inspect {stack}`"
    ))
}

/// Describes the findings of a sync that need approval.
pub(super) fn consequences(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
) -> Vec<String> {
    let mut found = rule_differences(store, source, request);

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
            "loses the value of variable {name}; to keep it, run \"ctl stack \
             source update {stack} --var {name}=VALUE\""
        ));
    }
    found
}

/// Returns the variables that the source no longer stores, and whose value a service loses although
/// no file reads them as empty: a placeholder takes its place, or it came through `env_file`.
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
        !is_kept && !value.is_empty()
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

fn is_generated(project: &ComposeProject) -> bool {
    project.compose_files.first().is_some_and(|name| name == GENERATED_FILE)
}

fn rule_differences(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
) -> Vec<String> {
    let Some(findings) = &request.git_findings else { return Vec::new() };
    if source.status.has_current_rules || store.stack_by_name(&source.status.stack).is_none() {
        return Vec::new();
    }

    let all = &findings.rule_differences;
    let mut listed: Vec<String> =
        all.iter().take(MAX_LISTED).map(|text| one_line(text, MAX_DESCRIPTION_LEN)).collect();
    if all.len() > MAX_LISTED {
        listed.push("has further differences from what release 0.2 deployed".to_owned());
    }
    listed
}

/// Records the findings of a sync that waits for approval.
pub(super) fn record(store: &Store, source: &mut GitSource, request: &DeployStackRequest) {
    if !is_active(store) {
        return;
    }
    source.status.rule_differences = rule_differences(store, source, request);

    let settings = request.git_findings.iter().flat_map(|found| &found.ineffective_settings);
    let bounded = settings.take(MAX_LISTED).map(|setting| IneffectiveSetting {
        kind: setting.kind,
        name: one_line(&setting.name, MAX_NAME_LEN),
        description: one_line(&setting.description, MAX_DESCRIPTION_LEN),
    });
    source.status.ineffective_settings = bounded.collect();
}

/// Records the findings of a sync that is deployed. From then on, the stack follows the current rules.
pub(super) fn record_deploy(store: &Store, source: &mut GitSource, request: &DeployStackRequest) {
    source.status.has_current_rules |= is_active(store);
    record(store, source, request);
}

/// Bounds a text that a repository can influence.
fn one_line(text: &str, max_len: usize) -> String {
    truncate(text, max_len).replace(char::is_control, " ")
}
