//! Reviews and records what a sync has found out about its project.
//!
//! Release 0.2 delivered fewer variables and files. A stack may depend on that, as when it has
//! encrypted its data with a committed placeholder. Its source therefore lacks `has_current_rules`
//! until a sync finds no differences, or a user approves them.

use shoal_proto::Feature;
use shoal_proto::api::git_source::GENERATED_FILE;
use shoal_proto::v1::{
    DeployStackRequest, GitSourceState, GitSync, IneffectiveSetting, StackSource,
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

/// Describes the findings of a sync that need approval.
pub(super) fn consequences(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
) -> Vec<String> {
    let mut found = rule_differences(source, request);

    let revision = store.latest_revision(&source.status.stack);
    let deployed = revision.and_then(|revision| revision.source.as_ref());
    if let Some((old, new)) = deployed.zip(request.source.as_ref()) {
        let (generated, committed) = ("the file for its Dockerfile", "its own compose file");
        match (is_generated(old), is_generated(new)) {
            (true, false) => found.push(format!("deploys {committed} instead of {generated}")),
            (false, true) => found.push(format!("deploys {generated} instead of {committed}")),
            _ => {}
        }
    }
    found
}

fn is_generated(source: &StackSource) -> bool {
    let first = source.project.as_ref().and_then(|project| project.compose_files.first());
    first.is_some_and(|name| name == GENERATED_FILE)
}

fn rule_differences(source: &GitSource, request: &DeployStackRequest) -> Vec<String> {
    let Some(findings) = &request.git_findings else { return Vec::new() };
    if source.status.has_current_rules {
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
    source.status.rule_differences = rule_differences(source, request);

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
