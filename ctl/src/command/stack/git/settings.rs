//! The options that `ctl stack deploy --git` and `ctl stack source update` share.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use shoal_compose::dotenv::StoredVariables;
use shoal_proto::ByteSize;
use shoal_proto::api::time::proto_duration;
use shoal_proto::git_url::GitUrl;
use shoal_proto::spec::route::check_host;
use shoal_proto::units::duration;
use shoal_proto::v1::{GitDomain, GitSource, GitSourceSpec, SetGitSourceRequest};

use super::follow::FollowArgs;
use super::forge::ForgeArgs;
use super::preview_settings::PreviewArgs;
use super::variables;
use crate::command::login;
use crate::host::untrusted_path::{UntrustedDirs, read_text};

pub(super) const HEADING: &str = "Git Options";

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct SourceSettings {
    /// Deploy from this repository, and follow its new commits; REF is as for --ref, and DIR the
    /// project directory. -f and --env-file then name files in DIR, and --timeout (10m) is stored
    /// for the rollout of each commit
    #[arg(long, value_name = "URL[#REF[:DIR]]", help_heading = HEADING)]
    pub(super) git: Option<String>,

    /// Deploy this branch or tag, or stay on the commit with this full ID
    #[arg(long = "ref", value_name = "REF", conflicts_with = "git", help_heading = HEADING)]
    reference: Option<String>,

    #[command(flatten)]
    pub(super) follow_args: FollowArgs,

    /// Read the access token for HTTPS from this file, or - for STDIN
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    git_token_file: Option<String>,

    /// User name to send with the token
    #[arg(long, value_name = "USER", help_heading = HEADING)]
    git_user: Option<String>,

    /// Trust the PEM certificates in this file for HTTPS
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    git_ca: Option<String>,

    /// Trust this SSH host key, given as SHA256:FINGERPRINT or "TYPE BASE64" [default: prompt]
    #[arg(long, value_name = "KEY", help_heading = HEADING)]
    pub(super) git_host_key: Vec<String>,

    #[command(flatten)]
    forge_args: ForgeArgs,

    /// Time between checks for a new commit; 0 leaves only webhooks and "ctl stack sync" [default:
    /// 1m]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, help_heading = HEADING)]
    poll_interval: Option<Duration>,

    /// Maximum size of a commit with its submodules and LFS files; the limits on time and on the
    /// number of files grow with it; only for admins [default: 1g]
    #[arg(long, value_name = "SIZE", help_heading = HEADING)]
    fetch_limit: Option<ByteSize>,

    /// Build on a node that meets this constraint, such as node.labels.builder==true; replaces the
    /// stored constraints, and "" removes them [default: the leader builds]
    #[arg(long, value_name = "CONSTRAINT", help_heading = HEADING)]
    build_constraint: Vec<String>,

    /// Make every change wait for "ctl stack source approve" before anything of it is built
    #[arg(
        long,
        num_args = 0..=1,
        default_missing_value = "true",
        require_equals = true,
        value_name = "true|false",
        help_heading = HEADING
    )]
    pub(super) require_approval: Option<bool>,

    /// Serve this host name from a container port; a repository then needs only a Dockerfile. Also
    /// adds the grant, if you may give it
    #[arg(long, value_name = "[SERVICE=]HOST:PORT", value_parser = parse_domain, help_heading = HEADING)]
    domain: Vec<GitDomain>,

    /// Store a compose file of this machine, or - for STDIN, and merge it over the repository's files
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    override_file: Option<String>,

    /// Store a variable as part of the project's .env; without a value, take it from your environment
    #[arg(long, value_name = "NAME[=VALUE]", help_heading = HEADING)]
    var: Vec<String>,

    /// Store the variables of an env file on this machine, or - for STDIN
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    var_file: Vec<String>,

    /// Store a FILE of this machine, or - for STDIN, and add it to the project as PATH
    #[arg(long, value_name = "PATH[=FILE]", help_heading = HEADING)]
    secret_file: Vec<String>,

    /// Let the repository exceed a deployer's limits, as with port=8080 or domain=example.com (see
    /// "ctl token create --help"), read a private submodule with submodule=OWNER/NAME, or mount the
    /// Docker socket with docker-socket[=viewer]; a deployer can give only the domain=
    /// grants that it holds
    #[arg(long, alias = "grant-add", value_name = "GRANT", help_heading = HEADING)]
    grant: Vec<String>,
    /// Let new grants apply to whatever deployers have left in the stack and its source
    #[arg(long, help_heading = HEADING)]
    trust_edits: bool,

    #[command(flatten)]
    preview_args: PreviewArgs,
}

