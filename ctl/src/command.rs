//! Defines the top-level command line and dispatches to subcommands.

mod access_flags;
mod archive;
mod backup;
mod build;
mod cluster;
mod config;
pub(crate) mod container;
mod context;
mod dashboard;
mod dial_stdio;
mod docker_env;
mod events;
mod image;
mod info;
mod ingress;
mod inspect;
mod login;
mod logs;
mod manifest;
mod migrate;
mod network;
mod node;
mod notify;
mod oidc;
mod operation;
mod port_forward;
mod provision;
mod prune;
mod registry;
mod secret;
mod secrets_configs;
mod service;
mod stack;
mod status;
mod system;
mod tasks;
mod token;
mod usage;
mod user;
pub(crate) mod volume;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::connection::ConnectionArgs;
use crate::cli::lazy_args::LazyArgs;
use crate::cli::{
    bool_flag, completion, docker_config, guess, help, lazy_args, man_pages, older_agent, rules,
    suggest, unsupported,
};
use crate::client::{Client, ReadConsistency};
pub(crate) use crate::ui::listing::{ListArgs, Listing};
use crate::ui::{confirm, output, waits};

/// The most common commands, shown above the full command list.
const COMMON_COMMANDS: &str = "Examples:
  ctl stack deploy -f FILE   Deploy a compose file and wait until it is running
  ctl stack ps STACK         List the tasks in a stack
  ctl service logs SERVICE   Fetch the logs of a service (-f to follow)
  ctl service scale NAME=N   Set the number of replicas
  ctl stack rm STACK         Stop and remove a stack
  ctl node ls                List nodes
  ctl run -it IMAGE          Run a standalone container
  ctl ps                     List containers on this node
  ctl exec -it NAME sh       Open a shell in a container
  ctl inspect NAME           Show details of any object";

/// Deploy compose files and manage containers on one or more hosts.
///
/// Connects to the agent on this host through its Unix socket, or to a remote cluster through SSH
/// or its API port (see "ctl context").
#[derive(Debug, Parser)]
#[command(
    name = "ctl",
    version,
    disable_version_flag = true,
    max_term_width = 100,
    arg_required_else_help = true,
    before_help = COMMON_COMMANDS
)]
pub(crate) struct Cli {
    #[command(flatten)]
    connection: ConnectionArgs,

    /// Allow stale reads from this manager, even if it cannot reach the other managers
    // Hidden, because in a command's help it reads as a filter. The error without a leader names it.
    #[arg(long, global = true, hide = true)]
    stale: bool,

    /// Answer yes to confirmations; accepts no consequence and overrides no check
    #[arg(short, long, global = true)]
    yes: bool,

    /// Print version information and quit
    #[arg(short = 'v', short_alias = 'V', long, action = ArgAction::Version)]
    version: (),

    /// Directory containing Docker's config.json [default: DOCKER_CONFIG, else ~/.docker]
    #[arg(long, value_name = "DIR")]
    config: Option<PathBuf>,

    /// Ignored; accepted for Docker compatibility
    #[arg(short = 'D', long, hide = true)]
    debug: bool,

    /// Ignored; accepted for Docker compatibility
    #[arg(short, long, hide = true, value_parser = ["debug", "info", "warn", "error", "fatal"])]
    log_level: Option<String>,

