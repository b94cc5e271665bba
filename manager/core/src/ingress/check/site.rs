//! The last steps of a route check: the certificate, the route and the tasks.

use std::time::SystemTime;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    CertificateStatus, HttpRoute, RemedyKind, RouteCheckOutcome as Outcome, RouteCheckStep as Step,
    RouteFailure, RouteStatus, RouteTls,
};
use shoal_proto::{Advice, advice};

use super::{CertificateFault, Check, Observations, Reply, Report, failed_if};
use crate::ingress::forward_auth::unrouted_sign_in;
use crate::rules::cutover;

const SECONDS_PER_DAY: u64 = 24 * 3600;
/// Maximum number of the host's other routes that are named.
const MAX_OTHER_ROUTES: usize = 10;

impl Check<'_> {
    pub(super) fn judge_certificate(
        &self,
        seen: &Observations,
        now: SystemTime,
        report: &mut Report,
    ) {
        let mut add = |outcome: Outcome, message: &str, next_step: &str| {
            report.add(Step::Certificate, outcome, message, next_step);
        };
        let has_tls = self.routes.iter().any(|(route, _)| route.tls() != RouteTls::None);
        let is_plain_http = !has_tls && seen.certificate_faults.is_empty();
        if !self.ends_in_https() || is_plain_http {
            add(Outcome::Skipped, "the route has \"tls: none\"", "");
        } else if !has_tls {
            let advice = "Use http://, or remove that option.";
            return add(Outcome::Failed, "the route has \"tls: none\"", advice);
        } else if !self.judge_issued_certificate(now, report) {
            return;
        }

        judge_presented_certificates(seen, report);
    }

    /// Judges the certificate that the cluster has for the host, and returns whether it is valid.
    fn judge_issued_certificate(&self, now: SystemTime, report: &mut Report) -> bool {
        let mut add = |outcome: Outcome, message: &str, next_step: Advice| {
            report.add(Step::Certificate, outcome, message, next_step);
        };
        // The wildcard's certificate is served until the host has its own.
        let all = || self.routes.iter().filter_map(|(_, status)| status.certificate.as_ref());
        let served =
            all().find_map(|status| Some((status, system_time(status.not_after.as_ref()?))));
        let valid = served.and_then(|(status, end)| Some((status, end.duration_since(now).ok()?)));
        let failing = all().next().filter(|status| !status.error.is_empty());

        let Some((certificate, left)) = valid else {
            let state = if served.is_some() {
                "the certificate has expired"
            } else {
                "there is no certificate yet"
            };
            match failing {
                Some(failing) => {
                    let message = format!("{state}: {}", failing.error);
                    add(Outcome::Failed, &message, renewal_advice(failing));
                }
                None => add(
                    Outcome::Failed,
                    state,
                    advice!(
                        "`{routes}` shows when it is issued.",
                        routes = RemedyKind::Ingress.of("")
                    ),
                ),
            }
            return false;
        };

        let left = match left.as_secs() / SECONDS_PER_DAY {
            0 | 1 => "less than 2 days".to_owned(),
            days => format!("{days} more days"),
        };
        let message = format!("issued by {}, valid for {left}", certificate.issuer);
        let is_internal = certificate.tls() == RouteTls::Internal;
        let advice = "Clients must trust the certificate of the internal CA (`ctl ingress ca`).";
        add(Outcome::Ok, &message, Advice::from(if is_internal { advice } else { "" }));

        if let Some(failing) = failing {
            add(Outcome::Warning, &failing.error, renewal_advice(failing));
        }
        true
    }

    pub(super) fn judge_route(&self, report: &mut Report) {
        let mut add = |outcome: Outcome, message: &str, next_step: Advice| {
            report.add(Step::Route, outcome, message, next_step);
        };
        let Some((route, status)) = self.matched() else {
            let mut message = format!("no route matches {}{}", self.target.host, self.path);
            if self.is_routed() {
                let paths =
                    self.routes.iter().take(MAX_OTHER_ROUTES).map(|(route, _)| &*route.path);
                message += &format!("; the host's routes are {}", Vec::from_iter(paths).join(", "));
            }
            let advice = advice!(
                "Add one with `x-shoal-ingress`. `{routes}` lists the routes.",
                routes = RemedyKind::Ingress.of("")
            );
            return add(Outcome::Failed, &message, advice);
        };

        let target = match route.target_port() {
            Some(port) => format!("goes to {}:{port}", status.service),
            None if route.redirect.is_empty() => "goes to the managers' dashboard".to_owned(),
            None => format!("redirects to {}", route.redirect),
        };
        add(Outcome::Ok, &format!("{} {target}", status.url), Advice::default());

        if route.redirect.trim_end_matches('/') == status.url {
            add(Outcome::Failed, "the route redirects to itself", "Correct its `redirect`.".into());
        }
        if status.maintenance {
            let command = format!("ctl ingress maintenance off '{}'", route.host);
            let advice = advice!(
                "End it with `{end}`.",
                end = RemedyKind::EndMaintenance.with_command(&route.host, &command)
            );
            add(Outcome::Failed, "the route shows a maintenance page", advice);
        }
        if status.failure() == RouteFailure::AuthUnavailable {
            add(Outcome::Failed, &status.error, reported_advice(status));
        }
        let all = Vec::from_iter(self.store.routed_services().flat_map(|service| service.routes()));
        if let Some(problem) = unrouted_sign_in(route, &all) {
            add(Outcome::Warning, &problem, Advice::default());
        }
    }

    /// Returns the path to request from the confirmed endpoints, unless the failure is known.
    /// Only admins choose the path, or use the manager's address to pass `allow`.
    #[must_use]
    pub fn request_path(&self) -> Option<&str> {
        let (route, status) = self.matched()?;
        let is_useful = route.target_port().is_some()
            && !status.maintenance
            && self.outage(route, status).is_none()
            && !matches!(
                status.failure(),
                RouteFailure::ConnectionRefused | RouteFailure::AuthUnavailable
            );
        let path = if self.is_admin { &self.path } else { &route.path };
        (is_useful && (self.is_admin || route.allow.is_empty())).then_some(path.as_str())
    }

    /// Returns why no task receives the route's requests, and what to do.
    fn outage(&self, route: &HttpRoute, status: &RouteStatus) -> Option<(String, Advice)> {
        let RouteStatus { service: name, stack, .. } = status;
        let service = self.store.service_by_name(name).filter(|_| route.target_port().is_some())?;
        let (state, advice) = if cutover::of(self.store, service).is_some() {
            (
                "is closed for a migration",
                Advice::from(format!("Finish it with `ctl migrate {stack}`.")),
            )
        } else if service.is_stopped() {
            (
                "is stopped",
                advice!("Start it with `{start}`.", start = RemedyKind::StartService.of(name)),
            )
        } else if status.ready_tasks == 0 {
            (
                "has no healthy task",
                advice!("`{tasks}` shows why.", tasks = RemedyKind::ServiceTasks.of(name)),
            )
        } else {
            return None;
        };
        Some((format!("{name} {state}"), advice))
    }

    /// Returns what the nodes have reported about a route's tasks, and what to do.
    fn task_problem(&self, route: &HttpRoute, status: &RouteStatus) -> Option<(String, Advice)> {
        use RouteFailure::{AuthUnavailable, Blocked, NoEdgeNode, Unspecified};
        let is_other =
            matches!(status.failure(), Unspecified | Blocked | NoEdgeNode | AuthUnavailable);
        let reported = (!is_other).then(|| (status.error.clone(), reported_advice(status)));
        match status.failure() {
            // A closed port also explains why no task is ready.
            RouteFailure::ConnectionRefused if status.ready_tasks == 0 => reported,
            _ => self.outage(route, status).or(reported),
        }
    }

    pub(super) fn judge_tasks(&self, seen: &Observations, report: &mut Report) {
        let Some((route, status)) = self.matched() else { return };
        let verdicts = seen.responses.iter().map(|(endpoint, reply)| {
            let (outcome, result, advice) = judge_response(route, &status.service, reply);
            let path = self.request_path().unwrap_or_default();
            (outcome, format!("GET {path} at {} {result}", endpoint.address), advice)
        });
        let verdicts = Vec::from_iter(verdicts);

        let problem = self.task_problem(route, status);
        if let Some((message, advice)) = &problem {
            // A report covers other requests too, and can be a minute old. Other statuses than
            // 2xx may come from the route's access checks.
            let works =
                seen.responses.iter().any(|response| matches!(response.1, Reply::Status(200..300)));
            report.add(Step::Tasks, failed_if(!works), message, advice.clone());
        } else if route.target_port().is_some() {
            let plural = if status.ready_tasks == 1 { "" } else { "s" };
            let message =
                format!("{} has {} healthy task{plural}", status.service, status.ready_tasks);
            report.add(Step::Tasks, Outcome::Ok, message, "");
        }
        for (outcome, message, advice) in verdicts {
            let advice = if problem.is_some() { Advice::default() } else { advice };
            report.add(Step::Tasks, outcome, message, advice);
        }

        let others = self.routes.iter().filter(|(other, _)| {
            self.target.path.is_none() && other.host == self.target.host && other != route
        });
        let problems = others
            .filter_map(|(route, status)| Some((&status.url, self.task_problem(route, status)?)));
        for (url, (message, advice)) in problems.take(MAX_OTHER_ROUTES) {
            report.add(Step::Tasks, Outcome::Warning, format!("{url}: {message}"), advice);
        }
    }
}

