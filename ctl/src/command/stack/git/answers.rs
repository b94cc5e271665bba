//! Asks a user at a terminal for the grants, variables and files that a waiting commit lacks.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use anyhow::{Context, bail, ensure};
use shoal_proto::StatusExt as _;
use shoal_proto::text::secret::is_secret_name;
use shoal_proto::v1::{
    ErrorReason, GitMissingInputs, GitSource, MissingVariable, ReviewGitSyncRequest, UserRole,
    WhoAmIRequest,
};
use tokio::sync::oneshot;

use super::{get, review, settings, show, sources};
use crate::client::Client;
use crate::command::login;
use crate::ui::{confirm, output};

/// The variables and secret files that a user has entered.
#[derive(Default)]
pub(super) struct Values {
    pub(super) variables: BTreeMap<String, String>,
    pub(super) files: BTreeMap<String, Vec<u8>>,
}

/// Returns whether a user can see questions and answer them.
pub(super) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for everything that the waiting sync of `source` lacks, and lets it continue. `request` has
/// the answers that were given as flags.
///
/// # Errors
/// Fails if the user declines or may not add the grants, or if another sync has replaced this one.
pub(super) async fn ask(
    client: &Client,
    source: &GitSource,
    request: ReviewGitSyncRequest,
) -> anyhow::Result<()> {
    let sync = source.sync.clone().unwrap_or_default();
    let missing = sync.missing.clone().unwrap_or_default();
    // The leader decides whether a deployer holds the host names that it gives.
    if missing.needs_admin() && !is_admin(client).await? {
        bail!(show::explain(source));
    }

    let commit = show::commit(sync.commit.as_ref());
    confirm::list(&format!("Commit {commit} needs"), missing.lines());
    let stack = source.stack.clone();
    let request = ReviewGitSyncRequest { stack, sync: sync.number, approve: true, ..request };
    let mut request = on_thread(move || fill_in(&missing, request)).await?;

    // With new values, the leader plans the commit again before it can be approved.
    let has_values = !request.set_variables.is_empty() || !request.set_secret_files.is_empty();
    let requires_approval = source.spec.as_ref().is_some_and(|spec| spec.require_approval);
    if !has_values && (requires_approval || !sync.consequences.is_empty()) {
        review::print(&sync, get(client, &source.stack).await?.plan.as_ref())?;
        on_thread(move || confirm::accept_risk(&format!("deploy commit {commit}"), false)).await?;
    }

    match sources(client).review_git_sync(request.clone()).await {
        Err(status) if status.reason() == ErrorReason::UntrustedEdits => {
            output::note(status.message());
            on_thread(|| confirm::accept_risk("trust these deployers", false)).await?;
            request.trust_edits = true;
            sources(client).review_git_sync(request).await?;
        }
        reviewed => drop(reviewed?),
    }
    Ok(())
}

/// Asks for the variables and files of `missing`. An empty answer leaves one unset.
pub(super) async fn ask_for_optional_values(missing: GitMissingInputs) -> anyhow::Result<Values> {
    on_thread(move || {
        let mut values = Values { variables: read_variables(&missing)?, ..Values::default() };
        for path in missing.files {
            let question = format!("File on this machine to store as {path} (Enter stores none): ");
            if let Some(contents) = read_file(&question)? {
                values.files.insert(path, contents);
            }
        }
        Ok(values)
    })
    .await
}

async fn is_admin(client: &Client) -> anyhow::Result<bool> {
    let user = client.tokens.clone().who_am_i(WhoAmIRequest {}).await?;
    Ok(user.into_inner().access.is_some_and(|access| access.role() == UserRole::Admin))
}

/// Runs `prompt` on a thread of its own, so that the caller still reacts to Ctrl-C and can exit.
async fn on_thread<T: Send + 'static>(
    prompt: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, answer) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(prompt())))?;
    answer.await?
}

/// Asks one question for the grants, and one for each variable and file.
fn fill_in(
    missing: &GitMissingInputs,
    mut request: ReviewGitSyncRequest,
) -> anyhow::Result<ReviewGitSyncRequest> {
    ask_for_grants(missing, &mut request)?;

    request.set_variables.extend(read_variables(missing)?);

    for path in &missing.files {
        let contents = read_file(&format!("File on this machine to store as {path}: "))?
            .with_context(|| format!("canceled: the commit needs the file {path}"))?;
        request.set_secret_files.insert(path.clone(), contents);
    }
    Ok(request)
}

/// Asks for each variable of `missing`, and returns those that were given a value.
fn read_variables(missing: &GitMissingInputs) -> anyhow::Result<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    for variable in &missing.variables {
        let value = read_value(variable)?;
        if !value.is_empty() {
            values.insert(variable.name.clone(), value);
        }
    }
    Ok(values)
}

/// Asks for the name of a local file, and returns its contents unless the user names none.
fn read_file(question: &str) -> anyhow::Result<Option<Vec<u8>>> {
    match read_line(question)?.trim() {
        "" | "-" => Ok(None),
        file => settings::read(file).map(Some),
    }
}

fn ask_for_grants(
    missing: &GitMissingInputs,
    request: &mut ReviewGitSyncRequest,
) -> anyhow::Result<()> {
    let open = missing.grants.iter().filter(|needed| !request.add_grants.contains(&needed.grant));
    let (named, listed): (Vec<_>, Vec<_>) = open.partition(|needed| needed.must_be_named);

    if !listed.is_empty() {
        if listed.iter().any(|needed| needed.grant == "host") {
            output::note("warning: the grant host is equivalent to root on every node");
        }
        confirm::accept_risk(
            "give these grants to everyone who can push to the repository",
            false,
        )?;
        request.accept_grants = true;
    }

    for grant in named.into_iter().map(|needed| &needed.grant) {
        output::note("The Docker socket gives everyone who can push a role in the whole cluster.");
        let answer = confirm::read_answer(&format!("To allow it, type \"{grant}\":"))?;
        ensure!(answer == *grant, "canceled");
        request.add_grants.push(grant.clone());
    }
    Ok(())
}

/// Reads the value of `variable`. It is empty only if the variable is optional.
fn read_value(variable: &MissingVariable) -> anyhow::Result<String> {
    let name = &variable.name;
    let prompt = match variable.required {
        true => format!("{name}: "),
        false => format!("{name} (Enter leaves it unset): "),
    };

    let value =
        if is_secret_name(name) { login::read_hidden(&prompt)? } else { read_line(&prompt)? };
    ensure!(
        !value.is_empty() || !variable.required,
        "canceled: the commit needs a value for {name}"
    );
    Ok(value)
}

fn read_line(prompt: &str) -> anyhow::Result<String> {
    output::prompt(prompt)?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).context("cannot read the answer")?;
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}
