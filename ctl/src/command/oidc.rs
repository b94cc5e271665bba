//! Implements `ctl oidc`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use shoal_proto::api::time::{proto_duration, std_duration};
use shoal_proto::units::duration;
use shoal_proto::v1::users_client::UsersClient;
use shoal_proto::v1::{self, OidcProvider, OidcRule, SetOidcProviderRequest};
use shoal_rpc::client::Transport;

use super::access_flags::NewAccess;
use super::token::GRANTS_HELP;
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::host::untrusted_path::read_decoded;
use crate::ui::{confirm, output};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Connect an OpenID Connect provider, with its first rule
    #[command(after_help = "Example:
  ctl oidc connect https://id.example.com --client-id shoal --client-secret-stdin \\
    --claim groups=ops --role admin < secret.txt")]
    #[command(visible_alias = "create")]
    Connect {
        /// The provider's issuer URL
        issuer: String,
        /// ID of Shoal's client at the provider
        #[arg(long, value_name = "ID")]
        client_id: String,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        rule: Rule,
    },
    /// Show the provider, its rules and the redirect URI
    #[command(visible_alias = "inspect")]
    Show(ReportFormat),
    /// Change the provider's settings
    #[command(arg_required_else_help = true)]
    Update {
        #[command(flatten)]
        settings: Settings,
        /// Let people log in only through the provider. API tokens still work for calls, and the
        /// agent's socket and SSH always work
        #[arg(
            long,
            num_args = 0..=1,
            default_missing_value = "true",
            require_equals = true,
            value_name = "true|false"
        )]
        required: Option<bool>,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
    /// Add a rule that gives a role to the users with certain claims
    #[command(visible_alias = "create-rule", after_help = GRANTS_HELP)]
    AddRule(Rule),
    /// Remove a rule. Its users lose its permissions at once
    RmRule {
        /// The rule's number in "ctl oidc show"
        number: usize,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
    /// Disconnect the provider, and log out its users
    Disconnect {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Read the client secret from standard input; a public client has none
    #[arg(long)]
    client_secret_stdin: bool,
    /// Name on the login button (default: the issuer's host)
    #[arg(long, value_name = "TEXT")]
    display_name: Option<String>,
    /// Request these scopes besides openid, profile and email
    #[arg(long, value_name = "LIST")]
    scopes: Option<String>,
    /// Also trust the CAs in this PEM file for the provider
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Make users log in at the provider again after this time (default: 12h)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    session_lifetime: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Rule {
    /// Require a claim, such as groups=ops or 'email=*@example.com'; all must match
    #[arg(long, required = true, value_name = "CLAIM=PATTERN")]
    claim: Vec<String>,
    #[command(flatten)]
    access: NewAccess,
}

impl From<Rule> for OidcRule {
    fn from(rule: Rule) -> Self {
        Self { claims: rule.claim, access: Some(rule.access.into()) }
    }
}

impl Settings {
    /// Applies the given flags, and returns the new client secret, if any.
    fn apply(self, provider: &mut OidcProvider) -> anyhow::Result<Option<String>> {
        if let Some(name) = self.display_name {
            provider.display_name = name;
        }
        if let Some(list) = self.scopes {
            let scopes = list.split([',', ' ']).filter(|scope| !scope.is_empty());
            provider.scopes = scopes.map(str::to_owned).collect();
        }
        if let Some(file) = self.ca_file {
            provider.ca_pem = std::fs::File::open(&file)
                .and_then(read_decoded)
                .with_context(|| format!("cannot read {}", file.display()))?;
        }
        if let Some(lifetime) = self.session_lifetime {
            provider.session_lifetime = Some(proto_duration(lifetime));
        }
        self.client_secret_stdin.then(|| super::login::password(None, true)).transpose()
    }
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    let mut users = client.users.clone();
    let current = users.get_oidc_provider(v1::GetOidcProviderRequest {}).await?.into_inner();
    let connected = || {
        let provider = current.provider.clone();
        provider.context("no provider is connected; run \"ctl oidc connect\"")
    };
    // Each command edits `request.provider`. Leaving it unset disconnects the provider.
    let previous_provider = current.provider.clone();
    let mut request = SetOidcProviderRequest { previous_provider, ..Default::default() };

    match command {
        Command::Show(format) if format.is_json() => {
            return output::document(&output::api(&current)).map(|()| ExitCode::SUCCESS);
        }
        Command::Show(_) => return show(&current).map(|()| ExitCode::SUCCESS),
        Command::Connect { issuer, client_id, settings, rule } => {
            ensure!(
                current.provider.is_none(),
                "a provider is already connected; run \"ctl oidc update\" or \"ctl oidc disconnect\""
            );
            let rules = vec![rule.into()];
            let provider = OidcProvider { issuer, client_id, rules, ..OidcProvider::default() };
            request.client_secret = settings.apply(request.provider.insert(provider))?;
        }
        Command::Update { settings, required, force } => {
            let provider = request.provider.insert(connected()?);
            provider.required = required.unwrap_or(provider.required);
            request.client_secret = settings.apply(provider)?;
            if required == Some(true) && print_affected_users(&mut users, &request).await? {
                confirm::accept("require single sign-on", force)?;
            }
        }
        Command::AddRule(rule) => request.provider.insert(connected()?).rules.push(rule.into()),
        Command::RmRule { number, force } => {
            let rules = &mut request.provider.insert(connected()?).rules;
            ensure!((1..=rules.len()).contains(&number), "no such rule: {number}");
            ensure!(rules.len() > 1, "cannot remove the only rule; run \"ctl oidc disconnect\"");
            rules.remove(number - 1);
            let affects_users = print_affected_users(&mut users, &request).await?;
            if affects_users {
                confirm::accept(&format!("remove rule {number}"), force)?;
            }
        }
        Command::Disconnect { force } => {
            let issuer = connected()?.issuer;
            print_affected_users(&mut users, &request).await?;
            confirm::accept(&format!("disconnect {issuer} and delete its rules"), force)?;
        }
    }

    users.set_oidc_provider(request.clone()).await?;
    show(&v1::GetOidcProviderResponse { provider: request.provider, ..current })?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the users whom `request` would affect, and returns whether there are any.
async fn print_affected_users(
    users: &mut UsersClient<Transport>,
    request: &SetOidcProviderRequest,
) -> anyhow::Result<bool> {
    let request = SetOidcProviderRequest { dry_run: true, ..request.clone() };
    let effect = users.set_oidc_provider(request).await?.into_inner();
    let changed = effect.changed_users.iter().map(|user| {
        let access = user.access.clone().unwrap_or_default();
        format!("{}: {} {}", user.name, access.role(), access.stacks.join(", "))
    });
    confirm::list("These users get other permissions", changed);
    confirm::list("These users are logged out", effect.removed_users.clone());
    Ok(effect != v1::SetOidcProviderResponse::default())
}

fn show(state: &v1::GetOidcProviderResponse) -> anyhow::Result<()> {
    let provider = state.provider.clone().unwrap_or_default();
    let placeholder = if state.redirect_uri.starts_with('/') { "https://DASHBOARD" } else { "" };
    let minutes = provider.session_lifetime.map(|time| std_duration(&time).as_secs() / 60);
    let lifetime = minutes.map(|minutes| format!("{}h{}m", minutes / 60, minutes % 60));

    let lines = [
        ("Issuer:", if state.provider.is_some() { provider.issuer } else { "none".to_owned() }),
        ("Name:", provider.display_name),
        ("Client ID:", provider.client_id),
        ("Scopes:", provider.scopes.join(", ")),
        ("Sessions:", lifetime.unwrap_or_default()),
        ("Required:", if provider.required { "yes".to_owned() } else { String::new() }),
        ("Redirect URI:", format!("{placeholder}{}", state.redirect_uri)),
    ];
    for (label, value) in lines.iter().filter(|(_, value)| !value.is_empty()) {
        output::line(format!("{label:<14}{value}"))?;
    }
    if provider.rules.is_empty() {
        return Ok(());
    }

    let row = |(number, rule): (usize, OidcRule)| {
        let access = rule.access.unwrap_or_default();
        vec![
            number.to_string(),
            rule.claims.join(" and "),
            access.role().to_string(),
            access.stacks.join(", "),
            access.grants.join(", "),
        ]
    };
    output::line("")?;
    let rows = Vec::from_iter((1..).zip(provider.rules).map(row));
    output::table(&["RULE", "CLAIMS", "ROLE", "STACKS", "GRANTS"], &rows)
}
