//! Decides whether a commit may be built, and takes the answers to what it lacks.
//!
//! A sync asks before it runs or writes anything. It waits if grants, variables or files are missing,
//! or if its source requires approval and it would change something. [`super::submit`] reviews the
//! finished deploy again, because some consequences depend on the images.

use std::collections::BTreeSet;

use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    DeployStackRequest, GitMissingInputs, GitSourceState, GitSyncPreview, MissingGrant,
    ReviewGitSyncRequest, SetGitSourceRequest, StackPlan,
};

use super::submit::{bounded, find_consequences, stack_name, syncing};
use super::{Caller, SourceError, branches, edit, enter, findings, follow};
use crate::access::{Policy, missing_grants};
use crate::clock_random::Context;
use crate::deploy::DeploySummary;
use crate::stack::history::{self, PlanOptions};
use crate::store::text::truncate;
use crate::store::{Changes, GitSource, Store};

/// Maximum number of variables, and of files, that a source lists.
const MAX_LISTED: usize = 100;
/// Maximum length in bytes of a text in the list.
const MAX_ITEM_LEN: usize = 512;

/// The changes that a commit would make, with placeholders for its new images and missing values.
pub struct Draft {
    /// The summary of the deploy.
    pub summary: DeploySummary,
    /// The change set, which is never committed.
    pub changes: Changes,
}

/// The decisions that a user must make before a commit is built.
#[derive(Debug, Clone, Default)]
pub struct Question {
    missing: Option<GitMissingInputs>,
    consequences: Vec<String>,
    /// Unset while variables or files are missing.
    plan: Option<StackPlan>,
}

/// Returns the question for which the sync must wait, if there is one. `draft` is `None` if no
/// changes can be computed without the missing values.
///
/// # Errors
/// Fails if the sync may no longer deploy, or needs a permission that no grant gives.
pub fn review(
    store: &Store,
    request: &DeployStackRequest,
    preview: &GitSyncPreview,
    mut draft: Option<Draft>,
    context: &mut Context<'_>,
) -> Result<Option<Question>, SourceError> {
    let source = syncing(store, request)?;
    let missing = find_missing(store, &source, preview, draft.as_mut())?;
    if let Some(branch) = &source.status.preview {
        branches::check_data(store, &source.status.stack, branch)?;
        return branches::check_complete(branch, &missing).map(|()| None);
    }

    let asks_for_unset = source.choices.ask_for_unset_variables && !missing.variables.is_empty();
    let needs_answers = missing.prevents_deploy() || asks_for_unset;
    let is_reviewed = source.status.sync.as_ref().is_some_and(|sync| !sync.reviewed_by.is_empty());
    let needs_approval = source.spec.require_approval && !is_reviewed;
    if !needs_answers && !needs_approval {
        return Ok(None);
    }

    let mut question = Question::default();
    let mut has_effect = true;
    if let Some(draft) = draft.filter(|_| !missing.lacks_values()) {
        let (consequences, warnings) =
            find_consequences(store, &source, request, None, &draft.changes)?;
        let updates_services = !draft.summary.updated.is_empty();
        let mut plan = plan(store, &source, request, preview, draft, context)?;
        plan.warnings.extend(warnings);

        has_effect = updates_services
            || !consequences.is_empty()
            || !plan.changes.is_empty()
            || !preview.builds.is_empty();
        question.consequences = consequences;
        question.plan = Some(bounded(plan));
    }

    question.missing = needs_answers.then_some(missing);
    Ok((needs_answers || has_effect).then_some(question))
}

/// Adds the missing grants to the variables, files and image grants that the sync has reported.
fn find_missing(
    store: &Store,
    source: &GitSource,
    preview: &GitSyncPreview,
    draft: Option<&mut Draft>,
) -> Result<GitMissingInputs, SourceError> {
    let mut missing = preview.missing.clone().unwrap_or_default();
    let reported = std::mem::take(&mut missing.grants);
    missing.grants = match draft {
        None => Vec::new(),
        Some(draft) => match missing_grants(store, source, &preview.builds, &mut draft.changes) {
            // A placeholder may have caused the denial.
            Err(_) if missing.lacks_values() => Vec::new(),
            found => found?,
        },
    };
    add_image_grants(source, reported, &mut missing.grants);
    if missing.lacks_values() {
        missing.grants.retain(|grant| !may_depend_on_placeholder(grant));
    }

    limit_size(&mut missing);
    Ok(missing)
}

/// Adds the `reported` grants for images to `grants`. Only a node knows whose image a name refers to.
fn add_image_grants(
    source: &GitSource,
    reported: Vec<MissingGrant>,
    grants: &mut Vec<MissingGrant>,
) {
    for needed in reported.into_iter().take(MAX_LISTED) {
        let is_for_image = needed.grant.starts_with("image=") && needed.grant.len() <= MAX_ITEM_LEN;
        let is_known = source.status.grants.contains(&needed.grant)
            || grants.iter().any(|known| known.grant == needed.grant);
        if is_for_image && !is_known {
            grants.push(needed);
        }
    }
}

