//! Implements `ctl ingress ls`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use shoal_docker::object;
use shoal_proto::v1::{
    CertificateStatus, GetIngressRequest, ListRoutesRequest, ListRoutesResponse, RouteFailure,
    RouteStatus, RouteTls,
};

use crate::client::Client;
use crate::command::ListArgs;
use crate::command::cluster::edge;
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

/// How long a deploy waits for new tasks to open the ports of their routes before it warns.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(3);
const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct List {
    /// List only the routes of this stack
    stack: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("URL", "URL"),
        ("Stack", "STACK"),
        ("Service", "SERVICE"),
        ("Target", "TARGET"),
        ("Tasks", "TASKS"),
        ("TLS", "TLS"),
        ("Certificate", "CERTIFICATE"),
        ("DNSProvider", "DNS PROVIDER"),
        ("Issuer", "ISSUER"),
        ("Expires", "EXPIRES"),
        ("Status", "STATUS"),
        ("Error", "ERROR"),
    ],
    shown: &["URL", "Target", "Tasks", "TLS", "Expires", "Status"],
};

pub(super) async fn run(client: &mut Client, args: List) -> anyhow::Result<()> {
    let request = ListRoutesRequest { stack: args.stack.unwrap_or_default() };
    let mut listed = client.ingress.list_routes(request.clone()).await?.into_inner();
    if request.stack.is_empty() {
        listed
            .routes
            .extend(client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner().dashboard);
    }
    args.list.print(TABLE, &listed.routes.iter().map(row).collect::<Vec<_>>(), &listed.routes)?;
    print_remarks(&listed);
    Ok(())
}

/// Explains why URLs of a stack that was just deployed do not work yet. Prints nothing if the
/// routes cannot be listed, because the deploy has succeeded.
pub(crate) async fn report_routes(client: &mut Client, stack: String) {
    let request = ListRoutesRequest { stack };
    let started = Instant::now();
    let may_open = |route: &RouteStatus| {
        route.port_check_pending
            || matches!(
                route.failure(),
                RouteFailure::ConnectionRefused | RouteFailure::AuthUnavailable
            )
    };

    let mut listed = loop {
        let Ok(listed) = client.ingress.list_routes(request.clone()).await else { return };
        if started.elapsed() >= LISTEN_TIMEOUT || !listed.get_ref().routes.iter().any(may_open) {
            break listed;
        }
        tokio::time::sleep(LISTEN_POLL_INTERVAL).await;
    };
    listed.get_mut().routes.iter_mut().for_each(forget_earlier_requests);
    print_remarks(listed.get_ref());

    let is_pending = |status: &RouteStatus| {
        let certificate = status.certificate.as_ref();
        status.route.as_ref().is_some_and(|route| route.tls() != RouteTls::None)
            && certificate.is_none_or(|certificate| {
                certificate.not_after.is_none() && certificate.failures == 0
            })
    };
    if listed.get_ref().routes.iter().any(is_pending) {
        output::note("Certificates are pending; \"ctl ingress ls\" shows the result");
    }
}

/// Clears a failure that describes the requests of the last minute, and therefore the tasks that a
/// deploy has just replaced. If the failure lasts, it raises an alert.
fn forget_earlier_requests(route: &mut RouteStatus) {
    use RouteFailure::{ServerErrors, Timeout, WriteErrors};
    if matches!(route.failure(), ServerErrors | WriteErrors | Timeout) {
        route.error.clear();
    }
}

/// Prints which nodes serve the routes, unless all do, and why routes fail.
fn print_remarks(listed: &ListRoutesResponse) {
    if !listed.routes.is_empty()
        && let Some(nodes) = &listed.edge_nodes
    {
        output::note(format!("Served only by the edge nodes: {}", edge::describe(nodes)));
    }
    let in_maintenance = listed.routes.iter().filter(|route| route.maintenance);
    for stack in in_maintenance.map(|route| &route.stack).collect::<BTreeSet<_>>() {
        output::note(format!(
            "Stack {stack} shows a maintenance page; end it with \"ctl ingress maintenance off \
             --stack {stack}\""
        ));
    }

    let certificates = listed.routes.iter().filter_map(|route| route.certificate.as_ref());
    let failures: BTreeSet<String> = certificates.filter_map(failure).collect();
    let nodes = listed.node_errors.iter().map(|(node, error)| format!("node {node}: {error}"));
    let routes = listed.routes.iter().filter(|route| !route.error.is_empty());
    let routes = routes.map(|route| format!("{}: {}. {}", route.url, route.error, route.next_step));
    output::warnings(&routes.chain(failures).chain(nodes).collect::<Vec<_>>());
}

fn failure(certificate: &CertificateStatus) -> Option<String> {
    let CertificateStatus { host, error, next_attempt, failures, .. } = certificate;
    let retry = next_attempt.filter(|at| *failures > 0 && time::is_pending(Some(at)));
    let retry = retry.map(|at| format!(" (next attempt {})", time::relative(&at)));
    (!error.is_empty()).then(|| format!("{host}: {error}{}", retry.unwrap_or_default()))
}

fn row(status: &RouteStatus) -> Row {
    let route = status.route.clone().unwrap_or_default();
    let certificate = status.certificate.clone().unwrap_or_default();
    let failure = status.failure().name().replace('_', " ");
    let error = if status.error.is_empty() { &certificate.error } else { &status.error };

    let is_issued = certificate.not_after.is_some();
    let state = if status.maintenance {
        "maintenance"
    } else if !status.error.is_empty() {
        failure.as_str()
    } else if !is_issued && certificate.failures > 0 {
        "certificate failed"
    } else if !is_issued && route.tls() != RouteTls::None {
        "certificate pending"
    } else if is_issued && !time::is_pending(certificate.not_after.as_ref()) {
        "certificate expired"
    } else if status.ready_tasks == 0 && route.target_port().is_some() {
        "no healthy task"
    } else if certificate.failures > 0 {
        "renewal failed"
    } else if !certificate.error.is_empty() {
        "expires soon"
    } else {
        "ready"
    };

    let target = route.target_port().map(|port| format!("{}:{port}", status.service));
    let target = target.or(status.service.is_empty().then(|| "(dashboard)".to_owned()));
    let tls = status.certificate.as_ref().map_or(route.tls(), CertificateStatus::tls);
    let tasks = (!status.service.is_empty()).then(|| status.ready_tasks.to_string());
    let fields = object! {
        "URL": &status.url,
        "Stack": &status.stack,
        "Service": &status.service,
        "Target": target.unwrap_or(route.redirect),
        "Tasks": tasks.unwrap_or_default(),
        "TLS": tls.name(),
        "Certificate": &certificate.host,
        "DNSProvider": &certificate.dns_provider,
        "Issuer": &certificate.issuer,
        "Expires": certificate.not_after.as_ref().map(time::relative).unwrap_or_default(),
        "Status": state,
        "Error": error,
    };
    Row::new(&status.url, fields)
}
