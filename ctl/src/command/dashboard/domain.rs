//! Implements `ctl dashboard publish` and `ctl dashboard unpublish`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use shoal_proto::v1::{
    AllowList, CertificateStatus, GetIngressRequest, GetIngressResponse, ListRoutesRequest,
    RouteStatus, RouteTls, SetDashboardDomainRequest,
};

use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::command::cluster::edge;
use crate::ui::{confirm, output, time};

const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Serve the dashboard and the API on a domain, with an automatic certificate
    Publish(Publish),
    /// Stop serving the dashboard and the API on their domain
    Unpublish {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct Publish {
    /// Host name whose DNS records point to the cluster
    #[arg(value_name = "HOST")]
    name: String,
    /// Source of the certificate [default: internal for private names such as shoal.lan, else acme]
    #[arg(long, value_parser = ["acme", "internal"])]
    tls: Option<String>,
    /// Admit only these addresses or CIDR ranges, also on the API port, or "all"; Git webhooks are
    /// exempt [default: the current list, else all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    allow: Vec<String>,
    /// Do not wait for the certificate
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Do not prompt before replacing another domain
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    let before = ingress(client).await?;
    match (command, &before.dashboard) {
        (Command::Publish(args), _) => publish(client, args, &before).await?,
        (Command::Unpublish { .. }, None) => output::line("The dashboard has no domain")?,
        (Command::Unpublish { force }, Some(old)) => {
            if !before.dashboard_allow.is_empty() {
                output::note(
                    "The allow list is removed too, so the API port admits all addresses.",
                );
            }
            confirm_loss(old, force)?;
            client.ingress.set_dashboard_domain(SetDashboardDomainRequest::default()).await?;
            output::line(format!("Removed {}", old.url))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn ingress(client: &mut Client) -> anyhow::Result<GetIngressResponse> {
    Ok(client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner())
}

fn confirm_loss(old: &RouteStatus, force: bool) -> anyhow::Result<()> {
    output::note(format!(
        "Browser logins, contexts, invitation links, single sign-on and Git webhooks that use {} \
         will stop working.",
        old.url
    ));
    confirm::accept("remove this domain", force)
}

async fn publish(
    client: &mut Client,
    args: Publish,
    before: &GetIngressResponse,
) -> anyhow::Result<()> {
    let host = args.name.trim_start_matches("https://").trim_end_matches(['/', '.']).to_lowercase();
    // The API would take an empty host for a removal.
    ensure!(!host.is_empty(), "the host is empty; give a name such as shoal.example.com");
    let is_other = |old: &&RouteStatus| old.route.as_ref().is_some_and(|route| route.host != host);
    if let Some(old) = before.dashboard.as_ref().filter(is_other) {
        confirm_loss(old, args.force)?;
    }

    let tls = args.tls.map(|name| if name == "acme" { RouteTls::Acme } else { RouteTls::Internal });
    let allow = allow_list(args.allow);
    let request = SetDashboardDomainRequest { host: host.clone(), tls: tls.map(Into::into), allow };
    client.ingress.set_dashboard_domain(request).await?;
    let waited = args.timeout.or(CERTIFICATE_TIMEOUT).limit(wait(client, args.detach)).await;
    let after = ingress(client).await.with_context(|| {
        format!("the domain is set; if ctl used the old domain, connect to https://{host}")
    })?;

    let old = &before.public_url;
    let new = after.public_url;
    if !old.is_empty() && *old != new {
        output::note(format!("Links and single sign-on now use {new} instead of {old}"));
    }

    if !after.dashboard_allow.is_empty() {
        output::note(format!("Admitting only {}", after.dashboard_allow.join(", ")));
    }

    let is_pending = after.next_dashboard.is_some();
    let old_domain = if is_pending { after.dashboard } else { None };
    let pending_note =
        old_domain.map(|old| format!("{} stays in use until {host} has a certificate", old.url));
    let status = waited.with_context(|| {
        let state = pending_note.as_deref().unwrap_or("the domain is set, but may not work yet");
        format!("{state} (see \"ctl ingress check {host}\")")
    })?;
    match pending_note {
        Some(pending_note) => output::line(pending_note),
        None => print_published(client, status).await,
    }
}

/// Returns the list that `--allow` sets, or `None` to keep the current list.
fn allow_list(ranges: Vec<String>) -> Option<AllowList> {
    if ranges.is_empty() {
        return None;
    }
    Some(if ranges == ["all"] { AllowList::default() } else { AllowList { ranges } })
}

/// Prints the dashboard's URL, with the problems and limits of its route.
async fn print_published(client: &mut Client, status: RouteStatus) -> anyhow::Result<()> {
    let nodes = client.ingress.list_routes(ListRoutesRequest::default()).await?.into_inner();
    for (node, error) in &nodes.node_errors {
        output::note(format!("warning: node {node}: {error}"));
    }
    if !status.error.is_empty() {
        output::note(format!("warning: {}. {}", status.error, status.next_step));
    }

    output::line(format!("The dashboard and the API are at {}", status.url))?;
    if let Some(nodes) = &nodes.edge_nodes {
        output::note(format!("Served only by the edge nodes: {}", edge::describe(nodes)));
    }
    if status.route.is_some_and(|route| route.tls() == RouteTls::Internal) {
        output::note("Browsers must trust the certificate that \"ctl ingress ca\" prints");
    }
    Ok(())
}

/// Returns the domain's status once it has a certificate, or at once with `detach`.
async fn wait(client: &mut Client, detach: bool) -> anyhow::Result<RouteStatus> {
    let mut is_announced = false;
    let mut earlier_failures = None;
    loop {
        let GetIngressResponse { dashboard, next_dashboard, .. } = ingress(client).await?;
        let is_active = next_dashboard.is_none();
        let status = next_dashboard.or(dashboard).context("another user has removed it")?;
        let tls = status.route.as_ref().map(|route| route.tls());
        let certificate =
            status.certificate.clone().filter(|certificate| Some(certificate.tls()) == tls);
        let CertificateStatus { next_attempt, not_after, failures, error, .. } =
            certificate.unwrap_or_default();

        // The time of a running attempt is in the past.
        let has_ended = next_attempt.is_some_and(|at| time::is_pending(Some(&at)));
        let has_new_failure = failures > *earlier_failures.get_or_insert(failures);
        let has_failed = failures > 0 && has_ended;
        if has_new_failure || has_failed {
            bail!("{error}");
        }
        let is_issued = is_active && has_ended && not_after.is_some();
        if detach || is_issued {
            return Ok(status);
        }

        if tls == Some(RouteTls::Acme) && !is_announced {
            is_announced = true;
            output::note("Waiting for the certificate");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