fn may_depend_on_placeholder(needed: &MissingGrant) -> bool {
    let has_placeholder = |text: &str| text.contains(GitMissingInputs::PLACEHOLDER);
    has_placeholder(&needed.grant)
        || has_placeholder(&needed.reason)
        || needed.grant.starts_with("quota-")
}

/// Bounds the texts that a repository can influence.
fn limit_size(missing: &mut GitMissingInputs) {
    missing.variables.sort_by_key(|variable| !variable.required);
    missing.variables.truncate(MAX_LISTED);
    missing.files.truncate(MAX_LISTED);

    let reasons = missing.grants.iter_mut().map(|grant| &mut grant.reason);
    let variables =
        missing.variables.iter_mut().flat_map(|variable| [&mut variable.name, &mut variable.hint]);
    for text in reasons.chain(variables).chain(&mut missing.files) {
        *text = truncate(text, MAX_ITEM_LEN).replace(char::is_control, " ");
    }
}

fn plan(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
    preview: &GitSyncPreview,
    Draft { summary, changes }: Draft,
    context: &mut Context<'_>,
) -> Result<StackPlan, SourceError> {
    let options = PlanOptions { source: request.source.as_ref(), reveal: false };
    let planned = history::plan(store, stack_name(request), options, summary, context, &changes)?;

    let mut plan = planned.plan.unwrap_or_default();
    follow::describe(store, source, &mut plan);
    follow::describe_builds(source, request, &mut plan);

    let services = request.spec.iter().flat_map(|spec| &spec.services);
    let specs = services.flat_map(|service| &service.spec);
    let images = specs.map(|spec| spec.task().container().image.as_str());
    let promoted = images.filter(|image| source.promotes(image)).map(image_name::without_digest);
    let promoted: BTreeSet<&str> = promoted.collect();
    let tags = preview.builds.iter().filter_map(|build| build.tags.first());
    for tag in tags.filter(|tag| !promoted.contains(tag.as_str())) {
        let tag = truncate(tag, MAX_ITEM_LEN);
        plan.notes.push(format!("image {tag} is built after the approval; its digest is unknown"));
    }
    Ok(plan)
}

fn incomplete(source: &GitSource, missing: GitMissingInputs) -> SourceError {
    SourceError::Incomplete { stack: source.status.stack.clone(), missing: Box::new(missing) }
}

/// Makes the sync that has sent `request` wait for the answer to `question`.
///
/// # Errors
/// Fails if the sync may no longer deploy.
pub fn ask(
    store: &Store,
    request: &DeployStackRequest,
    question: &Question,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), SourceError> {
    let mut source = syncing(store, request)?;
    let sync = enter(&mut source, GitSourceState::AwaitingApproval, context);
    sync.missing.clone_from(&question.missing);
    sync.consequences.clone_from(&question.consequences);
    sync.reviewed_by.clear();

    source.plan.clone_from(&question.plan);
    if question.plan.is_some() {
        findings::record(&mut source, request);
    }
    changes.update(context, source);
    Ok(())
}

/// Stores the answers of an approval in `source`, whose sync waits. Returns whether the plan that the
/// reviewer has seen still holds, so that the approval covers it.
///
/// # Errors
/// Fails if the caller may not give an answer, or something that is required remains missing.
pub(super) fn answer(
    store: &Store,
    source: &mut GitSource,
    request: &ReviewGitSyncRequest,
    caller: Caller<'_>,
) -> Result<bool, SourceError> {
    let missing = source.status.sync.as_ref().and_then(|sync| sync.missing.clone());
    let mut missing = missing.unwrap_or_default();

    let mut add_grants = request.add_grants.clone();
    if request.accept_grants {
        let accepted = missing.grants.iter().filter(|grant| !grant.must_be_named);
        add_grants.extend(accepted.map(|grant| grant.grant.clone()));
    }
    let answers = SetGitSourceRequest {
        stack: request.stack.clone(),
        add_grants,
        trust_edits: request.trust_edits,
        set_variables: request.set_variables.clone(),
        set_secret_files: request.set_secret_files.clone(),
        ..SetGitSourceRequest::default()
    };
    edit::add_answers(store, source, &answers, caller)?;
    source.choices.ask_for_unset_variables = false;

    remove_answered(store, source, &mut missing, request);
    if missing.prevents_deploy() {
        return Err(incomplete(source, missing));
    }
    Ok(request.set_variables.is_empty() && request.set_secret_files.is_empty())
}

/// Removes from `missing` what `request` has given to `source`.
fn remove_answered(
    store: &Store,
    source: &GitSource,
    missing: &mut GitMissingInputs,
    request: &ReviewGitSyncRequest,
) {
    let access = source.access();
    let policy = Policy::new(store, &access);
    missing
        .grants
        .retain(|grant| policy.require_all(std::slice::from_ref(&grant.grant), "").is_err());
    missing.variables.retain(|variable| !request.set_variables.contains_key(&variable.name));
    // Stored variables supply the project's `.env`. If it is another one, the next sync asks again.
    let is_supplied =
        |path: &str| !request.set_variables.is_empty() && path.rsplit('/').next() == Some(".env");
    missing.files.retain(|path| !source.secrets.files.contains_key(path) && !is_supplied(path));
}
