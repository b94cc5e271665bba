//! Implements `ctl login` and `ctl logout`.

use std::io::{self, IsTerminal as _, Read as _};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use prost::Message as _;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    CheckLoginRequest, CreatePayloadRequest, PayloadKind, PayloadSpec, RegistryAuth,
    RemovePayloadRequest, UpdatePayloadRequest,
};
use tonic::Code;

use super::container::terminal::RawMode;
use crate::client::Client;
use crate::host::credentials;
use crate::ui::output;

/// Log in to a registry.
///
/// Credentials are stored in Docker's credential store and sent with your requests. With --cluster,
/// the managers store them encrypted, and all current and future nodes use them to pull service
/// images. Root on any node can use cluster credentials, so prefer an account with pull-only
/// access.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl login registry.lan:5000\n  ctl login -u ann --password-stdin registry.lan:5000 <password.txt\n  ctl login --cluster registry.lan:5000"
)]
pub(crate) struct Login {
    /// Registry address (HOST[:PORT]) [default: docker.io]
    registry: Option<String>,
    /// Store the credentials for all nodes in the cluster
    #[arg(long)]
    cluster: bool,
    /// Username
    #[arg(short, long)]
    username: Option<String>,
    /// Read the password from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// Password (visible to other users on this host; prefer --password-stdin)
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
}

/// Log out from a registry.
#[derive(Debug, Args)]
pub(crate) struct Logout {
    /// Registry address (HOST[:PORT]) [default: docker.io]
    registry: Option<String>,
    /// Remove the cluster-wide credentials
    #[arg(long)]
    cluster: bool,
}

fn registry(given: Option<&String>) -> String {
    image_name::registry(given.map_or("", |given| given)).to_owned()
}

pub(super) async fn login(client: &mut Client, args: Login) -> anyhow::Result<ExitCode> {
    let registry = registry(args.registry.as_ref());
    let has_no_flags = args.username.is_none() && args.password.is_none() && !args.cluster;
    if has_no_flags && is_logged_in(client, &registry).await {
        output::line("Login Succeeded")?;
        return Ok(ExitCode::SUCCESS);
    }

    let username = match args.username {
        Some(username) => username,
        None => prompt_username(&registry)?,
    };
    let password = password(args.password, args.password_stdin)?;
    if username.is_empty() || password.is_empty() {
        bail!("a username and a password are required");
    }

    let login = RegistryAuth { registry, username, password, ..RegistryAuth::default() };
    client.images.check_login(CheckLoginRequest { registry_auth: Some(login.clone()) }).await?;
    if args.cluster {
        store_in_cluster(client, &login).await?;
    } else if let Some(path) = credentials::store(&login)? {
        output::note(format!(
            "Your password is stored unencrypted in {}, readable only by you. Configure a \
             credential helper to encrypt it.",
            path.display()
        ));
    }
    // Matches Docker's output.
    output::line("Login Succeeded")?;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the stored credentials are still valid. If so, no prompt is needed, as in
/// Docker.
async fn is_logged_in(client: &mut Client, registry: &str) -> bool {
    let Some(login) = credentials::find(registry).ok().flatten() else { return false };
    output::note("Authenticating with existing credentials...");
    let checked = client.images.check_login(CheckLoginRequest { registry_auth: Some(login) }).await;
    if let Err(status) = &checked {
        output::note(format!("Login did not succeed: {}", status.message()));
    }
    checked.is_ok()
}

/// Returns the password from the flag, from stdin or from a prompt.
pub(super) fn password(given: Option<String>, from_stdin: bool) -> anyhow::Result<String> {
    match given {
        Some(password) => Ok(password),
        None if from_stdin => {
            let mut text = String::new();
            io::stdin()
                .read_to_string(&mut text)
                .context("cannot read the password from standard input")?;
            Ok(text.trim_end_matches(['\n', '\r']).to_owned())
        }
        None => prompt_password(),
    }
}

/// Creates or updates the cluster-wide credentials. This does not trigger service updates.
async fn store_in_cluster(client: &mut Client, login: &RegistryAuth) -> anyhow::Result<()> {
    let (kind, data) = (PayloadKind::Login.into(), login.encode_to_vec());
    let request = UpdatePayloadRequest {
        kind,
        payload: login.registry.clone(),
        data: Some(data.clone()),
        ..UpdatePayloadRequest::default()
    };
    match client.control.update_payload(request).await {
        Err(status) if status.code() == Code::NotFound => {}
        updated => {
            updated?;
            return Ok(());
        }
    }
    let spec = PayloadSpec { kind, name: login.registry.clone(), ..PayloadSpec::default() };
    client.control.create_payload(CreatePayloadRequest { spec: Some(spec), data }).await?;
    Ok(())
}

pub(super) async fn logout(client: &mut Client, args: Logout) -> anyhow::Result<ExitCode> {
    let registry = registry(args.registry.as_ref());
    if args.cluster {
        let (kind, payload) = (PayloadKind::Login.into(), registry.clone());
        client.control.remove_payload(RemovePayloadRequest { kind, payload }).await?;
    } else if !credentials::erase(&registry)? {
        output::note(format!("Not logged in to {registry}"));
        return Ok(ExitCode::SUCCESS);
    }
    output::line(format!("Removing login credentials for {registry}"))?;
    Ok(ExitCode::SUCCESS)
}

fn prompt_username(registry: &str) -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        bail!("cannot prompt without a terminal; use -u/--username and --password-stdin");
    }
    let stored_name = credentials::find(registry).ok().flatten().map(|login| login.username);
    let stored_name = stored_name.filter(|name| !name.is_empty()).unwrap_or_default();
    let shown = if stored_name.is_empty() { String::new() } else { format!(" ({stored_name})") };
    output::prompt(format!("Username at {registry}{shown}: "))?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(if line.trim().is_empty() { stored_name } else { line.trim().to_owned() })
}