    /// Maximum time to wait for another operation. Zero leaves the limit to the leader.
    #[arg(skip)]
    turn_timeout: Duration,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the versions of ctl and of the agent
    Version(info::Version),
    /// Display information about the cluster and this node
    Info(inspect::FormatArgs),
    /// Show cluster health and active alerts; exit with 1 if there are any, or if a restored cluster
    /// is not resumed
    Status(status::Status),
    /// Print the environment variables that point Docker clients at Shoal
    DockerEnv(docker_env::DockerEnv),
    /// List the alerts of the last 30 days
    Alerts(LazyArgs<archive::Alerts>),
    /// Manage where alerts are sent
    #[command(subcommand)]
    Notify(LazyArgs<notify::Command>),
    /// Back up and restore the cluster, stacks and volumes
    #[command(subcommand, after_help = backup::RELATED_COMMANDS)]
    Backup(LazyArgs<backup::BackupCommand>),
    /// Manage the cluster
    #[command(subcommand)]
    Cluster(LazyArgs<cluster::Command>),
    /// Manage connections to remote clusters
    #[command(subcommand)]
    Context(LazyArgs<context::Command>),
    #[command(hide = true)]
    DialStdio(dial_stdio::DialStdio),
    /// Manage nodes
    #[command(subcommand)]
    Node(LazyArgs<node::Command>),
    /// Manage stacks (services deployed from a compose file)
    #[command(subcommand)]
    Stack(LazyArgs<stack::Command>),
    Migrate(LazyArgs<migrate::Migrate>),
    /// Manage services
    #[command(subcommand)]
    Service(LazyArgs<service::Command>),
    /// List and cancel deploys, backups and other operations in progress
    #[command(subcommand)]
    Operation(LazyArgs<operation::Command>),
    /// Manage secrets
    #[command(subcommand)]
    Secret(LazyArgs<secret::Command>),
    /// Manage configs
    #[command(subcommand)]
    Config(LazyArgs<config::Command>),
    /// Manage networks
    #[command(subcommand)]
    Network(LazyArgs<network::Command>),
    /// Manage, move and back up volumes
    #[command(subcommand)]
    Volume(LazyArgs<volume::Command>),
    /// Manage images on this node
    #[command(subcommand)]
    Image(LazyArgs<image::Command>),
    /// List images on this node (alias for "ctl image ls")
    Images(image::Ls),
    /// Remove images from this node (alias for "ctl image rm")
    Rmi(image::Rm),
    /// Create an image from a filesystem tarball (alias for "ctl image import")
    Import(Box<image::import::Import>),
    /// Tag an image (alias for "ctl image tag")
    Tag(image::Tag),
    Build(LazyArgs<build::Build>),
    /// Manage builds and the build cache
    #[command(subcommand)]
    Builder(LazyArgs<build::Builder>),
    /// Show the history of an image (alias for "ctl image history")
    History(image::history::History),
    /// Save images to a tar archive (alias for "ctl image save")
    Save(image::archive::Save),
    /// Load images from a tar archive (alias for "ctl image load")
    Load(image::archive::Load),
    /// Show and reclaim disk space on this node
    #[command(subcommand)]
    System(LazyArgs<system::Command>),
    /// Download an image from a registry (alias for "ctl image pull")
    Pull(image::pull::Pull),
    /// Upload an image to a registry (alias for "ctl image push")
    Push(image::push::Push),
    /// Join images for different platforms into one image
    #[command(subcommand)]
    Manifest(LazyArgs<manifest::Command>),
    /// Manage HTTP and HTTPS routes and their certificates
    #[command(subcommand)]
    Ingress(LazyArgs<ingress::Command>),
    /// Manage the built-in registry and its users
    #[command(subcommand)]
    Registry(LazyArgs<registry::Command>),
    /// Serve the web dashboard on this machine, or publish it on a domain
    Dashboard(dashboard::Dashboard),
    /// Forward local TCP ports to a service or container
    PortForward(port_forward::PortForward),
    /// Manage API tokens
    #[command(subcommand)]
    Token(LazyArgs<token::Command>),
    /// Invite users, and manage their roles and sessions
    #[command(subcommand)]
    User(LazyArgs<user::Command>),
    /// Manage single sign-on through an OpenID Connect provider
    #[command(subcommand)]
    Oidc(LazyArgs<oidc::Command>),
    /// Log in to a registry
    Login(login::Login),
    /// Log out from a registry
    Logout(login::Logout),
    /// Show cluster events
    Events(events::Events),
    /// Manage standalone containers on this node
    #[command(subcommand)]
    Container(LazyArgs<container::Command>),
    // As in Docker, the container commands also work without `container`, as in `ctl run`.
    #[command(flatten)]
    TopLevelContainer(container::Command),
    Completion(completion::Completion),
    #[command(hide = true)]
    Complete(completion::Complete),
    #[command(hide = true)]
    Manual(man_pages::Manual),
}

