//! Names the right command for a natural guess, such as `ctl rollback` or `ctl backup restore`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory, Error};

use super::unsupported;
use crate::command::Cli;

/// A guess: the command before it, its words, and the commands that it may mean.
struct Guess(&'static str, &'static [&'static str], &'static [&'static str]);

/// Stands for any word that is not a misspelled subcommand.
const ANY: &str = "*";
/// Verbs of other tools, and the verb that a group has instead.
const SYNONYMS: [(&[&str], &str); 4] = [
    (&["add", "new"], "create"),
    (&["delete", "del", "destroy"], "rm"),
    (&["show", "get", "describe"], "inspect"),
    (&["edit", "set", "change"], "update"),
];
/// Maximum number of commands that an error names.
const MAX_NAMED: usize = 4;

const BACKUPS: &[&str] =
    &["backup run", "stack backup STACK", "volume backup VOLUME", "backup policy set LOCATION"];
const RESTORES: &[&str] = &["stack restore STACK", "volume restore VOLUME", "cluster restore"];
const ROUTES: &[&str] = &["ingress ls", "ingress check HOST", "dashboard"];
const CERTIFICATES: &[&str] = &["ingress ls", "ingress renew HOST", "cluster ca"];
const JOINS: &[&str] = &["node add HOST", "cluster join-token"];
const DEPLOYS: &[&str] = &["stack deploy"];
const NEW_ROUTES: &[&str] = &["stack deploy   # after editing x-shoal-ingress in the compose file"];
const SHELLS: &[&str] = &["exec -it STACK_SERVICE sh"];
const STACK_DETAILS: &[&str] = &["stack services STACK", "stack ps STACK", "stack history STACK"];

/// The guesses that the names in the command tree do not answer.
const GUESSES: &[Guess] = &[
    Guess("", &["deploy", "apply", "redeploy"], DEPLOYS),
    Guess("", &["down", "destroy", "undeploy"], &["stack rm STACK", "stack stop STACK"]),
    Guess("", &["delete"], &["stack rm STACK", "service rm SERVICE", "rm CONTAINER"]),
    Guess(
        "",
        &["rollback", "undo", "revert"],
        &["stack rollback STACK", "service rollback SERVICE"],
    ),
    Guess("", &["restore", "recover"], RESTORES),
    Guess("", &["snapshot", "snapshots"], &["backup ls", "volume snapshots VOLUME", "backup run"]),
    Guess("", &["scale"], &["service scale SERVICE=N"]),
    Guess("", &["app", "apps", "project", "projects"], &["stack ls", "stack deploy"]),
    Guess("", &["domain", "domains", "route", "routes", "proxy", "url", "urls"], ROUTES),
    Guess("", &["cert", "certs", "certificate", "certificates", "tls", "ssl"], CERTIFICATES),
    Guess("", &["upgrade"], &["cluster upgrade", "image updates", "stack deploy"]),
    Guess("", &["join"], JOINS),
    Guess("", &["install"], &["stack init --template NAME", "stack deploy", "node add HOST"]),
    Guess("", &["template", "templates", "catalog"], &["stack init --template NAME"]),
    Guess("", &["server", "servers", "host", "hosts", "machine"], &["node ls", "node add HOST"]),
    Guess("", &["shell", "sh", "ssh", "console"], SHELLS),
    Guess("", &["task", "tasks", "pods"], &["stack ps STACK", "service ps SERVICE", "node ps"]),
    Guess("", &["job", "jobs", "cron"], &["service runs", "service run SERVICE"]),
    Guess("", &["git"], &["stack deploy --git URL STACK", "stack source ls"]),
    Guess("", &["env"], &["service update --env-add NAME=VALUE SERVICE", "docker-env"]),
    Guess("", &["health", "doctor", "check"], &["status", "node check", "ingress check HOST"]),
    Guess("", &["ui", "web"], &["dashboard"]),
    Guess("", &["describe", "get", "show"], &["inspect NAME", "stack ls", "service ls"]),
    Guess(
        "",
        &["notifier", "notifiers", "notification", "notifications"],
        &["notify ls", "notify add"],
    ),
    Guess("", &["sso"], &["oidc"]),
    Guess("backup", &["restore", "recover"], RESTORES),
    Guess("backup", &["status", "show"], &["backup ls", "backup policy show"]),
    Guess("backup", &["rm", "remove", "delete", "prune"], &["backup forget"]),
    Guess("backup", &["cancel", "stop"], &["operation cancel"]),
    Guess("backup", &["create", "now", "stack", "volume", "cluster", "schedule", ANY], BACKUPS),
    Guess("stack", &["exec", "shell"], SHELLS),
    Guess("stack", &["run"], &["run --like STACK_SERVICE"]),
    Guess("stack", &["scale"], &["service scale STACK_SERVICE=N"]),
    Guess("stack", &["create", "add", "apply", "update", "upgrade", "redeploy"], DEPLOYS),
    Guess("stack", &["inspect", "status", "show", "info"], STACK_DETAILS),
    Guess("stack", &["diff"], &["stack plan"]),
    Guess("stack", &["pull"], DEPLOYS),
    Guess("stack", &["backups", "snapshots"], &["backup ls STACK"]),
    Guess("volume", &["backups"], &["volume snapshots VOLUME"]),
    Guess("stack logs", &[ANY], &["service logs STACK_SERVICE"]),
    Guess("stack ps", &[ANY], &["service ps STACK_SERVICE"]),
    Guess("service", &["exec", "shell"], SHELLS),
    Guess("ps", &[ANY], &["stack ps STACK", "service ps SERVICE"]),
    Guess("status", &[ANY], STACK_DETAILS),
    Guess("cluster", &["join", "add", "init"], JOINS),
    Guess("cluster", &["status", "info"], &["status", "cluster inspect"]),
    Guess("cluster", &["leave"], &["node rm NODE"]),
    Guess("node", &["join"], JOINS),
    Guess("node", &["reboot", "restart", "stop", "maintenance"], &["node drain NODE"]),
    Guess("node", &["label", "add-label"], &["node update --label-add KEY=VALUE NODE"]),
    Guess("node", &["upgrade"], &["cluster upgrade"]),
    Guess("ingress", &["add", "create", "new", "rm", "remove", "delete"], NEW_ROUTES),
    Guess("registry", &["login"], &["login --cluster REGISTRY"]),
    Guess("registry", &["logout"], &["logout --cluster REGISTRY"]),
];

/// Replaces a clap error about an unknown command or an extra argument, if it is clear which
/// commands the user may mean. `words` is the raw command line.
pub(crate) fn explain(error: Error, words: &[OsString]) -> Error {
    let (context, noun) = match error.kind() {
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, "unknown command"),
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, "unexpected argument"),
        _ => return error,
    };
    let Some(ContextValue::String(typed)) = error.get(context) else { return error };

    let root = Cli::command();
    let before = words.iter().take_while(|word| *word != typed.as_str());
    let before: Vec<OsString> = before.cloned().collect();
    let parent = unsupported::path(&root, &before).join(" ");

    let is_option = typed.starts_with('-');
    let is_command = error.kind() == ErrorKind::InvalidSubcommand;
    let is_misspelled = error.get(ContextKind::SuggestedSubcommand).is_some();

    let mut meant = match is_option {
        true => options_with_value(&root, &parent, typed),
        false => listed(&parent, typed),
    };
    if meant.is_empty() && !is_option && !is_command {
        meant.extend(with_file_option(&root, &parent, &before, typed));
        meant.extend(with_follow(&parent, &before, typed));
    }
    if meant.is_empty() && is_command {
        meant = found_elsewhere(&root, &parent, typed);
    }
    if meant.is_empty() && is_command {
        let next = words.get(before.len() + 1).and_then(|word| word.to_str());
        meant.extend(next.and_then(|verb| with_verb_first(&root, &parent, typed, verb)));
    }
    if meant.is_empty() && !is_option && !is_misspelled {
        meant = listed(&parent, ANY);
    }
    if meant.is_empty() && is_option {
        let option = typed.clone();
        return explain_option(error, &root, &parent, &option);
    }
    if meant.is_empty() {
        return error;
    }

    let commands = meant.join("\n  ctl ");
    Error::raw(error.kind(), format!("{noun} {typed:?}; did you mean:\n  ctl {commands}\n"))
}

/// Replaces clap's tip to pass the unknown `option` as a value, which only turns it into the name of
/// an object. The new tip names the commands with the same verb that have the option.
fn explain_option(mut error: Error, root: &Command, parent: &str, option: &str) -> Error {
    // For a group, clap's tip names the subcommand that has the option.
    let is_leaf = find(root, parent).is_some_and(|command| !command.has_subcommands());
    let is_negative_number = option.parse::<f64>().is_ok();
    if !is_leaf || is_negative_number {
        return error;
    }

    let verb = parent.rsplit(' ').next().unwrap_or_default();
    let long = option.strip_prefix("--").and_then(|rest| rest.split('=').next());
    let mut tips = Vec::new();
    for group in root.get_subcommands() {
        let options = group.find_subcommand(verb).into_iter().flat_map(Command::get_arguments);
        let mut names = options.filter(|known| !known.is_hide_set()).filter_map(Arg::get_long);
        if let Some(long) = names.find(|name| Some(*name) == long) {
            tips.push(
                format!("'ctl {} {verb}' has the option '--{long}'", group.get_name()).into(),
            );
        }
    }

    tips.truncate(MAX_NAMED);
    error.remove(ContextKind::Suggested);
    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// Returns the commands that [`GUESSES`] has for the word `typed` after the command `parent`.
fn listed(parent: &str, typed: &str) -> Vec<String> {
    let guess = GUESSES.iter().find(|guess| guess.0 == parent && guess.1.contains(&typed));
    guess.iter().flat_map(|guess| guess.2).map(|command| (*command).to_owned()).collect()
}

/// Returns the commands that `typed` names as a synonym, in its other grammatical number, or in
/// another group.
fn found_elsewhere(root: &Command, parent: &str, typed: &str) -> Vec<String> {
    let group = find(root, parent);
    let other_number = typed.strip_suffix('s').map_or_else(|| format!("{typed}s"), str::to_owned);
    let synonym = SYNONYMS.iter().find(|(verbs, _)| verbs.contains(&typed));
    let verb =
        synonym.filter(|_| !parent.is_empty()).map_or(other_number.as_str(), |found| found.1);
    if let Some(command) = group.and_then(|group| group.find_subcommand(verb)) {
        let name = format!("{parent} {}", command.get_name()).trim_start().to_owned();
        return match command.find_subcommand("ls") {
            Some(_) => vec![format!("{name} ls"), format!("{name} --help")],
            None => vec![name],
        };
    }

    // Within a group, a verb of another group would act on the wrong kind of object.
    let groups = root.get_subcommands().filter(|_| parent.is_empty());
    let groups = groups.filter(|group| group.find_subcommand(typed).is_some());
    groups.take(MAX_NAMED).map(|group| format!("{} {typed}", group.get_name())).collect()
}

/// Returns the options that have the unknown option `typed` as a value, such as
/// `--availability drain` for `--drain`.
fn options_with_value(root: &Command, parent: &str, typed: &str) -> Vec<String> {
    let Some(value) = typed.strip_prefix("--") else { return Vec::new() };
    let Some(command) = find(root, parent) else { return Vec::new() };

    let options = command.get_arguments().filter(|option| has_value(option, value));
    options.filter_map(Arg::get_long).map(|long| format!("{parent} --{long} {value}")).collect()
}

fn has_value(option: &Arg, value: &str) -> bool {
    option.get_possible_values().iter().any(|possible| possible.matches(value, false))
}

/// Returns the command for a compose file that lacks its `-f`, as in `ctl stack deploy app.yml shop`.
/// `typed` is the surplus word, and the other is the last one `before` it.
fn with_file_option(
    root: &Command,
    parent: &str,
    before: &[OsString],
    typed: &str,
) -> Option<String> {
    let is_file_option = |option: &Arg| option.get_long() == Some("file");
    find(root, parent)?.get_arguments().find(|option| is_file_option(option))?;

    let other = before.last()?.to_str()?;
    let is_file = |word: &str| [".yml", ".yaml"].iter().any(|end| word.ends_with(end));
    match (is_file(other), is_file(typed)) {
        (true, false) => Some(format!("{parent} -f {other} {typed}")),
        (false, true) => Some(format!("{parent} -f {typed} {other}")),
        _ => None,
    }
}

/// Returns the command for `ctl stack promote staging shop`, where `target` is the surplus word.
fn with_follow(parent: &str, before: &[OsString], target: &str) -> Option<String> {
    let mut words = before.iter().filter_map(|word| word.to_str());
    let source =
        words.rfind(|word| !word.starts_with('-')).filter(|_| parent == "stack promote")?;
    Some(format!(
        "stack source update {target} --follow {source}   # deploy the releases that {source} has tested"
    ))
}

/// Returns the command for a name that precedes its verb, as in `ctl stack shop logs`.
fn with_verb_first(root: &Command, parent: &str, name: &str, verb: &str) -> Option<String> {
    let group = find(root, parent).filter(|_| !parent.is_empty())?;
    group.find_subcommand(verb)?;

    // In `ctl stack sorce ls`, the word is a misspelled group and not a name.
    let resembles_name = |inner: &&Command| inner.get_name().get(..2) == name.get(..2);
    let mut similar = group.get_subcommands().filter(resembles_name);
    let is_misspelled_group = similar.any(|inner| inner.find_subcommand(verb).is_some());
    (!is_misspelled_group).then(|| format!("{parent} {verb} {name}"))
}

/// Returns the command whose space-separated names are `path`.
fn find<'a>(root: &'a Command, path: &str) -> Option<&'a Command> {
    path.split_whitespace().try_fold(root, |group, name| group.find_subcommand(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(line: &str) -> String {
        let words = ["ctl"].into_iter().chain(line.split(' ')).map(OsString::from);
        Cli::parse_args(words).unwrap_err().to_string()
    }

    #[test]
    fn natural_guess_names_the_right_command() {
        for (line, meant) in [
            ("backup restore shop", "ctl stack restore"),
            ("backup shop", "ctl stack backup"),
            ("restore shop", "ctl stack restore"),
            ("deploy", "ctl stack deploy"),
            ("up", "ctl stack deploy"),
            ("rollback shop", "ctl stack rollback"),
            ("scale", "ctl service scale"),
            ("stack exec shop web sh", "ctl exec -it"),
            ("stack logs shop web", "ctl service logs"),
            ("registry login", "ctl login --cluster"),
            ("ps shop", "ctl stack ps"),
            ("domain", "ctl ingress ls"),
            ("cert", "ctl ingress renew"),
            ("user add ann", "ctl user invite"),
            ("secret delete key", "ctl secret rm"),
            ("users", "ctl user ls"),
            ("secrets ls", "ctl secret ls"),
            ("alert", "ctl alerts"),
            ("upgrade", "ctl cluster upgrade"),
            ("join", "ctl node add"),
            ("install", "ctl stack init"),
            ("drain node-1", "ctl node drain"),
            ("--host unix:///a whoami", "ctl token whoami"),
            ("stack backups shop", "ctl backup ls"),
            ("volume backups data", "ctl volume snapshots"),
            ("node reboot node-1", "ctl node drain"),
            ("backup polcy", "policy"),
            ("ingress add shop.example.com", "x-shoal-ingress"),
            ("stack deploy app.yml shop", "ctl stack deploy -f app.yml shop"),
            ("stack plan shop app.yml", "ctl stack plan -f app.yml shop"),
            ("stack shop logs", "ctl stack logs shop"),
            ("stack sorce ls", "source"),
            ("node update --drain node-1", "ctl node update --availability drain"),
            ("stack promote staging shop", "ctl stack source update shop --follow staging"),
            ("stack promote staging -y shop", "ctl stack source update shop --follow staging"),
            ("stack promote --help", "ctl stack source update shop --follow staging"),
        ] {
            assert!(error(line).contains(meant), "{line}: {}", error(line));
        }
    }

    #[test]
    fn unknown_option_is_not_offered_as_a_value() {
        for (line, tip) in [
            ("stack logs --nonsense x shop", None),
            ("volume rm -Z data", None),
            ("config rm --volumes app", Some("'ctl stack rm' has the option '--volumes'")),
            ("stack logs --grap x shop", Some("a similar argument exists: '--grep'")),
        ] {
            let error = error(line);
            assert!(
                error.contains("unexpected argument") && !error.contains("as a value"),
                "{error}"
            );
            assert!(tip.map_or(!error.contains("tip"), |tip| error.contains(tip)), "{error}");
        }
    }

    #[test]
    fn every_named_command_exists() {
        let root = Cli::command();
        for line in GUESSES.iter().flat_map(|guess| guess.2) {
            let is_name = |word: &&str| word.starts_with(|letter: char| letter.is_lowercase());
            let mut names = line.split(' ').take_while(is_name);
            let found = names.try_fold(&root, |group, name| group.find_subcommand(name));
            assert!(found.is_some(), "{line}");
        }
    }

    #[test]
    fn help_of_backup_leads_to_every_backup_and_restore() {
        let help = error("backup --help");
        for group in Cli::command().get_subcommands() {
            for verb in ["backup", "restore"] {
                let line = format!("ctl {} {verb}", group.get_name());
                assert!(group.find_subcommand(verb).is_none() || help.contains(&line), "{line}");
            }
        }
    }

    #[test]
    fn help_of_the_state_backup_says_what_it_omits() {
        assert!(error("cluster backup --help").contains("no volumes"));
    }
}
