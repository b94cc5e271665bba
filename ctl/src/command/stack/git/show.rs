//! Describes one Git source.

use clap::Args;
use shoal_proto::ByteSize;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::{
    GetGitSourceResponse, GetIngressRequest, GitCommit, GitMissingInputs, GitPreview, GitSource,
    GitSourceState, SetGitSourceRequest,
};

use super::settings::{format_domain, location};
use super::{Overview, follow, forge, get, host_keys, review, sources};
use crate::client::Client;
use crate::ui::detail_view::DetailView;
use crate::ui::{output, time};

const MAX_SUBJECT_WIDTH: usize = 72;
const REMOVING: &str = "removing";

#[derive(Debug, Args)]
pub(crate) struct Webhook {
    /// Stack name
    stack: String,
    /// Replace the secret
    #[arg(long)]
    rotate: bool,
    /// Print only the secret
    #[arg(short, long)]
    quiet: bool,
}

impl Webhook {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<()> {
        let Self { stack, rotate, quiet } = self;
        if rotate {
            let request = SetGitSourceRequest {
                stack: stack.clone(),
                rotate_webhook_secret: true,
                ..SetGitSourceRequest::default()
            };
            sources(client).set_git_source(request).await?;
        }

        let secret = get(client, &stack).await?.webhook_secret;
        anyhow::ensure!(
            !secret.is_empty(),
            "permission denied: the webhook secret needs the deployer role for stack {stack}"
        );
        if quiet {
            return output::line(secret);
        }

        let public =
            client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner().public_url;
        let origin = if public.is_empty() { "https://MANAGER:PORT" } else { &public };
        output::line(format!("URL:    {origin}/hooks/git/{stack}"))?;
        output::line(format!("Secret: {secret}"))?;
        if public.is_empty() {
            output::note(
                "Use the address of any manager that runs with --api-listen, or give the cluster a \
                 domain with \"ctl dashboard publish HOST\".",
            );
        }
        Ok(())
    }
}

pub(super) fn short_id(commit: Option<&GitCommit>) -> &str {
    commit.map_or("", GitCommit::short_id)
}

/// Formats a commit as `ID (SUBJECT)`.
pub(super) fn commit(commit: Option<&GitCommit>) -> String {
    match commit.map_or("", |commit| &commit.subject) {
        "" => short_id(commit).to_owned(),
        subject => {
            format!("{} ({})", short_id(commit), output::truncate(subject, MAX_SUBJECT_WIDTH))
        }
    }
}

/// Returns the location of a source. It omits the ref of a follower, which has no effect, and that of
/// a preview, whose branch is shown beside it.
pub(super) fn repository(source: &GitSource) -> String {
    let mut spec = source.spec.clone().unwrap_or_default();
    if source.follow.is_some() || source.preview.is_some() {
        spec.reference.clear();
    }
    location(&spec)
}

/// Returns why `source` is being removed, if it is such a preview.
pub(super) fn removal_reason(source: &GitSource) -> Option<&str> {
    source.preview.as_ref().map(|preview| &*preview.removal).filter(|reason| !reason.is_empty())
}

pub(super) fn state(source: &GitSource) -> &'static str {
    if removal_reason(source).is_some() { REMOVING } else { source.state().label() }
}

/// Returns the state of a source, with the commit that the state refers to.
pub(crate) fn summary(source: &GitSource) -> String {
    if removal_reason(source).is_some() {
        return REMOVING.to_owned();
    }
    let sync = source.sync.as_ref().filter(|sync| sync.state == source.state);
    let id = short_id(sync.and_then(|sync| sync.commit.as_ref()));
    format!("{id} {}", source.state().label()).trim().to_owned()
}

