//! Collects the observations that [`shoal_core::ingress::check`] judges.

mod probe;

use std::net::IpAddr;
use std::time::SystemTime;

use futures_util::future::join_all;
use shoal_core::ingress::check::{Check, Observations, Target};
use shoal_core::store::Store;
use shoal_proto::spec::route::check_host;
use shoal_proto::v1::{CheckRouteRequest, CheckRouteResponse};
use tokio::sync::Semaphore;
use tonic::Status;

use self::probe::Prober;
use super::Api;

const MAX_ADDRESSES: usize = 16;
const MAX_URL_LEN: usize = 2048;

/// Limits the concurrent checks of other users than admins.
static CHECKS: Semaphore = Semaphore::const_new(4);

impl Api {
    pub(super) async fn run_route_check(
        &self,
        store: &Store,
        request: &CheckRouteRequest,
    ) -> Result<CheckRouteResponse, Status> {
        let target = parse_target(&request.url).ok_or_else(|| {
            Status::invalid_argument(
                "expected a host name such as shop.example.com, or an http or https URL with a \
                 host name and without credentials",
            )
        })?;
        let addresses: Result<Vec<IpAddr>, _> =
            request.addresses.iter().map(|text| text.parse()).collect();
        let addresses =
            addresses.ok().filter(|all| all.len() <= MAX_ADDRESSES).ok_or_else(|| {
                Status::invalid_argument(format!("expected at most {MAX_ADDRESSES} IP addresses"))
            })?;

        let is_admin = self.user.as_ref().is_none_or(|user| user.is_admin());
        let _permit = (!is_admin).then(|| CHECKS.try_acquire()).transpose().map_err(|_| {
            Status::resource_exhausted("too many route checks are in progress; try again later")
        })?;

        let check = Check::new(store, &target, is_admin);
        let mut seen = Observations { addresses, ..Observations::default() };
        if check.is_routed() {
            observe(&check, &Prober { store, host: &target.host }, &mut seen).await;
        }
        let name = store.node(self.shared.node).map(|node| node.spec.name.clone());
        let checked_from = name.unwrap_or_default();
        Ok(CheckRouteResponse { checked_from, ..check.report(&seen, SystemTime::now()) })
    }
}

async fn observe(check: &Check<'_>, prober: &Prober<'_>, seen: &mut Observations) {
    if seen.addresses.is_empty() {
        match prober.resolve().await {
            Ok(addresses) => seen.addresses = addresses,
            Err(error) => seen.lookup_error = Some(error.to_string()),
        }
    }
    seen.addresses.sort();
    seen.addresses.dedup();
    seen.addresses.truncate(MAX_ADDRESSES);

    let mut fallback = check.fallback_addresses();
    fallback.retain(|address| !seen.addresses.contains(address));
    for addresses in [seen.addresses.clone(), fallback] {
        if check.confirmed(seen).is_empty() {
            let endpoints = addresses.into_iter().flat_map(|address| check.endpoints(address));
            let probes = Vec::from_iter(endpoints.map(|endpoint| prober.identify(endpoint)));
            seen.probes.extend(join_all(probes).await);
        }
    }

    let mut verifications = Vec::new();
    let mut requests = Vec::new();
    for endpoint in check.confirmed(seen) {
        if endpoint.https {
            verifications.push(prober.verify(endpoint));
        }
        if let Some(path) = check.request_path() {
            requests.push(prober.request(endpoint, path));
        }
    }
    let (faults, responses) = tokio::join!(join_all(verifications), join_all(requests));
    seen.certificate_faults = faults.into_iter().flatten().collect();
    seen.responses = responses;
}

/// Parses `[SCHEME://]HOST[:PORT][/PATH]`. A wildcard stands for one of its hosts.
fn parse_target(text: &str) -> Option<Target> {
    if text.len() > MAX_URL_LEN {
        return None;
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let https = match scheme.to_ascii_lowercase().as_str() {
        "" => None,
        "http" => Some(false),
        "https" => Some(true),
        _ => return None,
    };

    let url = reqwest::Url::parse(&format!("http://{rest}")).ok()?;
    let host = url.domain()?.trim_end_matches('.');
    let has_credentials = url.authority().contains('@');
    if check_host(host).is_err() || has_credentials {
        return None;
    }

    // The parser drops the default port.
    let has_port = rest.split(['/', '?', '#']).next()?.contains(':');
    Some(Target {
        https,
        host: host.replace('*', "shoal-check"),
        port: if has_port { url.port_or_known_default() } else { None },
        path: (https.is_some() || rest.contains('/')).then(|| url.path().to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_hosts_and_urls() {
        let host = Target { host: "a.lan".to_owned(), ..Target::default() };
        assert_eq!(parse_target("A.lan."), Some(host.clone()));
        let url = Target { https: Some(true), port: Some(80), path: Some("/x".to_owned()), ..host };
        assert_eq!(parse_target("https://a.lan:80/x?y"), Some(url));
        assert_eq!(parse_target("*.lan").unwrap().host, "shoal-check.lan");
        for text in ["", "10.0.0.1", "[::1]", "ftp://a.lan", "ann:secret@a.lan", "a b", "a.lan:x"] {
            assert_eq!(parse_target(text), None, "{text}");
        }
    }
}
