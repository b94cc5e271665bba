//! Implements `ctl migrate`, which moves a Compose project from the Docker on this host.
//!
//! [`survey`] gathers the facts, [`plan`] judges them, [`machine`] orders the steps, and [`steps`]
//! performs them. See docs/internals/stacks.md#migration-from-docker.

mod autostart;
mod container;
mod docker;
mod fallback;
mod images;
mod journal;
mod list;
mod listeners;
mod machine;
mod originals;
mod plan;
mod secrets_configs;
mod steps;
mod survey;
mod undo;
mod volumes;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use shoal_proto::units::duration;
use shoal_proto::v1::GetInfoRequest;

use super::stack::Files;
use crate::client::Client;
use crate::ui::output;
use docker::Docker;
use journal::JournalFile;
use machine::Outcome;
use steps::Migration;

/// Move a Compose project from the Docker on this host.
///
/// Shows a plan, copies the running images and the volumes while Docker still serves, stops the
/// project, copies the last changes and deploys it as a stack. The ports open once the stack is
/// healthy. On a failure before that, Docker's containers are started again.
///
/// Nothing is deleted from Docker, and an interrupted migration can be repeated. The compose files,
/// env files and profiles default to those that the project was started with.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl migrate\n  ctl migrate --dry-run shop\n  ctl migrate shop\n  ctl migrate --undo shop"
)]
pub(crate) struct Migrate {
    /// Project to move; omit it to list the projects
    project: Option<String>,

    /// Show the plan and change nothing; exit with 1 if the migration would be refused
    #[arg(long, requires = "project")]
    dry_run: bool,

    /// Accept the risks that the plan lists, such as files that differ from what runs; with
    /// --undo, accept volumes that Docker has recreated
    #[arg(long, requires = "project")]
    force: bool,

    /// Delete Shoal's existing volumes of the project, such as those that --undo left behind
    #[arg(long, requires = "project")]
    overwrite: bool,

    /// Remove the stack and return to Docker, whose volumes lack all writes made under Shoal
    #[arg(long, requires = "project", conflicts_with_all = ["overwrite", "file", "project_directory", "env_file", "profile"])]
    undo: bool,

    /// Maximum time for the stack to become healthy; 0 waits indefinitely
    #[arg(long, default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,

    /// Docker's socket [default: DOCKER_HOST, else unix:///var/run/docker.sock]
    #[arg(long, value_name = "URL")]
    docker_host: Option<String>,

    #[command(flatten)]
    files: Files,
}

pub(super) async fn run(client: &mut Client, args: Migrate) -> anyhow::Result<ExitCode> {
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    ensure!(
        !client.is_remote && boot_id.trim() == info.boot_id,
        "cannot migrate through a remote connection; run the command on the Linux host that runs \
         both Docker and a Shoal manager"
    );

    let docker = Docker::connect(args.docker_host.clone()).await?;
    let data_dir = Path::new(&info.data_dir);
    let Some(project) = args.project.as_deref() else {
        return list::run(&docker, data_dir).await.map(|()| ExitCode::SUCCESS);
    };
    ensure!(
        rustix::process::geteuid().is_root(),
        "a migration reads Docker's volumes and must run as root; use sudo"
    );

    let file = JournalFile::new(data_dir, project)?;
    let _lock = file.lock()?;
    let mut journal = file.read()?;
    let mut migration = Migration::new(client.clone(), docker, info, file, project, &args);

    if args.undo {
        undo::run(&mut migration, &mut journal).await?;
    } else if args.dry_run {
        let survey = survey::run(&mut migration, &journal).await?;
        survey.plan.check(args.force)?;
    } else {
        match machine::migrate(&mut migration, &mut journal).await? {
            Outcome::AlreadyMigrated => output::line(format!("{project} is already migrated."))?,
            Outcome::Migrated => migration.print_result().await?,
        }
    }
    Ok(ExitCode::SUCCESS)
}
