//! Starts a source as a copy of another, for `ctl stack deploy --like`.
//!
//! The leader copies the credentials. Stored values are never copied, so the user supplies them.

use anyhow::{Context, bail, ensure};
use clap::Args;
use shoal_proto::v1::{GitMissingInputs, GitSource, MissingVariable, SetGitSourceRequest};

use super::settings::{HEADING, SourceSettings};
use super::{answers, get};
use crate::client::Client;
use crate::ui::output;

/// The Git options of `ctl stack deploy`.
#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct DeploySource {
    /// Deploy a second environment with the repository, credentials and settings of this stack's Git
    /// source, and ask for its variables and secret files
    #[arg(long, value_name = "STACK", conflicts_with = "git", help_heading = HEADING)]
    like: Option<String>,

    #[command(flatten)]
    pub(super) settings: SourceSettings,
}

impl DeploySource {
    /// Returns the option that makes this a deploy from Git, if there is one.
    pub(crate) fn option(&self) -> Option<&'static str> {
        let options = [
            self.settings.git.is_some().then_some("--git"),
            self.like.is_some().then_some("--like"),
            self.settings.follow_args.stack().map(|_| "--follow"),
        ];
        options.into_iter().flatten().next()
    }

    /// Returns the source to copy. There is none if the stack has an `existing` source, so that the
    /// command can be repeated.
    pub(super) async fn original(
        &self,
        client: &Client,
        existing: Option<&GitSource>,
    ) -> anyhow::Result<Option<GitSource>> {
        let lacks_repository = existing.is_none() && self.settings.git.is_none();
        let implied = self.settings.follow_args.stack().filter(|_| lacks_repository);
        let Some(name) = self.like.as_deref().or(implied) else { return Ok(None) };
        let original = get(client, name).await?.source.context("the response has no source")?;
        let Some(existing) = existing else { return Ok(Some(original)) };

        let stack = &existing.stack;
        let url = |source: &GitSource| source.spec.as_ref().map(|spec| spec.url.clone());
        ensure!(
            url(existing) == url(&original),
            "stack {stack} already has a Git source, with another repository than {name}; change it \
             with \"ctl stack source update {stack}\""
        );
        output::note(format!("Stack {stack} already has a Git source, so --like copies nothing."));
        Ok(None)
    }
}

/// Makes `request` copy `original`, and asks for the stored values that the request lacks.
///
/// # Errors
/// Fails if values are missing and there is no terminal.
pub(super) async fn copy(
    original: &GitSource,
    mut request: SetGitSourceRequest,
) -> anyhow::Result<SetGitSourceRequest> {
    let missing = missing_values(original, &request);
    let lacks_values = !missing.variables.is_empty() || !missing.files.is_empty();
    if lacks_values && !answers::can_ask() {
        bail!(
            "the stored values of {} are not copied; run the command on a terminal, or add {}",
            original.stack,
            options_for(&missing)
        );
    }

    omissions(original, &request).iter().for_each(output::note);
    if lacks_values {
        let (from, to) = (&original.stack, &request.stack);
        output::note(format!("The stored values of {from} are not copied. Enter those of {to}."));
        let values = answers::ask_for_optional_values(missing).await?;
        request.set_variables.extend(values.variables);
        request.set_secret_files.extend(values.files);
    }
    request.copy_from.clone_from(&original.stack);
    Ok(request)
}

/// Returns the variables and secret files that `original` stores and `request` does not.
fn missing_values(original: &GitSource, request: &SetGitSourceRequest) -> GitMissingInputs {
    let names = original.variables.iter().filter(|name| !request.set_variables.contains_key(*name));
    let variables =
        names.map(|name| MissingVariable { name: name.clone(), ..MissingVariable::default() });

    // The leader stores "./key" as "key".
    let is_given = |path: &String| {
        request.set_secret_files.keys().any(|given| given.trim_start_matches("./") == path)
    };
    let files = original.secret_files.iter().filter(|path| !is_given(path)).cloned();
    GitMissingInputs { grants: Vec::new(), variables: variables.collect(), files: files.collect() }
}

/// Formats the options that supply `missing`, for a shell.
fn options_for(missing: &GitMissingInputs) -> String {
    let option = |name: &str, value: &str, placeholder: &str| {
        format!("{name} {}={placeholder}", shlex::try_quote(value).unwrap_or_default())
    };
    let variables = missing.variables.iter().map(|needed| option("--var", &needed.name, "VALUE"));
    let files = missing.files.iter().map(|path| option("--secret-file", path, "FILE"));
    Vec::from_iter(variables.chain(files)).join(" ")
}

/// Describes the settings of `original` that the new source will lack, and that no sync asks for.
fn omissions(original: &GitSource, request: &SetGitSourceRequest) -> Vec<String> {
    let stack = &original.stack;
    let mut notes = Vec::new();
    if !original.domains.is_empty() && request.set_domains.is_empty() {
        notes.push(format!("The domains of {stack} are not copied; add one with --domain."));
    }
    if original.has_override_file && request.override_file.is_none() {
        notes.push(format!(
            "The override file of {stack} is not copied; add one with --override-file."
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::super::settings::parse_options;
    use super::*;

    #[test]
    fn only_a_repository_or_another_stack_selects_git() {
        for (line, expected) in [
            ("--git https://git.test/a --follow staging", Some("--git")),
            ("--like shop --ref develop", Some("--like")),
            ("--follow staging", Some("--follow")),
            ("--follow=", None),
            ("--ref develop --preview a", None),
        ] {
            assert_eq!(parse_options::<DeploySource>(line).option(), expected, "{line}");
        }
    }

    #[test]
    fn lists_the_values_that_the_command_line_lacks() {
        let original = GitSource {
            variables: vec!["A".to_owned(), "B".to_owned()],
            secret_files: vec!["tls key".to_owned()],
            ..GitSource::default()
        };
        for (variables, file, expected) in [
            ("", "", "--var A=VALUE --var B=VALUE --secret-file 'tls key'=FILE"),
            ("A C", "./tls key", "--var B=VALUE"),
            ("A B", "tls key", ""),
        ] {
            let mut request = SetGitSourceRequest::default();
            let empty = |name: &str| (name.to_owned(), String::new());
            request.set_variables.extend(variables.split(' ').map(empty));
            request.set_secret_files.insert(file.to_owned(), Vec::new());
            assert_eq!(options_for(&missing_values(&original, &request)), expected);
        }
    }
}
