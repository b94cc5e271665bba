//! Derives the source of a preview from its parent.
//!
//! A preview gets what it needs to fetch and to report, and none of the parent's values. Every field is
//! named, so that it inherits no setting that a later release adds.

use std::collections::BTreeMap;

use shoal_proto::api::git_source::{PREVIEW_HOST_VARIABLE, PREVIEW_URL_VARIABLE};
use shoal_proto::api::grant::{CONSTRAINT_PREFIX, SUBMODULE_PREFIX};
use shoal_proto::v1::{GitPreview, GitSecrets, GitSourceSpec};

use super::settings::{data_stack, is_production_file, is_production_secret};
use super::{BRANCH_PREFIX, names, settings_of};
use crate::clock_random::Context;
use crate::git_source::additions::DOMAIN_GRANT;
use crate::git_source::{blank, cancel, commit_status, copy_credentials, machine};
use crate::store::{GitSource, Store};

/// The kinds of the parent's grants that a preview keeps: its limits, the repository's own parts, and
/// the service that protects its routes.
const INHERITED_GRANTS: [&str; 3] = [CONSTRAINT_PREFIX, SUBMODULE_PREFIX, "auth="];
const TASK_QUOTA: &str = "quota-tasks=100";

/// Returns the source of a new preview, which is about to sync `commit`.
pub(super) fn create(
    store: &Store,
    parent: &GitSource,
    branch: &str,
    commit: &str,
    context: &mut Context<'_>,
) -> GitSource {
    let parent_name = &parent.status.stack;
    let name = loop {
        let name = names::stack(parent_name, branch, context.bits() as u32);
        if store.stack_by_name(&name).is_none() && store.git_source(&name).is_none() {
            break name;
        }
    };

    let mut source = blank(&name, context);
    source.status.configured_by = parent.user();
    // No webhook is meant for a preview, and an empty secret would accept any.
    source.secrets.webhook_secret = format!("{:032x}", context.bits());
    source.status.preview = Some(GitPreview {
        parent: parent_name.clone(),
        parent_id: parent.id.to_string(),
        branch: branch.to_owned(),
        ..GitPreview::default()
    });

    refresh(store, parent, &mut source, context);
    let generation = source.status.generation;
    machine::record_poll(&mut source, generation, &Ok(commit.to_owned()), context);
    source
}

/// Applies the present settings of `parent` to the source of its preview.
pub(super) fn refresh(
    store: &Store,
    parent: &GitSource,
    source: &mut GitSource,
    context: &Context<'_>,
) {
    let old = source.clone();
    let Some((settings, preview)) = settings_of(parent).zip(source.status.preview.as_mut()) else {
        return;
    };
    preview.host = names::host(&preview.parent, &preview.branch, &settings.domain);
    preview.has_deployers_url = parent.owner.is_some();
    let has_new_network =
        std::mem::replace(&mut preview.outbound, settings.outbound) != settings.outbound;
    let host = preview.host.clone();

    // Only the first deploy copies data, so the choice follows the parent until then.
    let data = data_stack(store, parent).map(|stack| stack.spec.name.clone()).unwrap_or_default();
    let has_new_data = preview.data != data && store.stack_by_name(&old.status.stack).is_none();
    if has_new_data {
        preview.data = data;
        source.secrets.variables.clear();
        source.secrets.files.clear();
    }

    source.spec = spec(&parent.spec, &preview.branch);
    source.status.domains.clone_from(&parent.status.domains);
    source.status.grants = grants(parent, &host);
    copy_credentials(parent, source);
    commit_status::copy(parent, source);

    inherit(store, parent, &settings.inherit, &mut source.secrets);
    source.secrets.variables.extend(own_variables(store, parent, &host));
    source
        .secrets
        .variables
        .retain(|name, value| !is_production_secret(store, parent, name, value));
    source.secrets.files.retain(|_, content| !is_production_file(store, parent, content));

    let has_new_settings = (&source.spec, &source.status.domains, &source.status.grants)
        != (&old.spec, &old.status.domains, &old.status.grants);
    let has_new_values = (&source.secrets.variables, &source.secrets.files)
        != (&old.secrets.variables, &old.secrets.files);
    if has_new_settings || has_new_values || has_new_network || has_new_data {
        source.status.generation += 1;
        cancel(source, context);
    }
}

fn spec(parent: &GitSourceSpec, branch: &str) -> GitSourceSpec {
    let parent = parent.clone();
    GitSourceSpec {
        url: parent.url,
        reference: format!("{BRANCH_PREFIX}{branch}"),
        directory: parent.directory,
        compose_files: parent.compose_files,
        env_files: parent.env_files,
        profiles: parent.profiles,
        username: parent.username,
        ca_pem: parent.ca_pem,
        host_keys: parent.host_keys,
        // The parent's polls also find the commits of its previews.
        poll_interval: Some(Default::default()),
        require_approval: false,
        prune: Some(true),
        monitor: None,
        timeout: parent.timeout,
        fetch_limit_bytes: parent.fetch_limit_bytes,
        build_nodes: parent.build_nodes,
    }
}

fn grants(parent: &GitSource, host: &str) -> Vec<String> {
    let mut grants = parent.status.grants.clone();
    grants.retain(|grant| INHERITED_GRANTS.iter().any(|kind| grant.starts_with(kind)));
    grants.extend([
        format!("{DOMAIN_GRANT}{host}"),
        format!("{DOMAIN_GRANT}*-{host}"),
        TASK_QUOTA.to_owned(),
    ]);
    grants
}

/// Leaves `secrets` with the variables and files that `names` selects in the source of the data. A value
/// that the preview already has stays, because its copy of the data expects that one.
fn inherit(store: &Store, parent: &GitSource, names: &[String], secrets: &mut GitSecrets) {
    secrets.variables.retain(|name, _| names.contains(name));
    secrets.files.retain(|path, _| names.contains(path));

    let data = data_stack(store, parent).and_then(|stack| store.git_source(&stack.spec.name));
    let Some(data) = data else { return };
    for name in names {
        if let Some(value) = data.secrets.variables.get(name) {
            secrets.variables.entry(name.clone()).or_insert_with(|| value.clone());
        }
        if let Some(content) = data.secrets.files.get(name) {
            secrets.files.entry(name.clone()).or_insert_with(|| content.clone());
        }
    }
}

/// Returns the variables that `parent` stores for previews, with the address of `host` in their values.
fn own_variables(store: &Store, parent: &GitSource, host: &str) -> BTreeMap<String, String> {
    let url = names::base_url(store, host);
    let mut variables = parent.secrets.preview_variables.clone();
    for value in variables.values_mut() {
        *value = value
            .replace(&format!("${{{PREVIEW_HOST_VARIABLE}}}"), host)
            .replace(&format!("${{{PREVIEW_URL_VARIABLE}}}"), &url);
    }
    variables
}
