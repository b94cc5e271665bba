//! Implements `ctl token`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use shoal_docker::object;
use shoal_proto::Timestamp;
use shoal_proto::api::grant::LEGACY_GRANTS;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1;
use shoal_proto::v1::tokens_client::TokensClient;
use shoal_rpc::client::Transport;

use super::access_flags::{AccessChange, NewAccess, warn_of_unknown_stacks};
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::command::ListArgs;
use crate::ui::batch_errors::Batch;
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

pub(super) const GRANTS_HELP: &str = "\
Grants (\"*\" matches any text in names and addresses, but not in bind=):
  port=RANGE       Publish free ports such as 8080 or 8000-8099, besides automatic ones
  domain=PATTERN   Route free host names such as shop.example.com or *.example.com
  auth=TARGET      Use SERVICE.STACK:PORT outside the deployer's stacks for forward_auth
  network=NAME     Attach to a network outside the deployer's stacks
  volume=NAME      Use a volume outside the deployer's stacks
  secret=NAME      Mount a secret outside the deployer's stacks
  config=NAME      Mount a config outside the deployer's stacks
  image=REPO       Use, build, tag and push images such as ghcr.io/acme/*
  submodule=PATH   Change a Git source that reads private submodules such as acme/theme
  backup=LOCATION  Back up volumes to this repository
  log=ADDRESS      Ship logs to this address
  subnet=CIDR      Create a network with this subnet
  bind=PATH        Mount exactly this host path
  capability=NAME  Add this Linux capability
  cloud-metadata   Reach the cloud's metadata service, and use the nodes' role
  host             Use privileged, host namespaces, devices and any host path; equivalent to root

Quotas, which are set like grants and apply to all of the deployer's stacks together:
  quota-size=SIZE    Data in the cluster state (default: 50MiB)
  quota-objects=N    Stacks, services, networks, volumes, secrets and so on (default: 10000)
  quota-tasks=N      Replicas (default: 5000)
  quota-mirror=SIZE  Mirrored volumes (default: 0)

Placement, which is set like a grant and which the deployer cannot override:
  constraint=RULE  Run tasks and builds only on matching nodes, as in constraint=node.role==worker";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an API token and print it once
    #[command(after_help = GRANTS_HELP)]
    Create(Create),
    /// List API tokens
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Change the role, stacks or grants of a token
    #[command(after_help = GRANTS_HELP)]
    Update {
        /// Token name
        name: String,
        #[command(flatten)]
        change: AccessChange,
    },
    /// Revoke API tokens and end their open calls
    #[command(visible_alias = "rm")]
    Revoke {
        /// Token names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Show your user name and permissions
    Whoami(ReportFormat),
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Token name, which events show as token:NAME
    name: String,
    #[command(flatten)]
    access: NewAccess,
    /// Expire the token after this time, such as 30d (default: never)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    expires: Option<Duration>,
    /// Print only the token
    #[arg(short, long)]
    quiet: bool,
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Role", "ROLE"),
        ("Stacks", "STACKS"),
        ("Grants", "GRANTS"),
        ("CreatedAt", "CREATED"),
        ("CreatedBy", "CREATED BY"),
        ("Expires", "EXPIRES"),
    ],
    shown: &["Name", "Role", "Stacks", "Grants", "CreatedAt", "Expires"],
};

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    let mut tokens = client.tokens.clone();
    match command {
        Command::Create(args) => {
            if !args.quiet {
                warn_of_unknown_stacks(client, &args.access.stack).await?;
            }
            create(client.transport(), args).await?;
        }
        Command::Ls(args) => {
            let listed = tokens.list_tokens(v1::ListTokensRequest {}).await?.into_inner().tokens;
            args.print(TABLE, &listed.iter().map(row).collect::<Vec<_>>(), &listed)?;
            listed.iter().filter_map(narrowing_advice).flatten().for_each(output::note);
        }
        Command::Update { name, change } => {
            warn_of_unknown_stacks(client, &change.stack_add).await?;
            update(tokens, &name, change).await?;
            output::line(name)?;
        }
        Command::Revoke { names } => {
            let mut batch = Batch::new();
            for name in names {
                let request = v1::RevokeTokenRequest { token: name.clone() };
                if let Some(revoked) = batch.value(tokens.revoke_token(request).await) {
                    warn_of_git_sources(&name, &revoked.into_inner().git_sources);
                    output::line(name)?;
                }
            }
            return Ok(batch.code);
        }
        Command::Whoami(format) => {
            let user = tokens.who_am_i(v1::WhoAmIRequest {}).await?.into_inner();
            match format.is_json() {
                true => output::document(&output::api(&user))?,
                false => whoami(user)?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn create(transport: Transport, args: Create) -> anyhow::Result<()> {
    let Create { name, access, expires, quiet } = args;
    let access = v1::Access::from(access);

    let role = access.role();
    let request = v1::CreateTokenRequest {
        name: name.clone(),
        access: Some(access),
        expires_in: expires.map(proto_duration),
    };
    let created = TokensClient::new(transport).create_token(request).await?.into_inner();
    if !quiet {
        output::note(format!("Created the {role} token {name}. It is shown only once:"));
    }
    output::line(created.secret)
}

async fn update(
    mut tokens: TokensClient<Transport>,
    name: &str,
    change: AccessChange,
) -> anyhow::Result<()> {
    let mut request = v1::UpdateTokenRequest { token: name.to_owned(), ..Default::default() };
    if change.changes_only_grants() {
        request.add_grants = change.grant_add;
        request.remove_grants = change.grant_rm;
    } else {
        let all = tokens.list_tokens(v1::ListTokensRequest {}).await?.into_inner().tokens;
        let found = all.into_iter().find(|token| token.name == name || token.id == name);
        let old = found.and_then(|token| token.access);
        let old = old.with_context(|| format!("no such token: {name}"))?;
        request.access = Some(change.apply(&old)?);
        request.previous_access = Some(old);
    }
    let updated = tokens.update_token(request).await?.into_inner();
    warn_of_git_sources(name, &updated.git_sources);
    Ok(())
}

/// Names the `stacks` whose Git source was set up by the former admin `name`, who may still be able to
/// push to their repositories.
pub(super) fn warn_of_git_sources(name: &str, stacks: &[String]) {
    if stacks.is_empty() {
        return;
    }
    output::note(format!(
        "warning: {name} set up the Git sources of these stacks, which keep deploying new commits \
         with their grants: {}",
        stacks.join(", ")
    ));
    output::note(
        "Check who can push to their repositories, or run \"ctl stack source suspend STACK\".",
    );
}

/// Returns two lines of advice for a token that has the broad grants of tokens from release 0.1.
fn narrowing_advice(token: &v1::ApiToken) -> Option<[String; 2]> {
    let (name, grants) = (&token.name, &token.access.as_ref()?.grants);
    let (mut claims, mut flags) = (Vec::new(), Vec::new());
    let narrower = [("host name", "domain=HOST"), ("port from 1024", "port=PORT")];
    for (broad, (claim, narrow)) in LEGACY_GRANTS.into_iter().zip(narrower) {
        if grants.iter().any(|grant| grant == broad) {
            claims.push(claim);
            flags.push(format!("--grant-rm '{broad}' --grant-add {narrow}"));
        }
    }
    let claims = claims.join(" and ");
    (!flags.is_empty()).then(|| {
        [
            format!(
                "Token {name} can claim any free {claims}. Its stacks keep what they have if you \
                 narrow it. Replace or omit the values in capitals:"
            ),
            format!("  ctl token update {name} {}", flags.join(" ")),
        ]
    })
}

fn whoami(user: v1::WhoAmIResponse) -> anyhow::Result<()> {
    let access = user.access.unwrap_or_default();
    let lines = [
        ("Name:", user.name),
        ("Role:", access.role().to_string()),
        ("Stacks:", access.stacks.join(", ")),
        ("Grants:", access.grants.join(", ")),
        ("Expires:", expiry(user.expires_at.as_ref())),
    ];
    let mut lines = lines.iter().filter(|(_, value)| !value.is_empty());
    lines.try_for_each(|(label, value)| output::line(format!("{label:<9}{value}")))
}

pub(super) fn expiry(expires_at: Option<&Timestamp>) -> String {
    match expires_at {
        None => "never".to_owned(),
        Some(_) if time::is_pending(expires_at) => time::format_go(expires_at),
        Some(_) => "expired".to_owned(),
    }
}

fn row(token: &v1::ApiToken) -> Row {
    let access = token.access.clone().unwrap_or_default();
    let fields = object! {
        "ID": &token.id,
        "Name": &token.name,
        "Role": access.role().to_string(),
        "Stacks": access.stacks.join(", "),
        "Grants": access.grants.join(", "),
        "CreatedAt": time::ago(token.meta.as_ref().and_then(|meta| meta.created_at.as_ref())),
        "CreatedBy": &token.created_by,
        "Expires": expiry(token.expires_at.as_ref()),
    };
    Row::new(&token.name, fields)
}