/// Describes the state of a source, with the next step if the user must act.
pub(super) fn explain(source: &GitSource) -> String {
    if let Some(reason) = removal_reason(source) {
        return format!("the preview is being removed, because {reason}");
    }

    let stack = &source.stack;
    let sync = source.sync.clone().unwrap_or_default();
    let commit = commit(sync.commit.as_ref());
    let error = &sync.error;

    match source.state() {
        GitSourceState::Unspecified | GitSourceState::Pending => {
            "a sync is about to start".to_owned()
        }
        GitSourceState::Building => format!("building commit {commit}"),
        GitSourceState::Deploying => format!("deploying commit {commit}"),
        GitSourceState::Synced if sync.unchanged => format!(
            "commit {commit} changes none of the stack's inputs, so revision {} and any manual \
             changes stay",
            sync.revision
        ),
        GitSourceState::Synced if !sync.verdicts.is_empty() => {
            let warnings: Vec<String> = sync.verdicts.iter().map(ToString::to_string).collect();
            format!(
                "commit {commit} is deployed as revision {}; {}",
                sync.revision,
                warnings.join("; ")
            )
        }
        GitSourceState::Synced if !sync.already_failing.is_empty() => format!(
            "commit {commit} is deployed as revision {}; already failing before it: {}",
            sync.revision,
            sync.already_failing.join(", ")
        ),
        GitSourceState::Synced => {
            format!("commit {commit} is deployed as revision {}", sync.revision)
        }
        GitSourceState::AwaitingApproval => match &sync.missing {
            Some(missing) => {
                let advice = approve_advice(stack, sync.commit_id(), missing);
                format!("commit {commit} {}\n{advice}", missing.describe(stack))
            }
            None => format!("commit {commit} waits for \"ctl stack source approve {stack}\""),
        },
        GitSourceState::Failed if sync.rolled_back => {
            format!("commit {commit} failed and was rolled back: {error}")
        }
        GitSourceState::Failed => format!("commit {commit} failed: {error}"),
        GitSourceState::Rejected => format!("commit {commit} was rejected by {}", sync.reviewed_by),
        GitSourceState::Retrying => {
            format!("commit {commit} will be tried again{}: {error}", next_attempt(source))
        }
        GitSourceState::Canceled if !error.is_empty() => format!(
            "the sync of commit {commit} has ended ({error}); repeat it with \"ctl stack sync {stack}\""
        ),
        GitSourceState::Canceled => format!(
            "another change canceled the sync of commit {commit}; repeat it with \"ctl stack sync {stack}\""
        ),
        GitSourceState::Suspended => format!(
            "syncing is suspended ({}); continue with \"ctl stack source resume {stack}\"",
            source.suspension
        ),
        GitSourceState::Held => format!("the sync is postponed because {}", source.hold),
        GitSourceState::Unreachable => source.poll_error.clone(),
    }
}

/// Describes the next attempt of a sync, with a leading space.
fn next_attempt(source: &GitSource) -> String {
    let Some((at, sync)) = source.retry_at.as_ref().zip(source.sync.as_ref()) else {
        return String::new();
    };
    format!(" {} (attempt {} of {})", time::relative(at), sync.attempts + 1, source.max_attempts)
}

/// Names the command that answers what the commit `id` lacks.
fn approve_advice(stack: &str, id: &str, missing: &GitMissingInputs) -> String {
    let command = format!("ctl stack source approve {stack}");
    if missing.lacks_values() || missing.grants.is_empty() {
        return format!("To answer on a terminal, run \"{command}\"");
    }

    let named = missing.grants.iter().filter(|needed| needed.must_be_named);
    // The commit chooses the path of a grant, and an admin pastes the command into a shell.
    let words = named.filter_map(|needed| shlex::try_quote(&needed.grant).ok());
    let flags: Vec<String> = words.map(|word| format!(" --grant {word}")).collect();
    format!(
        "To accept this list, run \"{command} --commit {id} --accept-grants{}\"",
        flags.concat()
    )
}

