//! The options and the output for a source that follows another stack.

use anyhow::{Context, ensure};
use clap::Args;
use shoal_proto::v1::{GitFollow, GitFollowSettings, GitSource};

use super::settings::{HEADING, replace_list};
use super::show;
use crate::ui::detail_view::DetailView;

#[derive(Debug, Default, PartialEq, Args)]
pub(super) struct FollowArgs {
    /// Deploy each commit that STACK has deployed successfully, with its images, instead of a branch
    /// or tag; "" stops following. A new source is also --like STACK; only for admins
    #[arg(long, value_name = "STACK", help_heading = HEADING)]
    follow: Option<String>,

    /// Build this service although the source follows a stack, because its build arguments differ;
    /// replaces the stored list, and "" empties it; only for admins
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    rebuild: Vec<String>,
}

impl FollowArgs {
    /// Returns the stack that `--follow` names.
    pub(super) fn stack(&self) -> Option<&str> {
        self.follow.as_deref().filter(|stack| !stack.is_empty())
    }

    /// Returns the settings for the `current` source, if the options change them.
    pub(super) fn settings(
        &self,
        current: &GitSource,
    ) -> anyhow::Result<Option<GitFollowSettings>> {
        let stack = match &self.follow {
            Some(stack) => stack.clone(),
            None if self.rebuild.is_empty() => return Ok(None),
            None => followed_stack(current)?,
        };

        let stored = current.follow.as_ref().filter(|follow| follow.stack == stack);
        let mut rebuild = stored.map(|follow| follow.rebuild.clone()).unwrap_or_default();
        replace_list(&mut rebuild, &self.rebuild);
        ensure!(
            !stack.is_empty() || rebuild.is_empty(),
            "--rebuild cannot be combined with --follow \"\", after which all services are built"
        );
        Ok(Some(GitFollowSettings { stack, rebuild }))
    }
}

/// Returns the stack that stays followed if only `--rebuild` is given.
fn followed_stack(source: &GitSource) -> anyhow::Result<String> {
    let follow = source.follow.as_ref().with_context(|| {
        format!("--rebuild needs --follow STACK, because {} follows no stack", source.stack)
    })?;
    // Naming the stack again accepts a change of its repository or branch, which the user must intend.
    ensure!(
        !follow.is_blocked,
        "--rebuild needs --follow {}, because the source is held: {}",
        follow.stack,
        source.hold
    );
    Ok(follow.stack.clone())
}

/// Returns the stack that `source` follows, with the number of commits that it is behind.
pub(super) fn summary(source: &GitSource) -> String {
    let Some(GitFollow { stack, commits, .. }) = &source.follow else { return String::new() };
    match commits.len() {
        0 => stack.clone(),
        1 => format!("{stack} (1 commit waits)"),
        count => format!("{stack} ({count} commits wait)"),
    }
}

/// Adds the lines of `ctl stack source inspect`.
pub(super) fn describe(page: &mut DetailView, follow: &GitFollow) {
    page.field("Follows", &follow.stack);
    page.field("Rebuilds", follow.rebuild.join(", "));
    page.list("Waiting commits", follow.commits.iter().map(|commit| show::commit(Some(commit))));
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::GitCommit;

    use super::super::settings::parse_options;
    use super::*;

    fn follower(is_blocked: bool) -> GitSource {
        let (stack, rebuild) = ("staging".to_owned(), vec!["web".to_owned()]);
        let follow = GitFollow { stack, rebuild, is_blocked, ..GitFollow::default() };
        GitSource { follow: Some(follow), ..GitSource::default() }
    }

    #[test]
    fn omitted_options_keep_their_values_for_the_same_stack() {
        let (plain, following, held) = (GitSource::default(), follower(false), follower(true));
        for (source, line, expected) in [
            (&following, "", "unchanged"),
            (&plain, "--follow staging", "staging []"),
            (&following, "--follow staging", "staging [web]"),
            (&following, "--follow qa", "qa []"),
            (&following, "--follow=", " []"),
            (&following, "--rebuild api --rebuild cron", "staging [api cron]"),
            (&following, "--rebuild=", "staging []"),
            (&held, "--follow staging --rebuild api", "staging [api]"),
            (&held, "--rebuild api", "--rebuild needs --follow staging"),
            (&plain, "--rebuild api", "--rebuild needs --follow STACK"),
            (&following, "--follow= --rebuild api", "--rebuild cannot be combined"),
        ] {
            let outcome = match parse_options::<FollowArgs>(line).settings(source) {
                Ok(Some(new)) => format!("{} [{}]", new.stack, new.rebuild.join(" ")),
                Ok(None) => "unchanged".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(outcome.starts_with(expected), "{line}: {outcome}");
        }
    }

    #[test]
    fn summary_counts_the_waiting_commits() {
        for (count, expected) in
            [(0, "staging"), (1, "staging (1 commit waits)"), (2, "staging (2 commits wait)")]
        {
            let mut source = follower(false);
            source.follow.as_mut().unwrap().commits = vec![GitCommit::default(); count];
            assert_eq!(summary(&source), expected);
        }
    }
}
