//! The options that give branches a preview.

use std::collections::BTreeMap;

use anyhow::ensure;
use clap::Args;
use shoal_proto::v1::{GitPreviewSettings, GitSource};

use super::settings::replace_list;
use super::variables::assignment;

pub(super) const HEADING: &str = "Preview Options";

#[derive(Debug, Default, PartialEq, Args)]
pub(super) struct PreviewArgs {
    /// Give each matching branch a stack of its own, such as 'feature/*'; replaces the stored
    /// patterns, and "" removes all previews with their data; only for admins
    #[arg(long, value_name = "BRANCHES", help_heading = HEADING)]
    preview: Vec<String>,

    /// Give each preview a host name below this domain
    #[arg(long, value_name = "DOMAIN", help_heading = HEADING)]
    preview_domain: Option<String>,

    /// Start each preview with a copy of this stack's volumes, which everyone who can push a branch
    /// can then read, or "" for empty volumes
    #[arg(long, value_name = "STACK", help_heading = HEADING)]
    preview_data: Option<String>,

    /// Give previews this variable or secret file of the --preview-data stack, such as its database's
    /// password; replaces the stored list, and "" empties it
    #[arg(long, value_name = "VARIABLE|PATH", help_heading = HEADING)]
    preview_inherit: Vec<String>,

    /// Store a variable that only previews get; without a value, take it from your environment. The
    /// value may contain ${SHOAL_PREVIEW_HOST} and ${SHOAL_PREVIEW_URL}
    #[arg(long, value_name = "NAME[=VALUE]", help_heading = HEADING)]
    preview_var: Vec<String>,

    /// Maximum number of previews, up to 50; further branches wait [default: 3]
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..),
        help_heading = HEADING
    )]
    preview_limit: Option<u32>,

    /// Let the containers of previews make outbound connections, also to your private network
    #[arg(
        long,
        num_args = 0..=1,
        default_missing_value = "true",
        require_equals = true,
        value_name = "true|false",
        help_heading = HEADING
    )]
    preview_outbound: Option<bool>,
}

impl PreviewArgs {
    /// Returns the settings for the `current` source, if the options change them.
    pub(super) fn settings(
        &self,
        current: &GitSource,
    ) -> anyhow::Result<Option<GitPreviewSettings>> {
        if *self == Self::default() {
            return Ok(None);
        }

        let stored = current.previews.as_ref().and_then(|previews| previews.settings.as_ref());
        let mut new = stored.cloned().unwrap_or_default();
        replace_list(&mut new.branches, &self.preview);
        if new.branches.is_empty() {
            let only_patterns = Self { preview: self.preview.clone(), ..Self::default() };
            ensure!(
                *self == only_patterns,
                "options such as --preview-domain need previews; turn them on with --preview BRANCHES"
            );
            return Ok(Some(GitPreviewSettings::default()));
        }

        self.apply(&mut new);
        ensure!(!new.domain.is_empty(), "--preview needs --preview-domain DOMAIN");
        ensure!(
            new.inherit.is_empty() || !new.data.is_empty(),
            "--preview-inherit needs --preview-data STACK; to give previews a value of their own, \
             use --preview-var"
        );
        Ok(Some(new))
    }

    fn apply(&self, settings: &mut GitPreviewSettings) {
        if let Some(domain) = &self.preview_domain {
            settings.domain = domain.to_ascii_lowercase();
        }
        // The user has chosen to reveal the values of one stack, and not those of the next.
        if let Some(data) = self.preview_data.as_ref().filter(|data| **data != settings.data) {
            settings.data.clone_from(data);
            settings.inherit.clear();
        }
        replace_list(&mut settings.inherit, &self.preview_inherit);
        settings.limit = self.preview_limit.unwrap_or(settings.limit);
        settings.outbound = self.preview_outbound.unwrap_or(settings.outbound);
    }

    /// Returns the variables to store.
    pub(super) fn variables(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let shell = |name: &str| std::env::var(name).ok();
        self.preview_var.iter().map(|text| assignment("--preview-var", text, &shell)).collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::GitPreviews;

    use super::super::settings::parse_options;
    use super::*;

    #[test]
    fn options_are_merged_with_the_stored_settings() {
        let off = GitSource::default();
        let line = "--preview f/* --preview-domain p.test --preview-data staging \
                    --preview-inherit KEY --preview-limit 5";
        let settings = parse_options::<PreviewArgs>(line).settings(&off).unwrap();
        let previews = Some(GitPreviews { settings, ..GitPreviews::default() });
        let on = GitSource { previews, ..GitSource::default() };

        for (source, line, expected) in [
            (&on, "", "unchanged"),
            (&off, "--preview a --preview b --preview-domain P.test", "a b|p.test|||0"),
            (&on, "--preview a", "a|p.test|staging|KEY|5"),
            (&on, "--preview-limit 9", "f/*|p.test|staging|KEY|9|false"),
            (&on, "--preview-outbound", "f/*|p.test|staging|KEY|5|true"),
            (&on, "--preview-var A=1", "f/*|p.test|staging|KEY|5"),
            (&on, "--preview-inherit A --preview-inherit b.txt", "f/*|p.test|staging|A b.txt|5"),
            (&on, "--preview-inherit=", "f/*|p.test|staging||5"),
            (&on, "--preview-data staging", "f/*|p.test|staging|KEY|5"),
            (&on, "--preview-data qa", "f/*|p.test|qa||5"),
            (&on, "--preview-data=", "f/*|p.test|||5"),
            (&on, "--preview=", "||||0"),
            (&on, "--preview= --preview-limit 1", "options such as --preview-domain need"),
            (&off, "--preview-var A=1", "options such as --preview-domain need"),
            (&off, "--preview a", "--preview needs --preview-domain"),
            (&on, "--preview-data= --preview-inherit A", "--preview-inherit needs --preview-data"),
        ] {
            let outcome = match parse_options::<PreviewArgs>(line).settings(source) {
                Ok(Some(GitPreviewSettings {
                    branches,
                    domain,
                    data,
                    inherit,
                    limit,
                    outbound,
                })) => {
                    format!(
                        "{}|{domain}|{data}|{}|{limit}|{outbound}",
                        branches.join(" "),
                        inherit.join(" ")
                    )
                }
                Ok(None) => "unchanged".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(outcome.starts_with(expected), "{line}: {outcome}");
        }
    }
}
