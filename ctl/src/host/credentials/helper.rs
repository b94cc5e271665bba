//! Runs `docker-credential-NAME` helpers (github.com/docker/docker-credential-helpers).

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use shoal_proto::v1::RegistryAuth;

use super::server;

/// The username that marks the secret as an identity token.
const TOKEN: &str = "<token>";
/// A helper's output when it has no credentials. The protocol has no other way to signal this.
const MISSING: &str = "credentials not found";

pub(super) fn get(helper: &str, registry: &str) -> anyhow::Result<Option<RegistryAuth>> {
    let Some(response) = run(helper, "get", server(registry))? else { return Ok(None) };
    let response: Value = serde_json::from_str(&response).unwrap_or_default();
    let (Some(username), Some(secret)) =
        (response["Username"].as_str(), response["Secret"].as_str())
    else {
        bail!("docker-credential-{helper} returned an invalid response");
    };
    let mut login = RegistryAuth { registry: registry.to_owned(), ..RegistryAuth::default() };
    match username {
        TOKEN => secret.clone_into(&mut login.identity_token),
        username => {
            username.clone_into(&mut login.username);
            secret.clone_into(&mut login.password);
        }
    }
    Ok(Some(login))
}

pub(super) fn store(helper: &str, login: &RegistryAuth) -> anyhow::Result<()> {
    let server = server(&login.registry);
    let input = json!({"ServerURL": server, "Username": login.username, "Secret": login.password});
    run(helper, "store", &input.to_string()).map(drop)
}

pub(super) fn erase(helper: &str, registry: &str) -> anyhow::Result<()> {
    run(helper, "erase", server(registry)).map(drop)
}

/// Runs a helper and returns its output, or `None` if it has no matching credentials.
fn run(helper: &str, verb: &str, input: &str) -> anyhow::Result<Option<String>> {
    if helper.contains('/') {
        bail!("invalid credential helper name {helper:?}");
    }
    let program = format!("docker-credential-{helper}");
    let mut child = Command::new(&program)
        .arg(verb)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| {
            format!("cannot run {program}, the credential helper set in Docker's config.json")
        })?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the write fails, the helper has exited and its output explains why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output =
        child.wait_with_output().with_context(|| format!("cannot read the output of {program}"))?;
    let response = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    match output.status.success() {
        true => Ok(Some(response)),
        false if response.contains(MISSING) => Ok(None),
        false => bail!("{program} {verb} failed: {response}"),
    }
}
