//! Implements `ctl ingress check`.

use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_proto::v1::{
    CheckRouteRequest, CheckRouteResponse, RouteCheckOutcome as Outcome, RouteCheckResult,
    RouteCheckStep as Step,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::output;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
#[command(after_help = "\
A manager tests DNS, the ports, the certificate, the route and the tasks. It sends one GET request
to the application for each address. Exits with 1 if a step fails; warnings do not count.")]
pub(crate) struct Check {
    /// Host name or URL, such as shop.example.com or https://shop.example.com/api
    #[arg(value_name = "HOST")]
    name: String,
    /// Test this address instead of those in DNS; can be repeated
    #[arg(long = "address", value_name = "IP")]
    addresses: Vec<IpAddr>,
    #[command(flatten)]
    format: ReportFormat,
}

pub(super) async fn run(client: &mut Client, args: Check) -> anyhow::Result<ExitCode> {
    let addresses = args.addresses.iter().map(ToString::to_string).collect();
    let request = CheckRouteRequest { url: args.name, addresses };
    let mut checked = client.ingress.check_route(request).await?.into_inner();
    let endpoints = checked.endpoints.iter().flat_map(|text| text.parse::<SocketAddr>());
    let endpoints = endpoints.filter(|endpoint| !endpoint.ip().is_loopback());
    let attempts = Vec::from_iter(endpoints.map(|endpoint| tokio::spawn(connect(endpoint))));
    for attempt in attempts {
        checked.results.extend(attempt.await?);
    }
    checked.results.sort_by_key(|result| result.step);
    match args.format.is_json() {
        true => output::document(&output::api(&checked))?,
        false => print(&checked)?,
    }
    Ok(if checked.failed_step == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns a warning if this computer cannot connect. The manager is behind the provider's firewall,
/// so it does not notice a port that is closed there.
async fn connect(endpoint: SocketAddr) -> Option<RouteCheckResult> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint)).await;
    let error = connected.unwrap_or_else(|elapsed| Err(elapsed.into())).err()?;
    Some(RouteCheckResult {
        step: Step::Ports.into(),
        outcome: Outcome::Warning.into(),
        message: format!("this computer cannot connect to {endpoint}: {error}"),
        next_step: "If it should, open the port in the firewall of your provider or router."
            .to_owned(),
        remedies: Vec::new(),
    })
}

fn step_name(step: Step) -> &'static str {
    match step {
        Step::Unspecified => "Other",
        Step::Dns => "DNS",
        Step::Ports => "Ports",
        Step::Certificate => "Certificate",
        Step::Route => "Route",
        Step::Tasks => "Tasks",
    }
}

fn print(checked: &CheckRouteResponse) -> anyhow::Result<()> {
    let row = |step: &str, outcome: &str, text: &str| {
        let label = format!("{step:13}{outcome:9}");
        output::hanging_line(format!("{label}{text}"), label.len())
    };
    output::line(format!("Checked {} from node {}", checked.url, checked.checked_from))?;
    for result in &checked.results {
        let outcome = match result.outcome() {
            Outcome::Ok => "ok",
            Outcome::Unspecified | Outcome::Skipped => "skipped",
            Outcome::Warning => "warning",
            Outcome::Failed => "FAILED",
        };
        row(step_name(result.step()), outcome, &result.message)?;
        if !result.next_step.is_empty() {
            row("", "", &result.next_step)?;
        }
    }
    let has_warnings = checked.results.iter().any(|result| result.outcome() == Outcome::Warning);
    match checked.failed_step {
        0 if has_warnings => output::line("No step is known to fail, but see the warnings"),
        0 => output::line("No step fails"),
        _ => output::line(format!("First failing step: {}", step_name(checked.failed_step()))),
    }
}
