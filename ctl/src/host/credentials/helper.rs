//! Programs that keep logins: `docker-credential-NAME` (github.com/docker/docker-credential-helpers).

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use shoal_proto::v1::RegistryLogin;

use super::server;

/// The user name that stands for an identity token.
const TOKEN: &str = "<token>";
/// What a helper answers that has no login; there is no other sign of it.
const MISSING: &str = "credentials not found";

pub(super) fn get(helper: &str, registry: &str) -> anyhow::Result<Option<RegistryLogin>> {
    let Some(answer) = run(helper, "get", server(registry))? else { return Ok(None) };
    let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
    let (Some(username), Some(secret)) = (answer["Username"].as_str(), answer["Secret"].as_str())
    else {
        bail!("docker-credential-{helper} answers with no login");
    };
    let mut login = RegistryLogin { registry: registry.to_owned(), ..RegistryLogin::default() };
    match username {
        TOKEN => secret.clone_into(&mut login.identity_token),
        username => {
            username.clone_into(&mut login.username);
            secret.clone_into(&mut login.password);
        }
    }
    Ok(Some(login))
}

pub(super) fn store(helper: &str, login: &RegistryLogin) -> anyhow::Result<()> {
    let server = server(&login.registry);
    let input = json!({"ServerURL": server, "Username": login.username, "Secret": login.password});
    run(helper, "store", &input.to_string()).map(drop)
}

pub(super) fn erase(helper: &str, registry: &str) -> anyhow::Result<()> {
    run(helper, "erase", server(registry)).map(drop)
}

/// Its answer; none when it has no such login.
fn run(helper: &str, verb: &str, input: &str) -> anyhow::Result<Option<String>> {
    if helper.contains('/') {
        bail!("{helper:?} names no program that keeps logins");
    }
    let program = format!("docker-credential-{helper}");
    let mut child = Command::new(&program)
        .arg(verb)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("can't run {program}, which Docker's settings name"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // One that does not read has ended, and says why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().with_context(|| format!("can't hear {program}"))?;
    let answer = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    match output.status.success() {
        true => Ok(Some(answer)),
        false if answer.contains(MISSING) => Ok(None),
        false => bail!("{program} {verb} fails: {answer}"),
    }
}
