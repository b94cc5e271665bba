//! Shell completion of commands, options and object names. The shell scripts call `ctl complete`
//! with the current words, so they do not depend on the version.

mod scripts;

use std::time::Duration;

use clap::{Arg, Args, Command, CommandFactory};
use shoal_proto::v1::{
    self, ListConfigsRequest, ListContainersRequest, ListImagesRequest, ListNetworksRequest,
    ListNodesRequest, ListSecretsRequest, ListServicesRequest, ListStacksRequest,
    ListVolumesRequest,
};
use shoal_rpc::client::ALL_NODES;

use crate::cli::connection::ConnectionArgs;
use crate::client::{Client, ReadConsistency};
use crate::command::Cli;
use crate::command::volume::locate;
use crate::ui::{output, waits};
pub(crate) use scripts::Completion;

/// Timeout for fetching names from the agent. It is short because completion is interactive.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the names on other nodes, after which only local names are offered.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(1);
/// Completion kind for network names plus `bridge`, `host` and `none`.
const NETWORK_MODE: &str = "NETWORK MODE";
/// Completion kind for the `CONTAINER:` prefix of a container path.
const CONTAINER_PATH: &str = "CONTAINER:";
/// Completion kind for the `SERVICE=` prefix of a replica count.
const SERVICE_SCALE: &str = "SERVICE=";
/// Prefix of the completion kind for snapshot IDs. The volume's name follows it.
const SNAPSHOTS_OF: &str = "SNAPSHOTS OF ";
/// Timeout for listing snapshots, for which a node must open the repository.
const SNAPSHOT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Print completions for the last word.
#[derive(Debug, Args)]
pub(crate) struct Complete {
    /// Words after "ctl"; the last one is being completed and may be empty
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// The source of completions for a word.
#[derive(Debug, PartialEq, Eq)]
enum Candidates {
    Words(Vec<String>),
    /// Names of objects of one kind: a usage placeholder such as `CONTAINER`, or [`NETWORK_MODE`]
    /// or [`CONTAINER_PATH`].
    Names(String),
    /// File names, which the shell completes.
    Files,
}

impl Complete {
    /// Prints one completion per line, or nothing if the shell should complete file names.
    pub(crate) async fn run(&self, connection: &ConnectionArgs) -> anyhow::Result<()> {
        let last = self.words.last().map(String::as_str).unwrap_or_default();
        let (typed, option_prefix) = split_inline_value(&self.words);

        let mut words = match candidates(&Cli::command(), &typed) {
            Candidates::Words(words) => words,
            Candidates::Names(kind) => {
                let is_slow = kind.starts_with(SNAPSHOTS_OF);
                let timeout = if is_slow { SNAPSHOT_LOOKUP_TIMEOUT } else { LOOKUP_TIMEOUT };
                tokio::time::timeout(timeout, fetch_names(connection, &kind))
                    .await
                    .ok()
                    .and_then(Result::ok)
                    .into_iter()
                    .flatten()
                    .filter(|name| is_shell_safe(name))
                    .collect()
            }
            Candidates::Files => Vec::new(),
        };

        words.iter_mut().for_each(|word| word.insert_str(0, &option_prefix));
        words.retain(|word| word.starts_with(last));
        words.sort();
        words.dedup();
        words.iter().try_for_each(output::line)
    }
}

/// Returns whether `name` is safe to insert into a command line. Bash does not quote completions,
/// and nodes choose their own names.
fn is_shell_safe(name: &str) -> bool {
    !name.starts_with('-')
        && name
            .chars()
            .all(|character| character.is_alphanumeric() || "_-.:/=@+".contains(character))
}

/// Splits a final `--option=value` into two words. Also returns the `--option=` prefix, if any.
fn split_inline_value(words: &[String]) -> (Vec<String>, String) {
    let last = words.last().filter(|last| last.starts_with("--"));
    match last.and_then(|last| last.split_once('=')) {
        Some((option, value)) => {
            let split = [option, value].map(str::to_owned);
            ([&words[..words.len() - 1], &split].concat(), format!("{option}="))
        }
        None => (words.to_vec(), String::new()),
    }
}

fn takes_value(arg: &Arg) -> bool {
    let values = arg.get_num_args().map_or(1, |range| range.min_values());
    arg.get_action().takes_values() && values > 0
}

/// Returns the option that `word` names if its value is the next word.
fn pending_option<'c>(root: &'c Command, command: &'c Command, word: &str) -> Option<&'c Arg> {
    let arguments = command.get_arguments().chain(root.get_arguments());
    let options: Vec<&Arg> = arguments.filter(|arg| !arg.is_positional()).collect();
    let mut options = options.into_iter();
    let found = match word.strip_prefix("--") {
        Some(long) => options
            .find(|arg| arg.get_long_and_visible_aliases().is_some_and(|all| all.contains(&long))),
        // The first short option that takes a value consumes the rest of the word, if any.
        None => {
            let short_option = |letter| options.clone().find(|arg| arg.get_short() == Some(letter));
            let mut letters = word.chars().skip(1);
            let first =
                letters.find_map(|letter| short_option(letter).filter(|arg| takes_value(arg)));
            first.filter(|_| letters.next().is_none())
        }
    };
    found.filter(|arg| takes_value(arg))
}

/// Decides how to complete the last of `words`, from the subcommands and options that precede it.
fn candidates(root: &Command, words: &[String]) -> Candidates {
    let Some((last, before)) = words.split_last() else { return Candidates::Files };

    let mut command = root;
    let mut path = Vec::new();
    let mut option = None;
    let mut positionals = Vec::new();
    for word in before {
        let is_option_value = option.take().is_some();
        if is_option_value {
            continue;
        }
        if word.len() > 1 && word.starts_with('-') {
            option = pending_option(root, command, word);
        } else if let Some(next) = command.find_subcommand(word).filter(|_| positionals.is_empty())
        {
            command = next;
            path.push(next.get_name());
        } else {
            positionals.push(word.as_str());
        }
    }
    if let Some(option) = option {
        return option_values(option);
    }

    let options_have_ended =
        !positionals.is_empty() && command.get_positionals().any(Arg::is_trailing_var_arg_set);
    if last.starts_with('-') && !options_have_ended {
        return option_names(root, command);
    }

    if command.has_subcommands() && command.get_positionals().next().is_none() {
        let shown = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        return Candidates::Words(
            shown.map(|subcommand| subcommand.get_name().to_owned()).collect(),
        );
    }
    positional_values(command, &path, &positionals)
}

/// Completes the value of an option by the option's name, or else by its placeholder.
fn option_values(option: &Arg) -> Candidates {
    let long = option.get_long().unwrap_or_default();
    // `--name` needs a new name, so do not offer existing ones.
    if long == "name" {
        return Candidates::Files;
    }

    let placeholder = option.get_value_names().and_then(|names| names.first());
    match (candidates_by_name(option, long), placeholder) {
        (Candidates::Files, Some(name)) if *name != "NAME" => candidates_by_name(option, name),
        (found, _) => found,
    }
}

fn option_names(root: &Command, command: &Command) -> Candidates {
    let all = command.get_arguments().chain(root.get_arguments().filter(|arg| arg.is_global_set()));
    let long = all.filter(|arg| !arg.is_hide_set()).filter_map(Arg::get_long);
    Candidates::Words(long.chain(["help"]).map(|long| format!("--{long}")).collect())
}

/// Completes the positional argument after `given`. `path` has the subcommands up to `command`.
fn positional_values(command: &Command, path: &[&str], given: &[&str]) -> Candidates {
    let next = command.get_positionals().nth(given.len());
    let Some(arg) = next.or_else(|| command.get_positionals().last()) else {
        return Candidates::Files;
    };
    let placeholder =
        arg.get_value_names().and_then(|names| names.get(given.len()).or(names.first()));

    // Do not offer existing names to `create`. Elsewhere, NAME means the command's own object type.
    let command_group = path.first().copied().unwrap_or_default();
    match (path.last(), placeholder) {
        (Some(&"create"), Some(name)) if *name != "IMAGE" => Candidates::Files,
        (_, Some(name)) if *name == "SNAPSHOT" => {
            let volume = given.last().copied().unwrap_or_default();
            Candidates::Names(format!("{SNAPSHOTS_OF}{volume}"))
        }
        (_, Some(name)) if *name == "HOST" && command_group == "ingress" => {
            Candidates::Names("HOST".to_owned())
        }
        (Some(&"cp"), _) => Candidates::Names(CONTAINER_PATH.to_owned()),
        (_, Some(name)) if *name == "COMMAND" => Candidates::Files,
        (_, Some(name)) if *name == "NAME" && command_group != "inspect" => {
            Candidates::Names(command_group.trim_end_matches('s').to_uppercase())
        }
        (_, Some(name)) => candidates_by_name(arg, name),
        (_, None) => candidates_by_name(arg, arg.get_id().as_str()),
    }
}

/// Returns the fixed values of `arg`, or else infers the kind of object from `name`, which is the
/// argument's placeholder, long name or ID. Falls back to file names.
fn candidates_by_name(arg: &Arg, name: &str) -> Candidates {
    let possible: Vec<String> =
        arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if !possible.is_empty() {
        return Candidates::Words(possible);
    }

    let kind = name.to_uppercase();
    // Accept plural placeholders.
    let kind = kind.strip_suffix('S').unwrap_or(&kind);
    match kind {
        "NAME" if arg.get_long() == Some("context") => Candidates::Names("CONTEXT".to_owned()),
        "FILTER" => Candidates::Words(filter_keys(arg)),
        "NETWORK" if !arg.is_positional() => Candidates::Names(NETWORK_MODE.to_owned()),
        "CONTAINER" | "SERVICE" | "STACK" | "NODE" | "NETWORK" | "VOLUME" | "IMAGE" | "NAME" => {
            Candidates::Names(kind.to_owned())
        }
        "NOTIFIER" | "OPERATION" => Candidates::Names(kind.to_owned()),
        "PASSWORD-SECRET" | "CREDENTIALS-SECRET" => Candidates::Names("SECRET".to_owned()),
        "VOLUMES-FROM" | "LINK" => Candidates::Names("CONTAINER".to_owned()),
        "SERVICE=REPLICA" => Candidates::Names(SERVICE_SCALE.to_owned()),
        "LIKE" => Candidates::Names("SERVICE".to_owned()),
        _ => Candidates::Files,
    }
}

/// Extracts filter keys from the option's help text, such as `name=PATTERN, label=…`.
fn filter_keys(arg: &Arg) -> Vec<String> {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let words = help.split_whitespace().filter_map(|word| word.split_once('='));
    words.map(|(key, _)| format!("{key}=")).collect()
}

/// Fetches the names to offer for the `kind` of a [`Candidates::Names`].
async fn fetch_names(connection: &ConnectionArgs, kind: &str) -> anyhow::Result<Vec<String>> {
    if kind == "CONTEXT" {
        return crate::host::contexts::names();
    }

    let mut client = connection.target()?.connect(ReadConsistency { stale: true }).await?;
    if let Some(volume) = kind.strip_prefix(SNAPSHOTS_OF) {
        let default_node =
            client.control.get_info(v1::GetInfoRequest {}).await?.into_inner().node_id;
        let source =
            v1::BackupSource { volume: volume.to_owned(), default_node, ..Default::default() };
        let found = client.control.list_volume_snapshots(source).await;
        let found = found.into_iter().flat_map(|found| found.into_inner().snapshots);
        return Ok(found
            .map(|snapshot| format!("{:.8}", snapshot.id))
            .chain(["latest".to_owned()])
            .collect());
    }

    // Ignore errors: a worker can list only its local objects.
    let mut known = async |kind: &str| list_names(&mut client, kind).await.unwrap_or_default();
    Ok(match kind {
        NETWORK_MODE => {
            let builtin = ["bridge", "host", "none"].map(str::to_owned);
            known("NETWORK").await.into_iter().chain(builtin).collect()
        }
        CONTAINER_PATH => known("CONTAINER").await.into_iter().map(|name| name + ":").collect(),
        SERVICE_SCALE => known("SERVICE").await.into_iter().map(|name| name + "=").collect(),
        "NAME" => {
            let mut all = Vec::new();
            for kind in ["CONTAINER", "IMAGE", "VOLUME", "NETWORK", "SERVICE", "NODE"] {
                all.extend(known(kind).await);
            }
            all
        }
        kind => known(kind).await,
    })
}

/// Lists the names of all objects of the given kind.
pub(crate) async fn list_names(client: &mut Client, kind: &str) -> anyhow::Result<Vec<String>> {
    Ok(match kind {
        "CONTAINER" => container_names(client).await?,
        "IMAGE" => {
            let found =
                client.images.list_images(ListImagesRequest::default()).await?.into_inner().images;
            found.into_iter().flat_map(|image| image.tags).collect()
        }
        "VOLUME" => volume_names(client).await?,
        "NETWORK" => {
            let found = client.list(ListNetworksRequest::default()).await?;
            found.into_iter().map(|network| network.spec.unwrap_or_default().name).collect()
        }
        "NODE" => {
            let found = client.list(ListNodesRequest::default()).await?;
            found.into_iter().map(|node| node.spec.unwrap_or_default().name).collect()
        }
        "SERVICE" => {
            let found = client.list(ListServicesRequest::default()).await?;
            let services = found.into_iter().map(|summary| summary.service.unwrap_or_default());
            services.map(|service| service.spec.unwrap_or_default().name).collect()
        }
        "STACK" => {
            let found = client.list(ListStacksRequest::default()).await?;
            let stacks = found.into_iter().map(|summary| summary.stack.unwrap_or_default());
            stacks.map(|stack| stack.spec.unwrap_or_default().name).collect()
        }
        "SECRET" | "CONFIG" => {
            let found = match kind {
                "SECRET" => client.list(ListSecretsRequest::default()).await?,
                _ => client.list(ListConfigsRequest::default()).await?,
            };
            let payloads = found.into_iter().map(|summary| summary.payload.unwrap_or_default());
            payloads.map(|payload| payload.spec.unwrap_or_default().name).collect()
        }
        "OPERATION" => {
            let found = waits::operations(client, "").await?;
            let cancelable = found.into_iter().filter(|operation| operation.cancelable);
            cancelable.map(|operation| operation.id).collect()
        }
        "TOKEN" => {
            let mut tokens = client.tokens.clone();
            let found = tokens.list_tokens(v1::ListTokensRequest {}).await?.into_inner();
            found.tokens.into_iter().map(|token| token.name).collect()
        }
        "USER" => {
            let mut users = client.users.clone();
            let found = users.list_users(v1::ListUsersRequest {}).await?.into_inner();
            found.users.into_iter().map(|user| user.name).collect()
        }
        "NOTIFIER" => {
            let mut alerts = client.alerts.clone();
            let found = alerts.list_notifiers(v1::ListNotifiersRequest {}).await?.into_inner();
            found.notifiers.into_iter().map(|notifier| notifier.name).collect()
        }
        "HOST" => {
            let found = client.ingress.list_routes(v1::ListRoutesRequest::default()).await?;
            let routes = found.into_inner().routes;
            routes.into_iter().filter_map(|status| Some(status.route?.host)).collect()
        }
        _ => Vec::new(),
    })
}

/// Lists the containers of all nodes, or only the local ones if that fails or takes too long.
async fn container_names(client: &mut Client) -> anyhow::Result<Vec<String>> {
    let request = |node: &str| ListContainersRequest {
        all: true,
        node: node.to_owned(),
        ..Default::default()
    };
    let everywhere = client.containers.list_containers(request(ALL_NODES));
    let found = match tokio::time::timeout(CLUSTER_TIMEOUT, everywhere).await {
        Ok(Ok(found)) => found,
        _ => client.containers.list_containers(request("")).await?,
    };
    let found = found.into_inner().containers;

    // Offer service containers by slot name, which outlives the task ID.
    let slot_name = |name: &str, task: &str| {
        let slot = name.strip_suffix(task).and_then(|name| name.strip_suffix('.'));
        slot.filter(|_| !task.is_empty()).unwrap_or(name).to_owned()
    };
    Ok(found.iter().map(|container| slot_name(&container.name, &container.task_id)).collect())
}

async fn volume_names(client: &mut Client) -> anyhow::Result<Vec<String>> {
    let request = ListVolumesRequest { sizes: false, ..Default::default() };
    let found = client.volumes.list_volumes(request).await?;
    let local = found.into_inner().volumes.into_iter().map(|volume| volume.name);
    let known = tokio::time::timeout(CLUSTER_TIMEOUT, locate::known_names(client)).await;
    Ok(local.chain(known.unwrap_or_default()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_names_with_shell_metacharacters() {
        for name in ["web.1", "127.0.0.1:5000/a_b:1", "web:", "web=", "küche"] {
            assert!(is_shell_safe(name), "{name}");
        }
        for name in ["a;id", "a b", "$(id)", "`id`", "a>b", "a*", "!!", "~", "--force"] {
            assert!(!is_shell_safe(name), "{name}");
        }
    }

    fn at(line: &str) -> Candidates {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        candidates(&Cli::command(), &split_inline_value(&words).0)
    }

    #[test]
    fn completes_object_names() {
        for (line, kind) in [
            ("stop ", "CONTAINER"),
            ("stop a ", "CONTAINER"),
            ("exec -it ", "CONTAINER"),
            ("exec -u 0 w", "CONTAINER"),
            ("container logs --tail 5 ", "CONTAINER"),
            ("run --rm ", "IMAGE"),
            ("run --network ", NETWORK_MODE),
            ("run --network=n", NETWORK_MODE),
            ("run -eA=w ", "IMAGE"),
            ("images ", "IMAGE"),
            ("service scale ", SERVICE_SCALE),
            ("cp ", CONTAINER_PATH),
            ("cp file w", CONTAINER_PATH),
            ("run --volumes-from ", "CONTAINER"),
            ("run --like ", "SERVICE"),
            ("rmi ", "IMAGE"),
            ("service ps ", "SERVICE"),
            ("service create ", "IMAGE"),
            ("stack rm ", "STACK"),
            ("node update ", "NODE"),
            ("node inspect ", "NODE"),
            ("volume inspect ", "VOLUME"),
            ("secret rm ", "SECRET"),
            ("network connect ", "NETWORK"),
            ("network connect net ", "CONTAINER"),
            ("inspect ", "NAME"),
            ("stack ps ", "STACK"),
            ("token revoke ", "TOKEN"),
            ("notify test ", "NOTIFIER"),
            ("operation cancel ", "OPERATION"),
            ("ingress renew ", "HOST"),
            ("volume move data --to ", "NODE"),
            ("volume restore data --node a ", "SNAPSHOTS OF data"),
        ] {
            assert_eq!(at(line), Candidates::Names(kind.to_owned()), "{line}");
        }
        for line in [
            "exec web ",
            "run app -",
            "volume create ",
            "run --env-file ",
            "run --name ",
            "build ",
            "build -t app ",
        ] {
            assert_eq!(at(line), Candidates::Files, "{line}");
        }
    }

    #[test]
    fn completes_commands_options_and_values() {
        let words = |line: &str| match at(line) {
            Candidates::Words(words) => words.join(" "),
            other => format!("{other:?}"),
        };
        assert!(words("").contains("run") && !words("").contains("complete"));
        assert!(words("service ").contains("rollback"));
        assert!(words("ps --").contains("--no-trunc"));
        assert_eq!(words("node update --availability "), "active pause drain");
        assert_eq!(words("run --pull "), "always missing never");
        for line in ["ps -f ", "container ls --filter "] {
            assert!(words(line).starts_with("name= id= status= label= "), "{}", words(line));
        }
        assert_eq!(words("image prune --filter "), "until= label= label!=");
    }
}