impl Cli {
    /// Parses a command line using Docker's conventions.
    ///
    /// # Errors
    ///
    /// Returns a clap error if the arguments are invalid or request help or the version.
    pub(crate) fn parse_args(
        words: impl IntoIterator<Item = OsString>,
    ) -> Result<Self, clap::Error> {
        let mut words: Vec<OsString> = words.into_iter().collect();
        if let Some(dir) = docker_config::config_dir(&words) {
            crate::host::credentials::set_config_dir(dir);
        }

        if help::is_full_list_requested(&words)
            && let Err(help) =
                help::with_groups(Self::command()).try_get_matches_from(["ctl", "--help"])
        {
            return Err(help);
        }

        let command = bool_flag::allow_values(lazy_args::build_for(&words, Self::command));
        docker_config::add_prune_filters(&command, &mut words);
        let command = docker_config::apply_defaults(command, &words);
        let matches = command.try_get_matches_from(&words).map_err(rules::explain_dry_run);
        let parsed = matches.and_then(|mut found| {
            output::warnings(&rules::check(&words, &found)?);
            let turn_timeout = rules::turn_timeout(&found);
            Ok(Self { turn_timeout, ..Self::from_arg_matches_mut(&mut found)? })
        });
        let error = match parsed {
            Ok(cli) => return Ok(cli),
            Err(error) => error,
        };

        let render_help =
            |words| help::with_overview(Self::command()).try_get_matches_from(words).err();
        Err(match error.kind() {
            // Parse again so that help shows boolean flags without their optional values.
            ErrorKind::DisplayHelp => render_help(words).unwrap_or(error),
            // As in Docker, a command group without a subcommand prints its help and succeeds.
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                words.push("-h".into());
                render_help(words).unwrap_or(error)
            }
            _ => guess::explain(unsupported::explain(error, &words), &words),
        })
    }
}

impl Command {
    /// Returns the exit code for a failure before the command starts. `run` uses Docker's 125,
    /// because 1 could be the container's exit code.
    fn startup_exit_code(&self) -> u8 {
        match self {
            Self::TopLevelContainer(container::Command::Run(_)) => 125,
            Self::Container(command) if matches!(*command.0, container::Command::Run(_)) => 125,
            _ => 1,
        }
    }
}

pub(crate) async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    confirm::set_yes_flag(cli.yes);

    // These commands work without an agent.
    match &cli.command {
        Command::Version(args) => return info::version(&cli.connection, args).await,
        Command::Context(command) => return context::run(&command.0, &cli.connection).await,
        Command::DockerEnv(args) => return args.run(&cli.connection).map(|()| ExitCode::SUCCESS),
        Command::DialStdio(args) => return args.run().await,
        Command::Completion(args) => return args.run().map(|()| ExitCode::SUCCESS),
        Command::Complete(args) => {
            return args.run(&cli.connection).await.map(|()| ExitCode::SUCCESS);
        }
        Command::Manual(args) => return man_pages::manual(args).map(|()| ExitCode::SUCCESS),
        Command::Stack(command) => {
            if let stack::Command::Config(config) = &*command.0 {
                return config.run().map(|()| ExitCode::SUCCESS);
            }
        }
        _ => {}
    }

    // Read the compose files before connecting, so that their errors show even without an agent.
    let loaded_stack = match &cli.command {
        Command::Stack(command) => command.0.load()?,
        _ => None,
    };
    let mut client = match cli.connection.connect(ReadConsistency { stale: cli.stale }).await {
        Ok(client) => client,
        Err(error) => {
            output::print_error(&error);
            return Ok(ExitCode::from(cli.command.startup_exit_code()));
        }
    };

    // The dashboard only forwards calls. The browser shows their waits.
    if !matches!(cli.command, Command::Dashboard(_)) {
        let timeout = cli.turn_timeout;
        client = client.on_wait(move |wait| waits::report_call(wait, timeout));
    }

    let mut is_deploy_rejected = false;
    let result = match dispatch(&mut client, &cli.connection, cli.command, loaded_stack).await {
        // Print the error before the suggestion.
        Err(error) if !output::is_broken_pipe(&error) => {
            output::print_error(&error);
            is_deploy_rejected =
                matches!(error.downcast_ref(), Some(shoal_deploy::DeployError::Rejected { .. }));
            Ok(ExitCode::FAILURE)
        }
        result => result,
    };
    print_hints(&mut client, is_deploy_rejected).await;
    result
}

