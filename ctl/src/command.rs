//! The commands, and what each is given.

mod build;
mod cluster;
mod config;
pub(crate) mod container;
mod events;
mod image;
mod info;
mod inspect;
mod login;
mod logs;
mod network;
mod node;
mod payload;
mod prune;
mod registry;
mod secret;
mod service;
mod stack;
mod system;
mod tasks;
mod volume;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::lazy_args::Late;
pub(crate) use crate::cli::unsupported::command as typed;
use crate::cli::{
    bool_flag, completion, docker_config, help, lazy_args, man_pages, suggest, unsupported,
};
use crate::client::{self, Client, Freshness};
pub(crate) use crate::ui::listing::{Ids, Listing};
use crate::ui::output;

/// What people need first; the rest is in the list below it.
const FIRST: &str = "To begin with:
  ctl stack deploy -f FILE   make what a compose file says, and wait until it runs
  ctl stack ps STACK         its tasks: where, since when, and what is wrong
  ctl service logs SERVICE   what it writes; -f goes on
  ctl service scale NAME=N   as many of it
  ctl stack rm STACK         stop and remove all of it
  ctl node ls                the hosts
  ctl run -it IMAGE          a single container
  ctl ps                     what runs on this node
  ctl exec -it NAME sh       a shell in a container
  ctl inspect NAME           all that is known of anything";

/// Runs containers on one host or many: deploys compose files, shows and changes what runs.
///
/// Talks to the agent on this host through its socket.
#[derive(Debug, Parser)]
#[command(
    name = "ctl",
    version,
    disable_version_flag = true,
    max_term_width = 100,
    arg_required_else_help = true,
    before_help = FIRST
)]
pub(crate) struct Cli {
    /// The agent's socket
    #[arg(
        long,
        global = true,
        env = "SHOAL_HOST",
        default_value = "unix:///run/shoal/shoal.sock",
        value_name = "URL"
    )]
    host: String,

    /// As --host, before the command
    #[arg(short = 'H', value_name = "URL")]
    socket: Option<String>,

    /// Be content with what this manager knows, even when it is cut off from the others
    #[arg(long, global = true)]
    stale: bool,

    /// Show the version of ctl
    #[arg(short = 'v', short_alias = 'V', long, action = ArgAction::Version)]
    version: (),

    /// Folder of Docker's config.json [default: DOCKER_CONFIG, else ~/.docker]
    #[arg(long, value_name = "FOLDER")]
    config: Option<PathBuf>,

    /// Docker's client tells more of itself then; this one tells all that there is
    #[arg(short = 'D', long, hide = true)]
    debug: bool,

    /// As --debug
    #[arg(short, long, hide = true, value_parser = ["debug", "info", "warn", "error", "fatal"])]
    log_level: Option<String>,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the versions of ctl and of the agent
    Version(info::Version),
    /// Show the cluster and the node that answers
    Info(inspect::Look),
    /// The cluster as a whole
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Nodes of the cluster
    #[command(subcommand)]
    Node(node::Command),
    /// Stacks: services deployed together from a compose file
    #[command(subcommand)]
    Stack(stack::Command),
    /// Services
    #[command(subcommand)]
    Service(service::Command),
    /// Secrets: data that services' tasks are given as files, and that is shown to nobody else
    #[command(subcommand)]
    Secret(secret::Command),
    /// Configs: data that services' tasks are given as files or variables
    #[command(subcommand)]
    Config(config::Command),
    /// Networks
    #[command(subcommand)]
    Network(network::Command),
    /// Volumes on this node
    #[command(subcommand)]
    Volume(volume::Command),
    /// Images on this node
    #[command(subcommand)]
    Image(image::Command),
    /// List the images on this node, as "ctl image ls"
    Images(image::Ls),
    /// Remove images from this node, as "ctl image rm"
    Rmi(image::Rm),
    /// Make an image of a tar archive of a root file system, as "ctl image import"
    Import(Box<image::import::Import>),
    /// Give an image another name, as "ctl image tag"
    Tag(image::Tag),
    Build(Late<build::Build>),
    /// What builds leave for the next ones
    #[command(subcommand)]
    Builder(build::Builder),
    /// Show what an image was made of, as "ctl image history"
    History(image::history::History),
    /// Write images as a tar archive, as "ctl image save"
    Save(image::archive::Save),
    /// Take in the images of an archive, as "ctl image load"
    Load(image::archive::Load),
    /// What takes room on this node, and how to have it back
    #[command(subcommand)]
    System(system::Command),
    /// Fetch an image from its registry, as "ctl image pull"
    Pull(image::pull::Pull),
    /// Send an image of this node to its registry, as "ctl image push"
    Push(image::push::Push),
    /// The cluster's own registry: what it has, and who may use it
    #[command(subcommand)]
    Registry(registry::Command),
    /// Log in at a registry, so that its images can be had
    Login(login::Login),
    /// Forget the login at a registry
    Logout(login::Logout),
    /// Show what happens in the cluster: who has changed what, and what becomes of tasks
    Events(events::Events),
    /// Single containers on this node; the same commands stand alone
    #[command(subcommand)]
    Container(container::Command),
    #[command(flatten)]
    Alone(container::Command),
    Completion(completion::Completion),
    #[command(hide = true)]
    Complete(completion::Complete),
    #[command(hide = true)]
    Manual(man_pages::Manual),
}