/// Reports the faults of the certificates that the probed endpoints presented.
fn judge_presented_certificates(seen: &Observations, report: &mut Report) {
    for alike in seen.certificate_faults.chunk_by(|previous, next| previous.1 == next.1) {
        let fault = &alike[0].1;
        let places =
            Vec::from_iter(alike.iter().map(|found| found.0.address.to_string())).join(", ");

        let replace = "If a load balancer or CDN terminates TLS there, replace its certificate.";
        let (what, advice) = match fault {
            CertificateFault::Expired => ("has expired or is not valid yet", replace),
            CertificateFault::WrongHost => ("is for another host", replace),
            CertificateFault::Untrusted => (
                "the manager does not trust",
                "This is normal for a private CA. Otherwise, look for a missing intermediate \
                 certificate or a staging CA.",
            ),
        };

        let outcome = failed_if(*fault != CertificateFault::Untrusted);
        let message = format!("found a certificate that {what} at {places}");
        report.add(Step::Certificate, outcome, message, advice);
    }
}

fn reported_advice(status: &RouteStatus) -> Advice {
    Advice { text: status.next_step.clone(), remedies: status.remedies.clone() }
}

fn renewal_advice(certificate: &CertificateStatus) -> Advice {
    let host = &certificate.host;
    let renew =
        RemedyKind::RenewCertificate.with_command(host, &format!("ctl ingress renew '{host}'"));
    match certificate.tls() {
        RouteTls::Secret => {
            advice!("Replace it with `{replace}`.", replace = RemedyKind::ReplaceSecret.of(""))
        }
        _ => advice!("Fix the cause, and run `{renew}`.", renew = renew),
    }
}

