//! Delays an HTTP-01 validation until a load balancer forwards requests to the nodes. The outcome is
//! never reported, because a deployer chooses the host and only the CA's view of it counts.

use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode};
use tokio::time::{Instant, sleep};

/// How long to wait for a balancer without healthy nodes. Some need five checks, 30 seconds apart.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(180);
/// How long to wait if the leader cannot connect to the host, as behind NAT without hairpinning.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn await_forwarding(host: &str, token: &str) {
    // Like the CA, accept any certificate: the host has none yet.
    let client = Client::builder().danger_accept_invalid_certs(true).redirect(Policy::none());
    let Ok(client) = client.timeout(REQUEST_TIMEOUT).build() else { return };
    let (target, started) = (format!("{host}/.well-known/acme-challenge/{token}"), Instant::now());
    loop {
        let limit = match status(&client, &target).await {
            Ok(status) if !status.is_server_error() => return,
            Err(error) if error.is_connect() || error.is_timeout() => UNREACHABLE_TIMEOUT,
            _ => UNHEALTHY_TIMEOUT,
        };
        if started.elapsed() >= limit {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Requests a URL without a scheme. A redirect is taken to lead to HTTPS, whatever its location.
async fn status(client: &Client, target: &str) -> reqwest::Result<StatusCode> {
    let status = client.get(format!("http://{target}")).send().await?.status();
    if !status.is_redirection() {
        return Ok(status);
    }
    Ok(client.get(format!("https://{target}")).send().await?.status())
}
