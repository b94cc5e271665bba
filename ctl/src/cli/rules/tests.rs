//! Enforces `docs/reference/command-rules.md` on every command.

use clap::{Arg, Command, CommandFactory};

use super::*;
use crate::cli::bool_flag;
use crate::command::Cli;

/// The last words of the commands that change something. Prefer one of these for a new command. A
/// new word for a read belongs in [`REPORT_VERBS`] or [`DATA_VERBS`].
const CHANGE_VERBS: &str = "add add-rule adopt apply approve backup build cancel clone commit \
    connect create demote deploy disconnect drain drill forget import init invite kill link load \
    login logout migrate move off on pause promote prune publish pull push reclaim reject release \
    rename renew reset restart restore resume revoke rm rm-rule rmi rollback rotate \
    rotate-network-keys run scale set share silence start stop suspend sync tag test unlock \
    unpause unpublish unshare unsilence update upgrade use verify";

/// Commands with `--detach` and without `--timeout`. In Docker, the flag runs a process in the
/// background.
const WITHOUT_TIMEOUT: &[&str] = &["run", "exec", "container run", "container exec"];

/// Commands with `--timeout` and without `--detach`.
const WITHOUT_DETACH: &[&str] = &[
    // The client runs these steps, so they cannot continue without it.
    "cluster upgrade",
    "migrate",
    // The flag is a setting of the policy.
    "backup policy set",
];

/// Commands that start a long change in the cluster, by their last word.
const WAITING_VERBS: &[&str] = &["deploy", "drain", "move", "restore", "rollback", "scale", "sync"];

/// Returns each visible command that can run, with its path.
fn commands() -> Vec<(String, Command)> {
    let mut root = Cli::command();
    root.build();
    let mut found = Vec::new();
    collect("", &root, &mut found);
    found
}

fn collect(path: &str, group: &Command, found: &mut Vec<(String, Command)>) {
    for command in group.get_subcommands() {
        if command.is_hide_set() || command.get_name() == "help" {
            continue;
        }
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        collect(&path, command, found);
        if !command.is_subcommand_required_set() {
            found.push((path, command.clone()));
        }
    }
}

fn flag<'a>(command: &'a Command, long: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(long))
}

fn has(command: &Command, long: &str) -> bool {
    flag(command, long).is_some()
}

/// Asserts that `rule` holds for all commands but `exceptions`, and that each exception is needed.
#[track_caller]
fn assert_rule(exceptions: &[&str], rule: impl Fn(&str, &Command) -> bool) {
    let mut broken = Vec::new();
    for (path, command) in commands() {
        if !rule(&path, &command) {
            broken.push(path);
        }
    }

    let mut expected = exceptions.to_vec();
    broken.sort();
    expected.sort_unstable();
    assert_eq!(broken, expected, "the commands that break the rule, and its exceptions");
}

fn words(line: &str) -> Vec<OsString> {
    format!("ctl {line}").split(' ').map(OsString::from).collect()
}

/// Returns the warnings for a command line, or its error.
fn checked(line: &str) -> Result<Vec<String>, Error> {
    let words = words(line);
    let matches = bool_flag::allow_values(Cli::command()).try_get_matches_from(&words).unwrap();
    check(&words, &matches)
}

#[test]
fn every_command_uses_a_known_verb() {
    assert_rule(&[], |path, command| {
        let is_known = CHANGE_VERBS.split(' ').any(|verb| verb == command.get_name());
        Effect::of(path) != Effect::Change || is_known
    });
}

#[test]
fn common_verbs_have_their_aliases() {
    let aliases = [
        ("ls", "list"),
        ("rm", "remove"),
        ("revoke", "rm"),
        ("add", "create"),
        ("invite", "create"),
        ("set", "create"),
        ("add-rule", "create-rule"),
        ("show", "inspect"),
        ("suspend", "pause"),
    ];
    // Docker's `context inspect` prints more than the name.
    assert_rule(&["context show"], |_, command| {
        let mut wanted = aliases.iter().filter(|(verb, _)| *verb == command.get_name());
        wanted.all(|(_, alias)| command.get_all_aliases().any(|own| own == *alias))
    });
}

#[test]
fn every_command_takes_the_global_yes() {
    assert_rule(&[], |_, command| {
        flag(command, "yes").is_some_and(|yes| yes.is_global_set() && yes.get_short() == Some('y'))
    });
}