/// Prompts for a password without echoing it.
fn prompt_password() -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        bail!("cannot prompt without a terminal; use --password-stdin");
    }
    read_hidden("Password: ")
}

/// Prints `prompt`, and reads a line from the terminal without echoing it.
pub(super) fn read_hidden(prompt: &str) -> anyhow::Result<String> {
    output::prompt(prompt)?;
    let typed = {
        let _raw = RawMode::enter()?;
        read_raw_line(io::stdin().lock().bytes())
    };
    output::note("");
    typed?.ok_or_else(|| anyhow::anyhow!("interrupted"))
}

/// Removes the last UTF-8 character: its continuation bytes (`10xxxxxx`), then its first byte.
fn remove_last_char(bytes: &mut Vec<u8>) {
    while bytes.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
}

/// Reads a line from a raw-mode terminal, handling the erase keys. Returns `None` on Ctrl-C.
fn read_raw_line(keys: impl Iterator<Item = io::Result<u8>>) -> anyhow::Result<Option<String>> {
    const INTERRUPT: u8 = 3;
    const END: u8 = 4;
    const BACKSPACE: u8 = 8;
    const ERASE_LINE: u8 = 21;
    const DELETE: u8 = 127;

    let mut bytes = Vec::new();
    for key in keys {
        match key? {
            INTERRUPT => return Ok(None),
            b'\r' | b'\n' | END => break,
            ERASE_LINE => bytes.clear(),
            BACKSPACE | DELETE => remove_last_char(&mut bytes),
            byte => bytes.push(byte),
        }
    }
    Ok(Some(
        String::from_utf8(bytes).map_err(|_| anyhow::anyhow!("the password is not valid UTF-8"))?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_input_handles_erase_keys() {
        let line = |keys: &str| read_raw_line(keys.bytes().map(Ok)).unwrap();
        assert_eq!(line("abc\rrest").as_deref(), Some("abc"));
        assert_eq!(line("wrong\u{15}gö\u{7f}ood\n").as_deref(), Some("good"));
        assert_eq!(line("\u{7f}a").as_deref(), Some("a"));
        assert_eq!(line("ab\u{3}c\r"), None);
    }
}