/// Returns the outcome of a request for the route, its description and what to do.
fn judge_response(route: &HttpRoute, service: &str, reply: &Reply) -> (Outcome, String, Advice) {
    let logs = advice!("Read `{logs}`.", logs = RemedyKind::ServiceLogs.of(service));
    if *reply == Reply::RedirectLoop {
        let advice = "A load balancer or CDN that terminates TLS must use the nodes' HTTPS port, or \
                      be a trusted proxy that sends X-Forwarded-Proto. The application must \
                      honor that header too.";
        return (Outcome::Failed, "is redirected to itself".to_owned(), advice.into());
    }
    let Reply::Status(status) = *reply else {
        return (Outcome::Failed, "gets no response".to_owned(), logs);
    };
    let result = format!("gets status {status}");
    let option = match status {
        403 if !route.allow.is_empty() => "allow",
        429 if route.rate_limit.is_some() => "rate_limit",
        401 if route.basic_auth.is_some() => "basic_auth",
        300..400 | 401 | 403 if route.forward_auth.is_some() => "forward_auth",
        400 | 502 => {
            let advice = advice!(
                "Check the route's port, and that it has `backend_tls` if and only if that port \
                 expects HTTPS. {logs}",
                logs = logs
            );
            return (failed_if(status == 502), result, advice);
        }
        404 if route.path != "/" && !route.strip_prefix => {
            let advice =
                format!("If the application does not expect {}, set `strip_prefix`.", route.path);
            return (Outcome::Ok, result, advice.into());
        }
        500.. => return (Outcome::Failed, result, logs),
        _ => return (Outcome::Ok, result, Advice::default()),
    };
    (Outcome::Ok, format!("{result}, as expected with {option}"), Advice::default())
}