impl SourceSettings {
    /// Applies the given options to `spec`, except for the host keys.
    pub(super) fn apply(&self, spec: &mut GitSourceSpec) -> anyhow::Result<()> {
        let secret_files = self.secret_file.iter().map(|text| split_secret_file(text).1);
        let others = self.var_file.iter().chain(&self.git_token_file).chain(&self.git_ca);
        let others = others.chain(&self.forge_args.status_token_file);
        let others = others.chain(&self.override_file);
        let files = secret_files.chain(others.map(String::as_str));
        ensure!(files.filter(|file| *file == "-").count() <= 1, "only one option can read STDIN");
        if let Some(location) = &self.git {
            relocate(spec, location)?;
        }
        if let Some(reference) = &self.reference {
            spec.reference.clone_from(reference);
        }
        if let Some(user) = &self.git_user {
            spec.username.clone_from(user);
        }
        if let Some(file) = &self.git_ca {
            spec.ca_pem = read_string(file)?;
        }
        if !self.build_constraint.is_empty() {
            let nodes = spec.build_nodes.get_or_insert_default();
            replace_list(&mut nodes.constraints, &self.build_constraint);
        }
        spec.fetch_limit_bytes = self.fetch_limit.map(|size| size.0).or(spec.fetch_limit_bytes);
        spec.poll_interval = self.poll_interval.map(proto_duration).or(spec.poll_interval);
        spec.require_approval = self.require_approval.unwrap_or(spec.require_approval);
        Ok(())
    }

    /// Returns a request with all changes of the `current` source that are not part of its spec.
    pub(super) fn request(&self, current: &GitSource) -> anyhow::Result<SetGitSourceRequest> {
        let mut set_secret_files = BTreeMap::new();
        for (path, file) in self.secret_file.iter().map(|text| split_secret_file(text)) {
            set_secret_files.insert(path.to_owned(), read(file)?);
        }
        let token_file = self.git_token_file.as_deref();
        let variables = self.variables()?;
        Ok(SetGitSourceRequest {
            token: token_file.map(|file| read_token("--git-token-file", file)).transpose()?,
            forge: self.forge_args.settings()?,
            set_variables: variables.values,
            variable_templates: variables.templates,
            set_domains: self.domain.clone(),
            override_file: self.override_file.as_deref().map(read_override_file).transpose()?,
            set_secret_files,
            add_grants: self.grant.clone(),
            trust_edits: self.trust_edits,
            follow: self.follow_args.settings(current)?,
            previews: self.preview_args.settings(current)?,
            set_preview_variables: self.preview_args.variables()?,
            ..SetGitSourceRequest::default()
        })
    }

    fn variables(&self) -> anyhow::Result<StoredVariables> {
        let mut files = Vec::new();
        for file in &self.var_file {
            files.push((file.as_str(), read_string(file)?));
        }
        variables::read(&self.var, &files, &|name| std::env::var(name).ok())
    }
}

/// Replaces a `stored` list if its option was `given`. The value "" stands for an empty list.
pub(super) fn replace_list(stored: &mut Vec<String>, given: &[String]) {
    if !given.is_empty() {
        *stored = given.iter().filter(|value| !value.is_empty()).cloned().collect();
    }
}

/// Parses `[SERVICE=]HOST:PORT`.
fn parse_domain(text: &str) -> anyhow::Result<GitDomain> {
    let expected = "expected [SERVICE=]HOST:CONTAINER_PORT, such as shop.example.com:8000";
    let (service, address) = text.split_once('=').unwrap_or(("", text));
    let (host, port) = address.split_once(':').context(expected)?;
    let port: NonZeroU16 = port.parse().ok().context(expected)?;

    let host = host.to_ascii_lowercase();
    check_host(&host)?;
    Ok(GitDomain { host, port: port.get().into(), service: service.to_owned() })
}

/// Formats a domain as `--domain` accepts it.
pub(super) fn format_domain(GitDomain { host, port, service }: &GitDomain) -> String {
    format!("{service}={host}:{port}").trim_start_matches('=').to_owned()
}

fn read_override_file(file: &str) -> anyhow::Result<String> {
    let text = read_string(file)?;
    ensure!(!text.trim().is_empty(), "{file} is empty; to remove the file, use --override-file-rm");
    Ok(text)
}

