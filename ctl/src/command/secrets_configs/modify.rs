//! Creates, updates and removes secrets and configs.

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use shoal_proto::units::duration;
use shoal_proto::v1::{self, PayloadKind};

use crate::client::Client;
use crate::command::container::options::pairs;
use crate::command::service::wait::MONITOR_PERIOD;
use crate::host::untrusted_path::{UntrustedDirs, read_all};
use crate::ui::batch_errors::Batch;
use crate::ui::output;
use crate::ui::rollout_progress::{WaitOptions, awaited, wait_for_rollout};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

/// Options for creating a secret or config.
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the secret or config
    name: String,
    /// File to read the data from, or - for STDIN
    file: String,
    /// Set a label (NAME=VALUE)
    #[arg(short, long)]
    label: Vec<String>,
    /// Render the data as a Go template for each task
    #[arg(long, value_name = "DRIVER", value_parser = ["golang"])]
    template_driver: Option<String>,
}

/// Options for updating a secret or config.
#[derive(Debug, Args)]
pub(crate) struct Update {
    /// Name of the secret or config
    name: String,
    /// File to read the new data from, or - for STDIN
    file: Option<String>,
    /// Add or update a label (NAME=VALUE)
    #[arg(long, value_name = "LABEL")]
    label_add: Vec<String>,
    /// Remove a label
    #[arg(long, value_name = "NAME")]
    label_rm: Vec<String>,
    /// Wait for the updated services to converge, and fail if they do not [default on a terminal]
    #[arg(long, conflicts_with = "detach")]
    wait: bool,
    /// Exit immediately instead of waiting for the services [default without a terminal]
    #[arg(short, long)]
    detach: bool,
    /// Maximum time to wait, without holds and the grace periods of replaced tasks; 0 waits
    /// indefinitely. Implies --wait [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    timeout: Option<Duration>,
}

impl Update {
    /// Returns whether to wait for the services. A script does not wait unless it asks to, because
    /// it may have to change a key after its certificate.
    fn waits(&self, is_terminal: bool) -> bool {
        !self.detach && (self.wait || self.timeout.is_some() || is_terminal)
    }
}

/// Options for removing secrets or configs.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Names of the secrets or configs
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Returns the maximum size in bytes that the managers accept.
fn limit(kind: PayloadKind) -> u64 {
    match kind {
        PayloadKind::Secret => 500 * 1024,
        _ => 1000 * 1024,
    }
}