/// Prints the likely causes of the errors that were printed: an older agent, or a misspelled name.
async fn print_hints(client: &mut Client, is_deploy_rejected: bool) {
    let errors = output::take_errors();
    older_agent::hint(client, &errors, is_deploy_rejected).await.into_iter().for_each(output::note);

    let missing = errors.iter().filter(|status| status.code() == tonic::Code::NotFound);
    for status in missing.take(suggest::MAX_SUGGESTIONS) {
        suggest::hint(client, status).await.into_iter().for_each(output::note);
    }
}

async fn dispatch(
    client: &mut Client,
    connection: &ConnectionArgs,
    command: Command,
    loaded_stack: Option<stack::LoadedStack>,
) -> anyhow::Result<ExitCode> {
    match command {
        // `run` has handled these commands before connecting.
        Command::Version(_)
        | Command::Context(_)
        | Command::DialStdio(_)
        | Command::DockerEnv(_)
        | Command::Completion(_)
        | Command::Complete(_)
        | Command::Manual(_) => Ok(ExitCode::SUCCESS),
        Command::Info(args) => info::info(client, &args).await,
        Command::Status(args) => status::run(client, &args).await,
        Command::Alerts(args) => archive::alerts(client, *args.0).await,
        Command::Notify(command) => notify::run(client, *command.0).await,
        Command::Backup(command) => backup::run(client, *command.0).await,
        Command::Cluster(command) => cluster::run(client, connection, *command.0).await,
        Command::Node(command) => node::run(client, *command.0).await,
        Command::Stack(command) => stack::run(client, *command.0, loaded_stack).await,
        Command::Migrate(args) => Box::pin(migrate::run(client, *args.0)).await,
        Command::Service(command) => service::run(client, *command.0).await,
        Command::Operation(command) => operation::run(client, *command.0).await,
        Command::Secret(command) => secret::run(client, *command.0).await,
        Command::Config(command) => config::run(client, *command.0).await,
        Command::Network(command) => network::run(client, *command.0).await,
        Command::Volume(command) => volume::run(client, *command.0).await,
        Command::Image(command) => image::run(client, *command.0).await,
        Command::Images(args) => image::ls(client, args).await,
        Command::Rmi(args) => image::rm(client, args).await,
        Command::Import(args) => image::import::run(client, *args).await,
        Command::Tag(args) => image::tag(client, args).await,
        Command::Build(args) => build::run(client, *args.0).await,
        Command::Builder(command) => build::builder(client, *command.0).await,
        Command::History(args) => image::history::run(client, args).await,
        Command::Save(args) => image::archive::save(client, args).await,
        Command::Load(args) => image::archive::load(client, args).await,
        Command::Pull(args) => image::pull::run(client, args).await,
        Command::Push(args) => image::push::run(client, args).await,
        Command::Manifest(command) => manifest::run(client, *command.0).await,
        Command::Ingress(command) => ingress::run(client, *command.0).await,
        Command::Registry(command) => registry::run(client, *command.0).await,
        Command::Dashboard(args) => dashboard::run(client, args).await,
        Command::PortForward(args) => port_forward::run(client, args).await,
        Command::User(command) => user::run(client, *command.0).await,
        Command::Oidc(command) => oidc::run(client, *command.0).await,
        Command::Token(command) => token::run(client, *command.0).await,
        Command::Login(args) => login::login(client, args).await,
        Command::Logout(args) => login::logout(client, args).await,
        Command::System(command) => system::run(client, *command.0).await,
        Command::Events(args) => events::run(client, args).await,
        Command::Container(command) => match *command.0 {
            container::Command::Inspect(args) => {
                args.run(client, Some(inspect::Kind::Container)).await
            }
            command => container::run(client, command).await,
        },
        Command::TopLevelContainer(command) => container::run(client, command).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Cli {
        Cli::parse_args(line.split(' ').map(OsString::from)).unwrap()
    }

    #[test]
    fn option_names_are_unique() {
        Cli::command().debug_assert();
        bool_flag::allow_values(Cli::command()).debug_assert();
    }

    /// Returns the `Debug` output of the parsed command.
    fn debug(line: &str) -> String {
        format!("{:?}", read(line).command)
    }

    #[test]
    fn arguments_after_image_or_container_form_the_command() {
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
        assert!(Cli::parse_args(["ctl", "exec"].map(OsString::from)).is_err());
    }

    #[test]
    fn bool_flags_accept_values_and_last_wins() {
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
        assert!(Cli::parse_args(wrong).unwrap_err().to_string().contains("true or false"));
    }

    #[test]
    fn unsupported_docker_options_are_explained() {
        for (line, reason) in [
            ("ctl run --cpu-count 1 app", "it applies only to Windows"),
            ("ctl pull -a app", "pull each tag by name"),
            ("ctl --host unix:///a volume create --type x", "volumes are local to a node"),
            ("ctl update --kernel-memory=5m app", "the kernel has removed this limit"),
            ("ctl secret create --driver vault key -", "the managers store secrets"),
            ("ctl compose up", "ctl stack deploy"),
            ("ctl swarm init", "ctl cluster"),
        ] {
            let error = Cli::parse_args(line.split(' ').map(OsString::from)).unwrap_err();
            assert!(
                error.to_string().contains(reason) && error.exit_code() == 2,
                "{line}: {error}"
            );
        }
        let other = ["ctl", "run", "--no-such-option", "app"].map(OsString::from);
        assert!(Cli::parse_args(other).unwrap_err().to_string().contains("--no-such-option"));
    }

    #[test]
    fn group_without_subcommand_shows_help() {
        for line in [
            "ctl",
            "ctl --host unix:///a",
            "ctl container",
            "ctl -H unix:///a service",
            "ctl --host unix:///a image",
        ] {
            let error = Cli::parse_args(line.split(' ').map(OsString::from)).unwrap_err();
            assert_eq!((error.kind(), error.exit_code()), (ErrorKind::DisplayHelp, 0), "{line}");
            assert!(error.to_string().contains("Commands:"), "{line}: {error}");
        }
    }

    #[test]
    fn accepts_docker_global_options() {
        assert_eq!(
            read("ctl -D --log-level debug -H unix:///a ps").connection.hosts(),
            Some("unix:///a")
        );
        for flag in ["-v", "-V", "--version"] {
            let shown = Cli::parse_args(["ctl", flag].map(OsString::from)).unwrap_err();
            assert_eq!(shown.kind(), ErrorKind::DisplayVersion, "{flag}");
        }
        assert!(debug("ctl volume create --name data").contains("Some(\"data\")"));
    }

    /// `rm -f` ignores missing objects, but `rm -f "$ID"` with an empty `ID` must still fail.
    #[test]
    fn forced_removal_rejects_empty_name() {
        for words in
            [&["rm", "-f", ""][..], &["volume", "rm", "-f", ""], &["network", "rm", "-f", ""]]
        {
            let words = ["ctl"].iter().chain(words).map(OsString::from);
            assert_eq!(Cli::parse_args(words).unwrap_err().exit_code(), 2);
        }
    }

    #[test]
    fn flags_of_scripts_for_compose_are_accepted() {
        for line in [
            "ctl exec -T shop_db psql",
            "ctl exec --no-TTY -i shop_db psql",
            "ctl run --rm -T --no-deps --quiet-pull --like shop_web true",
            "ctl stack config -q",
            "ctl stack up -d --wait --wait-timeout 60 --quiet-pull --remove-orphans",
            "ctl stack rm --remove-orphans shop",
            "ctl stack ps -a shop",
            "ctl stack logs --no-log-prefix --no-color shop",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }

    /// `--host` normally selects the agent socket, but in `service create` it adds an /etc/hosts
    /// entry.
    #[test]
    fn service_host_flag_does_not_set_socket() {
        let line = "ctl --host unix:///a service create --host db:10.0.0.1 web";
        assert_eq!(
            Cli::try_parse_from(line.split(' ')).unwrap().connection.hosts(),
            Some("unix:///a")
        );
        let line = "ctl service create --socket unix:///b web";
        assert_eq!(
            Cli::try_parse_from(line.split(' ')).unwrap().connection.hosts(),
            Some("unix:///b")
        );
        let line = "ctl service ls --host unix:///c";
        assert_eq!(
            Cli::try_parse_from(line.split(' ')).unwrap().connection.hosts(),
            Some("unix:///c")
        );
    }
}
