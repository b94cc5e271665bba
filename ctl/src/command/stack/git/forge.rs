//! The options for commit statuses.

use clap::{Args, ValueEnum};
use shoal_proto::v1::{GitForge, GitForgeKind, GitForgeSettings};

use super::settings::{HEADING, read_token};

#[derive(Debug, Default, PartialEq, Args)]
pub(super) struct ForgeArgs {
    /// Post the result of each commit to the Git server, with the token in this file, or - for STDIN;
    /// only for admins
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub(super) status_token_file: Option<String>,

    /// Kind of server for --status-token-file [default: known for github.com, gitlab.com,
    /// codeberg.org and gitea.com]
    #[arg(long, requires = "status_token_file", help_heading = HEADING)]
    forge: Option<Forge>,

    /// URL of that server's API, such as https://git.example.com/api/v1 [default: from the
    /// repository's HTTP(S) URL]
    #[arg(long, value_name = "URL", requires = "status_token_file", help_heading = HEADING)]
    #[allow(rustdoc::bare_urls)] // the text is the option's help
    forge_url: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Forge {
    #[value(alias = "forgejo")]
    Gitea,
    Github,
    Gitlab,
}

impl ForgeArgs {
    /// Reads the token, and returns the settings if the options change them.
    pub(super) fn settings(&self) -> anyhow::Result<Option<GitForgeSettings>> {
        let Some(file) = &self.status_token_file else { return Ok(None) };
        let kind = match self.forge {
            None => GitForgeKind::Unspecified,
            Some(Forge::Gitea) => GitForgeKind::Gitea,
            Some(Forge::Github) => GitForgeKind::Github,
            Some(Forge::Gitlab) => GitForgeKind::Gitlab,
        };
        Ok(Some(GitForgeSettings {
            token: read_token("--status-token-file", file)?,
            kind: kind.into(),
            api_url: self.forge_url.clone().unwrap_or_default(),
        }))
    }
}

/// Describes where a source posts its statuses, and why that fails.
pub(super) fn describe(forge: &GitForge) -> String {
    let server = format!("{} at {}", forge.kind().label(), forge.api_url);
    match forge.error.as_str() {
        "" => server,
        error => format!("{server} (failing: {error})"),
    }
}