/// Points `spec` to `URL[#REF[:DIR]]`, the notation of Docker's Git build contexts. An omitted part
/// keeps its value, and an empty part selects the default.
fn relocate(spec: &mut GitSourceSpec, location: &str) -> anyhow::Result<()> {
    let (url, fragment) = location.split_once('#').unwrap_or((location, &spec.reference));
    let (reference, directory) = fragment.split_once(':').unwrap_or((fragment, &spec.directory));
    let new: GitUrl = url.parse()?;
    // The user name, CA and host keys belong to the old server.
    if !spec.url.parse::<GitUrl>().is_ok_and(|old| old.has_same_server(&new)) {
        (spec.username, spec.ca_pem, spec.host_keys) = Default::default();
    }
    [spec.url, spec.reference, spec.directory] = [url, reference, directory].map(str::to_owned);
    Ok(())
}

/// Formats the location of a source as `--git` accepts it.
pub(super) fn location(GitSourceSpec { url, reference, directory, .. }: &GitSourceSpec) -> String {
    format!("{url}#{reference}:{directory}").trim_end_matches([':', '#']).to_owned()
}

/// Splits `PATH[=FILE]` into the project path and the local file, which defaults to `PATH`.
fn split_secret_file(text: &str) -> (&str, &str) {
    text.split_once('=').unwrap_or((text, text))
}

/// Reads a local file, or stdin for `-`.
pub(super) fn read(file: &str) -> anyhow::Result<Vec<u8>> {
    if file != "-" {
        let read = UntrustedDirs::default().open_file(file).and_then(read_text);
        return read.with_context(|| format!("cannot read {file}"));
    }
    let bytes = read_text(io::stdin()).context("cannot read STDIN")?;
    // A secret manager that fails at the start of a pipe must not erase a stored value.
    ensure!(!bytes.is_empty(), "STDIN is empty; nothing was changed");
    Ok(bytes)
}

fn read_string(file: &str) -> anyhow::Result<String> {
    shoal_compose::text::decode(&read(file)?).with_context(|| format!("cannot read {file}"))
}

/// Reads the token that `option` names.
pub(super) fn read_token(option: &str, file: &str) -> anyhow::Result<String> {
    let token = match file {
        "-" if io::stdin().is_terminal() => login::password(None, false)?,
        _ => read_string(file)?,
    };
    ensure!(!token.trim().is_empty(), "the token of {option} is empty");
    Ok(token.trim().to_owned())
}

/// Parses the options in `line`.
#[cfg(test)]
pub(super) fn parse_options<T: Args>(line: &str) -> T {
    let command = T::augment_args(clap::Command::new("ctl")).no_binary_name(true);
    T::from_arg_matches(&command.try_get_matches_from(line.split_whitespace()).unwrap()).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_has_an_optional_reference_and_directory() {
        for (text, reference, directory) in [
            ("https://example.com:8443/shop.git", "", ""),
            ("git@example.com:acme/shop.git#release/1", "release/1", ""),
            ("git@example.com:acme/shop.git#main:deploy/prod", "main", "deploy/prod"),
            ("ssh://git@example.com:2222/shop#:deploy", "", "deploy"),
        ] {
            let mut spec = GitSourceSpec::default();
            relocate(&mut spec, text).unwrap();
            assert_eq!((&*spec.reference, &*spec.directory), (reference, directory));
            assert_eq!(location(&spec), text);
        }
    }

    #[test]
    fn domain_has_a_port_and_an_optional_service() {
        for text in ["shop.example.com:8000", "web=*.example.com:80"] {
            assert_eq!(format_domain(&parse_domain(text).unwrap()), text);
        }
        for text in ["shop.example.com", "shop.test:0", "https://shop.test:80", "a.test/api:80"] {
            assert!(parse_domain(text).is_err(), "{text}");
        }
    }

    #[test]
    fn omitted_reference_and_directory_keep_their_values() {
        let (url, mut spec) = ("https://example.com/shop", GitSourceSpec::default());
        for (given, stored) in [("#a:b", "#a:b"), ("", "#a:b"), ("#c", "#c:b"), ("#:", "")] {
            relocate(&mut spec, &format!("{url}{given}")).unwrap();
            assert_eq!(location(&spec), format!("{url}{stored}"));
        }
    }

    #[test]
    fn host_keys_are_kept_only_for_the_same_server() {
        let (url, host_keys) = ("git@example.com:a".to_owned(), vec!["key".to_owned()]);
        let mut spec = GitSourceSpec { url, host_keys, ..GitSourceSpec::default() };
        relocate(&mut spec, "ssh://git@example.com/b#next").unwrap();
        assert_eq!(spec.host_keys, ["key"]);
        relocate(&mut spec, "ssh://git@example.com:2222/b").unwrap();
        assert!(spec.host_keys.is_empty());
    }
}