/// Implements `ctl stack source inspect`.
pub(super) fn inspect(found: GetGitSourceResponse, overview: &Overview) -> anyhow::Result<()> {
    let source = found.source.unwrap_or_default();
    let spec = source.spec.clone().unwrap_or_default();
    let duration =
        |value: Option<ProtoDuration>| value.map(|value| value.to_string()).unwrap_or_default();

    let mut page = DetailView::default();
    page.field("Stack", &source.stack);
    page.field("Repository", repository(&source));
    page.field("Edited by", source.edited_by.join(", "));
    page.field("State", state(&source));
    page.field("Detail", overview.removal(&source).unwrap_or_else(|| explain(&source)));
    page.field("Deployed", commit(source.deployed.as_ref()));
    if let Some(followed) = &source.follow {
        follow::describe(&mut page, followed);
    }
    if let Some(preview) = &source.preview {
        describe_preview(&mut page, preview);
    }

    if is_polled(&source) {
        page.field("Last poll", found.polled_at.as_ref().map(time::relative).unwrap_or_default());
        page.field("Poll interval", duration(spec.poll_interval));
    }
    if source.preview.is_none() {
        let changes = if spec.require_approval { "every change" } else { "risky changes" };
        page.field("Approval", changes);
    }

    page.field("Prune", spec.prune.map(|prune| prune.to_string()).unwrap_or_default());
    page.field("Timeout", duration(spec.timeout));
    page.field("Monitor", duration(spec.monitor));
    let fetch_limit = spec.fetch_limit_bytes.map(|bytes| ByteSize(bytes).to_string());
    page.field("Fetch limit", fetch_limit.unwrap_or_default());
    page.field("Build nodes", spec.build_constraints().join(" and "));

    page.field("Configured by", &source.configured_by);
    page.field("User", &spec.username);
    page.field("Token", if source.has_token { "stored" } else { "" });
    page.field("Commit statuses", source.forge.as_ref().map(forge::describe).unwrap_or_default());
    page.field("CA", if spec.ca_pem.is_empty() { "" } else { "private" });
    page.field("Deploy key", &source.deploy_key);
    page.list("Host keys", spec.host_keys.iter().map(|key| host_keys::describe(key)));

    page.list("Compose files", spec.compose_files);
    page.field("Override file", if source.has_override_file { "stored" } else { "" });
    page.list("Domains", source.domains.iter().map(format_domain));
    page.list("Env files", spec.env_files);
    page.list("Profiles", spec.profiles);
    page.list("Variables", source.variables.clone());
    page.list("Secret files", source.secret_files.clone());
    page.list("Grants", grants(&source));
    let ineffective = source.ineffective_settings.iter().map(|found| found.description.clone());
    page.list("No effect", ineffective);
    overview.describe_previews(&mut page, &source);
    output::lines(&page.into_text())?;

    let waiting = source.sync.filter(|sync| sync.state() == GitSourceState::AwaitingApproval);
    if let Some(sync) = waiting.filter(|sync| found.plan.is_some() || !sync.consequences.is_empty())
    {
        output::line("")?;
        review::print(&sync, found.plan.as_ref())?;
    }
    Ok(())
}

/// Returns whether the leader polls the repository for `source`. A follower gets its commits from the
/// followed stack, and a preview from its parent's polls.
fn is_polled(source: &GitSource) -> bool {
    source.previews.is_some() || (source.follow.is_none() && source.preview.is_none())
}

fn describe_preview(page: &mut DetailView, preview: &GitPreview) {
    page.field("Preview of", &preview.parent);
    page.field("Branch", &preview.branch);
    page.field("URL", &preview.url);
    page.field("Data from", &preview.data);
    page.field("Outbound connections", if preview.outbound { "allowed" } else { "blocked" });
    page.field("Last push", preview.pushed_at.as_ref().map(time::relative).unwrap_or_default());
}

/// Lists the grants of `source`, and marks those that its stack does not need.
fn grants(source: &GitSource) -> Vec<String> {
    let describe = |grant: &String| {
        if source.unused_grants.contains(grant) {
            format!("{grant} (unused by the deployed stack)")
        } else {
            grant.clone()
        }
    };
    source.grants.iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_grants_are_marked() {
        let source = GitSource {
            grants: vec!["port=80".to_owned(), "port=81".to_owned()],
            unused_grants: vec!["port=81".to_owned()],
            ..GitSource::default()
        };
        assert_eq!(grants(&source), ["port=80", "port=81 (unused by the deployed stack)"]);
    }
}
