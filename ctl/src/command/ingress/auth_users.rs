//! Protects the routes whose auth service a command stops or removes.

use shoal_proto::v1::{GetServiceRequest, ListRoutesRequest, RouteFailure, RouteStatus};

use crate::client::Client;
use crate::ui::confirm::{accept, list};
use crate::ui::output;

/// Returns the stack and the full name of a route's auth service.
fn auth_service(status: &RouteStatus) -> Option<(String, String)> {
    let url = status.route.as_ref()?.auth_url()?;
    let (name, stack) = url.service();
    let stack = stack.unwrap_or(&status.stack);
    Some((stack.to_owned(), format!("{stack}_{name}")))
}

/// Asks before stopping or removing `stacks` and `services` takes down routes of other stacks. The
/// command's own request reports a missing object or manager.
pub(crate) async fn confirm_auth_loss(
    client: &mut Client,
    stacks: &[String],
    services: &[String],
    force: bool,
) -> anyhow::Result<()> {
    if force {
        return Ok(());
    }
    let listed = client.ingress.list_routes(ListRoutesRequest::default()).await;
    let mut routes = listed.map(|listed| listed.into_inner().routes).unwrap_or_default();
    routes.retain(|status| {
        status.failure() != RouteFailure::AuthUnavailable
            && auth_service(status).is_some_and(|(stack, _)| stack != status.stack)
    });
    if routes.is_empty() {
        return Ok(());
    }
    let mut names: Vec<String> = Vec::new();
    for service in services {
        let found =
            client.control.get_service(GetServiceRequest { service: service.clone() }).await;
        names.extend(found.ok().and_then(|found| Some(found.into_inner().service?.spec?.name)));
    }
    let ends = |stack: &String, service: &String| stacks.contains(stack) || names.contains(service);
    routes.retain(|status| {
        !ends(&status.stack, &status.service)
            && auth_service(status).is_some_and(|(stack, auth)| ends(&stack, &auth))
    });
    if routes.is_empty() {
        return Ok(());
    }
    let sites = routes.iter().map(|status| format!("{} ({})", status.url, status.service));
    list("These routes of other stacks would lose their auth service and answer 503", sites);
    accept("take these routes down", false)
}

/// Names the routes that admit nobody since `services` were stopped or removed. Prints nothing if
/// the routes cannot be listed, because the command has succeeded.
pub(crate) async fn report_lost_auth(client: &mut Client, services: &[String]) {
    let Ok(listed) = client.ingress.list_routes(ListRoutesRequest::default()).await else { return };
    let lost = listed.get_ref().routes.iter().filter_map(|status| {
        let (_, auth) = auth_service(status)?;
        (status.failure() == RouteFailure::AuthUnavailable && services.contains(&auth))
            .then(|| format!("{} answers 503 until its auth service {auth} is back", status.url))
    });
    output::warnings(&lost.collect::<Vec<_>>());
}
