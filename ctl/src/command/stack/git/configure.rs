//! Creates and changes Git sources.

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{
    GitForgeSettings, GitSource, GitSourceSpec, GitSourceState, GitSyncChoices,
    SetGitSourceRequest, SyncGitSourceRequest,
};
use tonic::Code;

use super::original::{self, DeploySource};
use super::progress::ProgressArgs;
use super::settings::{SourceSettings, replace_list};
use super::{get, host_keys, preview_settings, show, sources};
use crate::client::Client;
use crate::ui::output;

#[derive(Debug, Args)]
#[command(after_help = "Settings that you omit stay as they are.

Examples:
  ctl stack source update shop --var DB_PASSWORD --var LOG_LEVEL=debug
  sops decrypt prod.env | ctl stack source update shop --var-file -
  ctl stack source update shop --domain shop.example.com:8000
  ctl stack source update shop --grant port=8080
  ctl stack source update shop --status-token-file - --forge gitea
  ctl stack source update shop --ref v2.1
  ctl stack source update shop --follow staging --require-approval
  ctl stack source update shop --preview 'feature/*' --preview-domain preview.example.com")]
pub(crate) struct Update {
    /// Stack name
    stack: String,
    #[command(flatten)]
    files: ProjectFiles,
    #[command(flatten)]
    rollout: RolloutSettings,
    /// Remove a stored variable
    #[arg(long, value_name = "VARIABLE")]
    var_rm: Vec<String>,
    /// Remove a stored secret file
    #[arg(long, value_name = "PATH")]
    secret_file_rm: Vec<String>,
    /// Remove a domain that --domain has added; its grant stays
    #[arg(long, value_name = "HOST")]
    domain_rm: Vec<String>,
    /// Remove the stored override file
    #[arg(long, conflicts_with = "override_file")]
    override_file_rm: bool,
    /// Remove a grant; services that use it keep running
    #[arg(long, value_name = "GRANT")]
    grant_rm: Vec<String>,
    /// Remove the stored access token
    #[arg(long, conflicts_with = "git_token_file")]
    git_token_rm: bool,
    /// Stop posting commit statuses, and remove their token
    #[arg(long, conflicts_with = "status_token_file")]
    status_token_rm: bool,
    /// Replace the SSH deploy key
    #[arg(long)]
    rotate_deploy_key: bool,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    settings: SourceSettings,
    /// Remove a variable that --preview-var has stored
    #[arg(long, value_name = "VARIABLE", help_heading = preview_settings::HEADING)]
    preview_var_rm: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ProjectFiles {
    /// Compose file in the repository's project directory; repeat to merge files, or pass "" for the
    /// default
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<String>,
    /// Environment file in the repository's project directory, or "" for .env
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<String>,
    /// Profile to enable, or "" for none
    #[arg(long)]
    pub(crate) profile: Vec<String>,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RolloutSettings {
    /// Remove or keep services that came from other compose files, without waiting for approval
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    pub(crate) prune: Option<bool>,
    /// Store the time after which this and every later commit is rolled back unless it has converged
    #[arg(long, value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,
    /// Time that all tasks must stay running for a commit to succeed
    #[arg(long, value_parser = duration::parse)]
    pub(crate) monitor: Option<Duration>,
}

impl ProjectFiles {
    fn apply(self, spec: &mut GitSourceSpec) {
        for file in self.env_file.iter().filter(|file| Path::new(file).exists()) {
            output::note(format!(
                "--env-file {file} is read from the repository. To store this machine's file, use \
                 --var-file."
            ));
        }
        replace_list(&mut spec.compose_files, &self.file);
        replace_list(&mut spec.env_files, &self.env_file);
        replace_list(&mut spec.profiles, &self.profile);
    }
}

impl RolloutSettings {
    fn apply(self, spec: &mut GitSourceSpec) {
        spec.prune = self.prune.or(spec.prune);
        spec.timeout = self.timeout.map(proto_duration).or(spec.timeout);
        spec.monitor = self.monitor.map(proto_duration).or(spec.monitor);
    }

    /// Says that `--timeout` was stored, because for most commands it only limits the wait.
    fn report(self) {
        if let Some(timeout) = self.timeout {
            output::note(format!(
                "Stored --timeout: from now on, a commit that has not converged after {} is rolled \
                 back.",
                duration::format(timeout)
            ));
        }
    }
}

impl Update {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let current = get(client, &self.stack).await?.source.unwrap_or_default();
        let mut spec = current.spec.clone().unwrap_or_default();
        self.files.apply(&mut spec);
        self.rollout.apply(&mut spec);
        let prepared = prepare(client, &current, &self.settings, spec).await?;

        let request = SetGitSourceRequest {
            // An empty token removes the stored token.
            token: prepared.token.clone().or(self.git_token_rm.then(String::new)),
            forge: prepared.forge.clone().or(self.status_token_rm.then(GitForgeSettings::default)),
            remove_variables: self.var_rm,
            remove_secret_files: self.secret_file_rm,
            remove_domains: self.domain_rm.iter().map(|host| host.to_ascii_lowercase()).collect(),
            override_file: prepared
                .override_file
                .clone()
                .or(self.override_file_rm.then(String::new)),
            remove_grants: self.grant_rm,
            remove_preview_variables: self.preview_var_rm,
            rotate_deploy_key: self.rotate_deploy_key,
            ..prepared
        };
        let source = submit(client, request, self.progress).await?;

        output::line(format!("Updated the Git source of {}", self.stack))?;
        self.rollout.report();
        if matches!(source.state(), GitSourceState::Suspended | GitSourceState::Held) {
            output::note(format!("The change is not deployed yet: {}", show::explain(&source)));
        } else if source.generation != current.generation {
            return self.progress.wait(client, &self.stack).await;
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Creates or changes the source of `stack`, and deploys its newest commit.
pub(crate) async fn deploy(
    client: &mut Client,
    stack: &str,
    options: &DeploySource,
    files: ProjectFiles,
    rollout: RolloutSettings,
    mut choices: GitSyncChoices,
    progress: ProgressArgs,
) -> anyhow::Result<ExitCode> {
    let existing = match get(client, stack).await {
        Err(status) if status.code() == Code::NotFound => None,
        found => found?.source,
    };
    let original = options.original(client, existing.as_ref()).await?;
    let current =
        existing.unwrap_or_else(|| GitSource { stack: stack.to_owned(), ..GitSource::default() });

    let mut spec = original.as_ref().unwrap_or(&current).spec.clone().unwrap_or_default();
    files.apply(&mut spec);
    rollout.apply(&mut spec);
    let mut request = prepare(client, &current, &options.settings, spec).await?;
    if let Some(original) = &original {
        request = original::copy(original, request).await?;
    } else if current.generation == 0 {
        // The first sync also asks for the variables that would be empty.
        choices.ask_for_unset_variables |= !progress.detach && super::answers::can_ask();
    }
    submit(client, SetGitSourceRequest { sync: Some(choices), ..request }, progress).await?;

    rollout.report();
    if !current.suspension.is_empty() {
        output::note(format!("Resuming the source, which was suspended ({})", current.suspension));
    }
    progress.wait(client, stack).await
}

/// Returns the request that gives the `current` source `spec`, and applies `settings`.
async fn prepare(
    client: &Client,
    current: &GitSource,
    settings: &SourceSettings,
    mut spec: GitSourceSpec,
) -> anyhow::Result<SetGitSourceRequest> {
    settings.apply(&mut spec)?;
    let request = settings.request(current)?;
    host_keys::pin(client, &current.stack, &mut spec, &settings.git_host_key).await?;

    // Send the spec only if it has changed, and then guard against a concurrent change.
    // An admin who repeats --require-approval takes it over from a deployer.
    let requires_approval = settings.require_approval == Some(true);
    let spec = Some(spec).filter(|spec| requires_approval || Some(spec) != current.spec.as_ref());
    let expected_generation = spec.is_some().then_some(current.generation);
    Ok(SetGitSourceRequest { stack: current.stack.clone(), spec, expected_generation, ..request })
}

/// Sends `request`. If that creates a deploy key, gives the user time to add it to the repository.
async fn submit(
    client: &Client,
    request: SetGitSourceRequest,
    progress: ProgressArgs,
) -> anyhow::Result<GitSource> {
    let choices = request.sync.clone();
    let response = sources(client).set_git_source(request).await?.into_inner();
    output::warnings(&response.warnings);
    let source = response.source.unwrap_or_default();
    if !response.new_deploy_key {
        return Ok(source);
    }
    output::note("Add this deploy key to the repository, with read-only access:");
    output::line(&source.deploy_key)?;
    if std::io::stdin().is_terminal() && !progress.detach && source.suspension.is_empty() {
        output::prompt("Press Enter when you have added it. ")?;
        std::io::stdin().read_line(&mut String::new())?;
        let request = SyncGitSourceRequest { stack: source.stack.clone(), resume: false, choices };
        sources(client).sync_git_source(request).await?;
    }
    Ok(source)
}