#[test]
fn long_changes_can_detach() {
    // It starts nothing, and the client reads the backup.
    assert_rule(&["cluster restore"], |path, command| {
        let is_backup = matches!(path, "stack backup" | "volume backup" | "backup run");
        let waits = is_backup || WAITING_VERBS.contains(&command.get_name());
        !waits || has(command, "detach")
    });
    assert_rule(WITHOUT_DETACH, |_, command| !has(command, "timeout") || has(command, "detach"));
    assert_rule(&[], |_, command| !has(command, "wait") || has(command, "detach"));
    assert_rule(&[], |_, command| {
        flag(command, "detach").is_none_or(|detach| detach.get_short() == Some('d'))
    });
}

#[test]
fn every_wait_has_a_timeout() {
    assert_rule(WITHOUT_TIMEOUT, |_, command| !has(command, "detach") || has(command, "timeout"));
}

#[test]
fn changes_with_a_plan_have_dry_run() {
    let planned = ["stack deploy", "stack rollback", "stack restore", "cluster upgrade", "migrate"];
    assert_rule(&[], |path, command| !planned.contains(&path) || has(command, "dry-run"));

    for line in ["stack rm --dry-run shop", "volume prune --dry-run"] {
        let error = Cli::parse_args(words(line)).unwrap_err().to_string();
        assert!(error.contains("has no --dry-run") && !error.contains("-- --"), "{line}: {error}");
    }
}

#[test]
fn every_report_has_json() {
    // As in Docker, it prints only a name.
    assert_rule(&["context show"], |path, command| {
        Effect::of(path) != Effect::Report || flag(command, "format").is_some_and(accepts_json)
    });
}

fn accepts_json(format: &Arg) -> bool {
    let format = Arg::new("format").value_parser(format.get_value_parser().clone());
    Command::new("ctl").arg(format).try_get_matches_from(["ctl", "json"]).is_ok()
}

#[test]
fn no_change_takes_stale_as_its_own_flag() {
    assert_rule(&[], |path, _| {
        Effect::of(path) != Effect::Change || refuse_misleading_stale(path, false).is_err()
    });
}

#[test]
fn stale_is_refused_where_it_seems_to_select_objects() {
    for (line, advice) in [
        ("volume prune --stale --all-nodes -f", "--filter stale=true"),
        ("--stale volume prune --all -f", "--filter stale=true"),
        ("volume --stale prune", "--filter stale=true"),
        ("volume ls -q --stale", "--filter stale=true"),
        ("volume inspect --stale data", "before the command"),
        ("volume rm --stale data", "omit it"),
        ("--stale system prune -f", "omit it"),
        ("node rm --stale w1", "omit it"),
    ] {
        let error = Cli::parse_args(words(line)).unwrap_err();
        assert!(error.exit_code() == 2 && error.to_string().contains(advice), "{line}: {error}");
    }
}

#[test]
fn only_flags_without_effect_warn() {
    for (line, warned) in [
        ("exec web -it sh", Some("-it")),
        ("exec -it web ls -l", None),
        ("run nginx -p 80:80", Some("-p")),
        ("run redis --save 60", None),
        ("--stale node ls", None),
        ("node ls --stale", None),
        ("--stale volume ls", None),
        ("volume prune --stale=false", None),
        ("--stale service scale web=2", Some("--stale")),
        ("stack rm -y shop", None),
        ("-y volume prune", None),
        ("node ls -y", Some("--yes")),
        ("service scale -d web=2", None),
        ("service scale -d --timeout 1m web=2", Some("--timeout")),
        ("stack deploy -d --timeout 1m --rollback-on-failure", None),
        ("stack deploy -d --timeout 1m --like shop staging", None),
        ("node ls -q --format table", None),
        ("node ls -q --format json", Some("--quiet")),
    ] {
        let warnings = checked(line).unwrap();
        let flags: Vec<&str> = warnings.iter().filter_map(|text| text.split(' ').next()).collect();
        assert_eq!(flags, Vec::from_iter(warned), "{line}");
    }
}

#[test]
fn given_timeout_limits_the_wait_for_another_operation() {
    for (line, seconds) in [
        ("stack deploy --timeout 7s", 7),
        ("stack deploy -d --timeout 7s", 7),
        ("service scale --timeout 7s web=2", 7),
        ("volume backup --timeout 7s data", 7),
        ("secret update --timeout 7s key -", 7),
        ("service scale web=2", 0),
        ("stack deploy", 0),
        ("node ls", 0),
    ] {
        let command = bool_flag::allow_values(Cli::command());
        let matches = command.try_get_matches_from(words(line)).unwrap();
        assert_eq!(turn_timeout(&matches), Duration::from_secs(seconds), "{line}");
    }
}