impl Cli {
    /// What was typed, as Docker would take it.
    ///
    /// # Errors
    /// Nothing that there is, or somebody asks for help.
    pub(crate) fn read(words: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let mut words: Vec<OsString> = words.into_iter().collect();
        if let Some(folder) = docker_config::folder(&words) {
            crate::host::credentials::look_in(folder);
        }
        let command = bool_flag::taught(lazy_args::made_for(&words, Self::command));
        docker_config::add_prune_filters(&command, &mut words);
        let command = docker_config::usual(command, &words);
        let read = command.try_get_matches_from(&words);
        let error = match read.and_then(|mut found| Self::from_arg_matches_mut(&mut found)) {
            Ok(mut cli) => {
                if let Some(host) = cli.socket.take() {
                    cli.host = host;
                }
                return Ok(cli);
            }
            Err(error) => error,
        };
        let render_help =
            |words| help::with_groups(Self::command()).try_get_matches_from(words).err();
        Err(match error.kind() {
            // With the switches as they are written.
            ErrorKind::DisplayHelp => render_help(words).unwrap_or(error),
            // Nothing but a group, and perhaps where the agent is: its help, and no mistake, as in Docker.
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                words.push("-h".into());
                render_help(words).unwrap_or(error)
            }
            _ => unsupported::explained(error, &words),
        })
    }
}

impl Command {
    /// The exit code when the command was not even begun: `run` has Docker's, as 1 could be that
    /// of what it was to run.
    fn refused(&self) -> u8 {
        match self {
            Self::Alone(container::Command::Run(_))
            | Self::Container(container::Command::Run(_)) => 125,
            _ => 1,
        }
    }
}

pub(crate) async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    // These need no agent.
    match &cli.command {
        Command::Version(args) => return info::version(&cli.host, args).await,
        Command::Completion(args) => return args.run().map(|()| ExitCode::SUCCESS),
        Command::Complete(args) => return args.run(&cli.host).await.map(|()| ExitCode::SUCCESS),
        Command::Manual(args) => return man_pages::manual(args).map(|()| ExitCode::SUCCESS),
        Command::Stack(stack::Command::Config(config)) => {
            return config.run().map(|()| ExitCode::SUCCESS);
        }
        _ => {}
    }
    let load = match &cli.command {
        Command::Stack(command) => command.load()?,
        _ => None,
    };
    let mut client = match client::connect(&cli.host, Freshness { stale: cli.stale }).await {
        Ok(client) => client,
        Err(error) => {
            output::complain(&error.into());
            return Ok(ExitCode::from(cli.command.refused()));
        }
    };
    let is_missing = |error: &anyhow::Error| {
        error
            .downcast_ref()
            .is_some_and(|status: &tonic::Status| status.code() == tonic::Code::NotFound)
    };
    let done = match dispatch(&mut client, cli.command, load).await {
        // The words come before the hint.
        Err(error) if is_missing(&error) => {
            output::complain(&error);
            Ok(ExitCode::FAILURE)
        }
        done => done,
    };
    for status in output::take_missing().iter().take(suggest::MOST) {
        suggest::hint(&mut client, status).await.into_iter().for_each(output::note);
    }
    done
}

