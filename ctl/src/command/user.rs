//! Implements `ctl user`.

mod tables;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{self, LoginMethod};

use super::ListArgs;
use super::access_flags::{AccessChange, NewAccess, warn_of_unknown_stacks};
use super::token::{GRANTS_HELP, warn_of_git_sources};
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::{confirm, output, time};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a user, and print a link with which they log in once
    #[command(visible_alias = "create", after_help = GRANTS_HELP)]
    Invite {
        /// User name, which events show as user:NAME
        name: String,
        #[command(flatten)]
        access: NewAccess,
        /// End the user's access after this time, such as 30d (default: never)
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        access_expires: Option<Duration>,
        /// Expire the link after this time (default: 3d)
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        link_expires: Option<Duration>,
        /// Same as --link-expires, with a warning
        #[arg(long, hide = true, conflicts_with = "link_expires", value_name = "DURATION", value_parser = duration::parse)]
        expires: Option<Duration>,
    },
    /// Print a link with which an invited user logs in on another device
    Link {
        /// User name (default: you)
        name: Option<String>,
        /// Expire the link after this time (default: 3d, or 15m for your own)
        #[arg(long, alias = "link-expires", value_name = "DURATION", value_parser = duration::parse)]
        expires: Option<Duration>,
    },
    /// List users
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Change the role, stacks, grants or expiry of an invited user
    #[command(after_help = GRANTS_HELP)]
    Update {
        /// User name
        name: String,
        #[command(flatten)]
        change: AccessChange,
        /// End the user's access after this time from now, such as 30d, or "never"
        #[arg(long, group = "AccessChange", value_name = "DURATION", value_parser = parse_lifetime)]
        access_expires: Option<Duration>,
    },
    /// Remove users and end their sessions
    ///
    /// If a user has created API tokens, asks whether to revoke them. A script must choose.
    #[command(visible_alias = "remove")]
    Rm {
        /// User names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Revoke the tokens that the users have created, directly or with such a token
        #[arg(long, conflicts_with = "keep_tokens")]
        revoke_tokens: bool,
        /// Keep those tokens, with which the users may still have access
        #[arg(long)]
        keep_tokens: bool,
    },
    /// List the sessions of browsers and of ctl
    Sessions {
        /// User name, or token:NAME (default: all that you may see)
        name: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// End all sessions of a user, or one session. An invited user then needs a new link
    Logout {
        /// User name, or token:NAME
        #[arg(required_unless_present = "session")]
        name: Option<String>,
        /// End only the session with this ID
        #[arg(long, value_name = "ID", conflicts_with = "name")]
        session: Option<String>,
    },
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    let mut users = client.users.clone();
    match command {
        Command::Invite { name, access, access_expires, link_expires, expires } => {
            require_public_url(client).await?;
            warn_of_unknown_stacks(client, &access.stack).await?;
            // For a token, this flag ends the access.
            if expires.is_some() {
                output::note(
                    "warning: --expires limits only the link, like --link-expires; to end the \
                     user's access, use --access-expires",
                );
            }
            let request = v1::InviteUserRequest {
                name,
                access: Some(access.into()),
                expires_in: link_expires.or(expires).map(proto_duration),
                access_expires_in: access_expires.map(proto_duration),
            };
            print_link(users.invite_user(request).await?.into_inner().link)?;
        }
        Command::Link { name, expires } => {
            require_public_url(client).await?;
            let request = v1::CreateLoginLinkRequest {
                name: name.unwrap_or_default(),
                expires_in: expires.map(proto_duration),
            };
            print_link(users.create_login_link(request).await?.into_inner().link)?;
        }
        Command::Ls(args) => {
            let all = users.list_users(v1::ListUsersRequest {}).await?.into_inner().users;
            args.print(tables::USERS, &Vec::from_iter(all.iter().map(tables::user)), &all)?;
        }
        Command::Update { name, change, access_expires } => {
            let all = users.list_users(v1::ListUsersRequest {}).await?.into_inner().users;
            let found = all.into_iter().find(|user| user.name == name.trim_start_matches("user:"));
            let old = found.and_then(|user| user.access);
            let old = old.with_context(|| format!("no such user: {name}"))?;

            warn_of_unknown_stacks(client, &change.stack_add).await?;
            let access = Some(change.apply(&old)?);
            let request = v1::UpdateUserRequest {
                name: name.clone(),
                access,
                previous_access: Some(old),
                access_expires_in: access_expires.map(proto_duration),
            };
            let updated = users.update_user(request).await?.into_inner();
            warn_of_git_sources(&name, &updated.git_sources);
            output::line(name)?;
        }
        Command::Rm { names, revoke_tokens, keep_tokens } => {
            let chosen = (revoke_tokens || keep_tokens).then_some(revoke_tokens);
            let mut batch = Batch::new();
            for name in names {
                let revoke_tokens = match chosen {
                    None if std::io::stdin().is_terminal() => {
                        ask_about_tokens(client, &name).await?
                    }
                    chosen => chosen,
                };
                let removed =
                    users.remove_user(v1::RemoveUserRequest { name, revoke_tokens }).await;
                if let Some(removed) = batch.value(removed) {
                    let removed = removed.into_inner();
                    let user = removed.user.unwrap_or_default();
                    warn_of_git_sources(&user.name, &removed.git_sources);
                    print_removed(&user, revoke_tokens == Some(true))?;
                }
            }
            return Ok(batch.code);
        }
        Command::Sessions { name, list } => {
            let request = v1::ListLoginSessionsRequest { user: name.unwrap_or_default() };
            let all = users.list_login_sessions(request).await?.into_inner().sessions;
            list.print(tables::SESSIONS, &Vec::from_iter(all.iter().map(tables::session)), &all)?;
        }
        Command::Logout { name, session } => {
            let user = name.unwrap_or_default();
            let id = session.unwrap_or_default();
            let ended = format!("{user}{id}");
            users.end_login_sessions(v1::EndLoginSessionsRequest { id, user }).await?;
            output::line(ended)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses the lifetime of a user's access. The API takes zero for `never`.
fn parse_lifetime(text: &str) -> anyhow::Result<Duration> {
    if text == "never" {
        return Ok(Duration::ZERO);
    }
    let lifetime = duration::parse(text)?;
    ensure!(!lifetime.is_zero(), "expected a time longer than 0s, or \"never\"");
    Ok(lifetime)
}

async fn require_public_url(client: &mut Client) -> anyhow::Result<()> {
    let ingress = client.ingress.get_ingress(v1::GetIngressRequest::default()).await?.into_inner();
    ensure!(
        !ingress.public_url.is_empty(),
        "a link needs the dashboard's URL; run \"ctl dashboard publish HOST\", or for the API port \
         \"ctl cluster update --dashboard-url https://HOST:PORT\""
    );
    Ok(())
}

fn print_link(link: Option<v1::LoginLink>) -> anyhow::Result<()> {
    let link = link.unwrap_or_default();
    let mut expiry = link.expires_at.unwrap_or_default();
    // Add a margin so that the full lifetime is shown: durations are rounded down, and a moment has
    // passed since the link was created.
    expiry.seconds += 2;
    let expiry = time::relative(&expiry);
    output::note(format!("This link logs in one browser, and expires {expiry}. Keep it private:"));
    output::line(link.base_url + &link.path)
}

/// Returns whether to revoke the tokens that the user `name` has created, or `None` if there are none.
async fn ask_about_tokens(client: &Client, name: &str) -> anyhow::Result<Option<bool>> {
    let listed = client.users.clone().list_users(v1::ListUsersRequest {}).await?;
    let mut all = listed.into_inner().users.into_iter();
    let user = all.find(|user| user.name == name.trim_start_matches("user:")).unwrap_or_default();
    if user.created_tokens.is_empty() {
        return Ok(None);
    }

    confirm::list(&format!("{name} has created these tokens"), user.created_tokens);
    let question = "Revoke them? That also stops the scripts that use them. [revoke/keep]";
    match confirm::read_answer(question)?.as_str() {
        "revoke" | "r" | "yes" | "y" => Ok(Some(true)),
        "keep" | "k" | "no" | "n" => Ok(Some(false)),
        _ => anyhow::bail!("canceled"),
    }
}

fn print_removed(user: &v1::UserAccount, has_revoked_tokens: bool) -> anyhow::Result<()> {
    let name = &user.name;
    if user.method() == LoginMethod::Oidc {
        output::note(format!(
            "warning: {name} can log in again while a rule matches; see \"ctl oidc show\""
        ));
    }

    if !user.invited_users.is_empty() {
        let invited = user.invited_users.join(", ");
        output::note(format!("{name} invited {invited}. Their sessions continue."));
    }

    if !user.created_tokens.is_empty() {
        let outcome = if has_revoked_tokens { "Revoked" } else { "Kept" };
        let tokens = user.created_tokens.join(", ");
        output::note(format!("{outcome} the tokens that {name} created: {tokens}"));
    }
    output::line(name)
}