pub(crate) async fn create(
    client: &mut Client,
    kind: PayloadKind,
    args: Create,
) -> anyhow::Result<ExitCode> {
    let data = read(kind, &args.file)?;
    let (name, labels, is_template) =
        (args.name, pairs(&args.label), args.template_driver.is_some());
    let id = if kind == PayloadKind::Config {
        let request = v1::CreateConfigRequest { name, data, labels, is_template };
        client.configs.create_config(request).await?.into_inner().id
    } else {
        let request = v1::CreateSecretRequest { name, data, labels, is_template };
        client.secrets.create_secret(request).await?.into_inner().id
    };
    output::line(id)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn update(
    client: &mut Client,
    kind: PayloadKind,
    args: Update,
) -> anyhow::Result<ExitCode> {
    if args.file.is_none() && args.label_add.is_empty() && args.label_rm.is_empty() {
        bail!(
            "nothing to update for {kind} {}; specify a file with new data, --label-add or \
             --label-rm",
            args.name
        );
    }

    let waits = args.waits(io::stdout().is_terminal());
    let data = args.file.map(|file| read(kind, &file)).transpose()?;
    let name = args.name;
    let add_labels = pairs(&args.label_add);
    let remove_labels = args.label_rm;
    let services = if kind == PayloadKind::Config {
        let request = v1::UpdateConfigRequest { config: name, data, add_labels, remove_labels };
        client.configs.update_config(request).await?.into_inner().services
    } else {
        let request = v1::UpdateSecretRequest { secret: name, data, add_labels, remove_labels };
        client.secrets.update_secret(request).await?.into_inner().services
    };

    for service in &services {
        output::line(format!("Updating service {service}"))?;
    }
    if services.is_empty() || args.detach {
        return Ok(ExitCode::SUCCESS);
    }

    if !waits {
        let command = format!("ctl service ps {}", services.join(" "));
        output::note(format!("Not waiting for the result (--wait); see \"{command}\"."));
        return Ok(ExitCode::SUCCESS);
    }
    wait_for_services(client, services, args.timeout.unwrap_or(DEFAULT_TIMEOUT)).await
}

async fn wait_for_services(
    client: &mut Client,
    services: Vec<String>,
    timeout: Duration,
) -> anyhow::Result<ExitCode> {
    let mut updated = Vec::new();
    for service in services {
        let found = client.control.get_service(v1::GetServiceRequest { service }).await?;
        let service = found.into_inner().service.unwrap_or_default();
        updated.push(awaited(&service, service.meta.and_then(|meta| meta.updated_at)));
    }

    let timeout = (!timeout.is_zero()).then_some(timeout);
    let options = WaitOptions { timeout, monitor: MONITOR_PERIOD, quiet: false };
    wait_for_rollout(client, updated, options).await
}

pub(crate) async fn remove(
    client: &mut Client,
    kind: PayloadKind,
    args: Remove,
) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for name in args.names {
        if kind == PayloadKind::Config {
            let removed =
                client.configs.remove_config(v1::RemoveConfigRequest { config: name }).await;
            outcome.add(removed, |removed| removed.into_inner().name)?;
        } else {
            let removed =
                client.secrets.remove_secret(v1::RemoveSecretRequest { secret: name }).await;
            outcome.add(removed, |removed| removed.into_inner().name)?;
        }
    }
    Ok(outcome.code)
}

/// Reads a file or stdin, stopping with an error as soon as the size limit is exceeded.
fn read(kind: PayloadKind, file: &str) -> anyhow::Result<Vec<u8>> {
    let limit = limit(kind);
    let read = match file {
        "-" => read_all(io::stdin().lock(), limit),
        path => UntrustedDirs::default().open_file(path).and_then(|open| read_all(open, limit)),
    };
    let shown = if file == "-" { "standard input" } else { file };
    if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        bail!(
            "cannot read the {kind} from {shown}: No such file or directory; to give the value \
             itself, pass \"-\" and write it to standard input"
        );
    }

    let data = read.with_context(|| format!("cannot read the {kind} from {shown}"))?;
    data.with_context(|| format!("{shown} is too large: the maximum for a {kind} is {limit} bytes"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        update: Update,
    }

    #[test]
    fn update_waits_by_default_only_on_a_terminal() {
        for (line, is_terminal, waits) in [
            ("ctl key -", true, true),
            ("ctl key -", false, false),
            ("ctl key - --detach", true, false),
            ("ctl key - --wait", false, true),
            ("ctl key - --timeout 1m", false, true),
        ] {
            let update = Line::try_parse_from(line.split(' ')).unwrap().update;
            assert_eq!(update.waits(is_terminal), waits, "{line}");
        }
    }

    #[test]
    fn value_in_place_of_a_file_leads_to_standard_input() {
        let error = read(PayloadKind::Secret, "hunter2").unwrap_err().to_string();
        assert!(error.contains("standard input"), "{error}");
    }

    #[test]
    fn rejects_oversized_file() {
        let path = std::env::temp_dir().join(format!("shoal-payload-read-{}", std::process::id()));
        let file = path.to_str().unwrap();
        fs::write(&path, vec![b'x'; 512_000]).unwrap();
        let at_limit = read(PayloadKind::Secret, file).map(|data| data.len());
        fs::write(&path, vec![b'x'; 512_001]).unwrap();
        let secret = read(PayloadKind::Secret, file).unwrap_err().to_string();
        let config = read(PayloadKind::Config, file).map(|data| data.len());
        fs::remove_file(&path).unwrap();
        assert_eq!((at_limit.unwrap(), config.unwrap()), (512_000, 512_001));
        assert!(secret.contains("512000 bytes"), "{secret}");
        assert!(read(PayloadKind::Config, file).is_err());
    }
}