async fn dispatch(
    client: &mut Client,
    command: Command,
    load: Option<stack::Loaded>,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::Version(_)
        | Command::Completion(_)
        | Command::Complete(_)
        | Command::Manual(_) => Ok(ExitCode::SUCCESS),
        Command::Info(look) => info::info(client, &look).await,
        Command::Cluster(command) => cluster::run(client, command).await,
        Command::Node(command) => node::run(client, command).await,
        Command::Stack(command) => stack::run(client, command, load).await,
        Command::Service(command) => service::run(client, command).await,
        Command::Secret(command) => secret::run(client, command).await,
        Command::Config(command) => config::run(client, command).await,
        Command::Network(command) => network::run(client, command).await,
        Command::Volume(command) => volume::run(client, command).await,
        Command::Image(command) => image::run(client, command).await,
        Command::Images(args) => image::ls(client, args).await,
        Command::Rmi(args) => image::rm(client, args).await,
        Command::Import(args) => image::import::run(client, *args).await,
        Command::Tag(args) => image::tag(client, args).await,
        Command::Build(args) => build::run(client, *args.0).await,
        Command::Builder(command) => build::builder(client, command).await,
        Command::History(args) => image::history::run(client, args).await,
        Command::Save(args) => image::archive::save(client, args).await,
        Command::Load(args) => image::archive::load(client, args).await,
        Command::Pull(args) => image::pull::run(client, args).await,
        Command::Push(args) => image::push::run(client, args).await,
        Command::Registry(command) => registry::run(client, command).await,
        Command::Login(args) => login::login(client, args).await,
        Command::Logout(args) => login::logout(client, args).await,
        Command::System(command) => system::run(client, command).await,
        Command::Events(args) => events::run(client, args).await,
        Command::Container(container::Command::Inspect(args)) => {
            args.run(client, Some(inspect::Kind::Container)).await
        }
        Command::Container(command) | Command::Alone(command) => {
            container::run(client, command).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Cli {
        Cli::read(line.split(' ').map(OsString::from)).unwrap()
    }

    #[test]
    fn no_two_options_of_a_command_have_one_name() {
        Cli::command().debug_assert();
        bool_flag::taught(Cli::command()).debug_assert();
    }

    /// The command with its fields, as Debug has them.
    fn debug(line: &str) -> String {
        format!("{:?}", read(line).command)
    }

    #[test]
    fn all_behind_the_image_or_container_is_the_command() {
        for line in [
            "ctl run --entrypoint sh app -c ok",
            "ctl create app -p 80 --name x",
            "ctl run --rm app --help",
            "ctl run app -- -it",
            "ctl service create --detach app --replicas 3",
            "ctl exec -it web -u 0 -- x",
            "ctl container exec web --privileged",
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            let at = words.iter().position(|word| ["app", "web"].contains(word)).unwrap();
            let expected = format!("words: {:?}", &words[at..]);
            assert!(debug(line).contains(&expected), "{line}: {}", debug(line));
        }
        assert!(Cli::read(["ctl", "exec", "web"].map(OsString::from)).is_err());
    }

    #[test]
    fn switches_take_a_value_and_the_last_one_holds() {
        for (line, shown) in [
            ("ctl run --rm=false app", "rm: false"),
            ("ctl run --init=true app", "init: true"),
            ("ctl run -it=0 app", "tty: false"),
            ("ctl run -it app", "interactive: true, tty: true"),
            ("ctl run --rm --rm=F app", "rm: false"),
            ("ctl run --sig-proxy app", "sig_proxy: true"),
            ("ctl run --privileged app", "privileged: Some(true)"),
            ("ctl ps -a=true", "all: true"),
            ("ctl ps --no-trunc=false", "no_trunc: false"),
            ("ctl run --name a --name b app", "name: Some(\"b\")"),
            ("ctl run --like web -it sh -c x", "words: [\"sh\", \"-c\", \"x\"]"),
        ] {
            assert!(debug(line).contains(shown), "{line}: {}", debug(line));
        }
        let wrong = ["ctl", "ps", "--all=perhaps"].map(OsString::from);
        assert!(Cli::read(wrong).unwrap_err().to_string().contains("true or false"));
    }

    #[test]
    fn what_only_docker_has_is_told_with_the_reason() {
        for (line, why) in [
            ("ctl run --cpu-count 1 app", "it is for Windows"),
            ("ctl pull -a app", "each tag is pulled by its name"),
            ("ctl --host unix:///a volume create --type x", "a volume is one node's"),
            ("ctl update --kernel-memory=5m app", "the kernel has it no more"),
            ("ctl secret create --driver vault key -", "the managers keep secrets"),
            ("ctl compose up", "ctl stack deploy"),
            ("ctl swarm init", "ctl cluster"),
        ] {
            let error = Cli::read(line.split(' ').map(OsString::from)).unwrap_err();
            assert!(error.to_string().contains(why) && error.exit_code() == 2, "{line}: {error}");
        }
        let other = ["ctl", "run", "--no-such-option", "app"].map(OsString::from);
        assert!(Cli::read(other).unwrap_err().to_string().contains("--no-such-option"));
    }

    #[test]
    fn a_group_alone_shows_its_help_wherever_the_agent_is() {
        for line in [
            "ctl",
            "ctl --host unix:///a",
            "ctl container",
            "ctl -H unix:///a service",
            "ctl --host unix:///a image",
        ] {
            let error = Cli::read(line.split(' ').map(OsString::from)).unwrap_err();
            assert_eq!((error.kind(), error.exit_code()), (ErrorKind::DisplayHelp, 0), "{line}");
            assert!(error.to_string().contains("Commands:"), "{line}: {error}");
        }
    }

    #[test]
    fn what_dockers_client_takes_before_the_command_is_taken() {
        assert_eq!(read("ctl -D --log-level debug -H unix:///a ps").host, "unix:///a");
        for flag in ["-v", "-V", "--version"] {
            let shown = Cli::read(["ctl", flag].map(OsString::from)).unwrap_err();
            assert_eq!(shown.kind(), ErrorKind::DisplayVersion, "{flag}");
        }
        assert!(debug("ctl volume create --name data").contains("Some(\"data\")"));
    }

    /// `rm -f "$ID"` of a script that has found no id: what is not there is no failure, and this is one.
    #[test]
    fn an_empty_name_is_none_that_could_be_gone() {
        for words in
            [&["rm", "-f", ""][..], &["volume", "rm", "-f", ""], &["network", "rm", "-f", ""]]
        {
            let words = ["ctl"].iter().chain(words).map(OsString::from);
            assert_eq!(Cli::read(words).unwrap_err().exit_code(), 2);
        }
    }

    /// `--host` is the agent's socket, but for a service's lines of /etc/hosts.
    #[test]
    fn a_service_has_hosts_of_its_own() {
        let line = "ctl --host unix:///a service create --host db:10.0.0.1 web";
        assert_eq!(Cli::try_parse_from(line.split(' ')).unwrap().host, "unix:///a");
        let line = "ctl service create --socket unix:///b web";
        assert_eq!(Cli::try_parse_from(line.split(' ')).unwrap().host, "unix:///b");
        let line = "ctl service ls --host unix:///c";
        assert_eq!(Cli::try_parse_from(line.split(' ')).unwrap().host, "unix:///c");
    }
}
