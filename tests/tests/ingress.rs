//! The HTTP(S) ingress, with curl, Python's HTTP client and the Pebble ACME server.

mod abuse;
mod acme;
mod acme_faults;
mod addresses;
mod availability;
mod backend_faults;
mod backends;
mod check;
mod dashboard_domain;
mod dashboard_domain_faults;
mod django;
mod django_releases;
mod dns01;
mod dns01_faults;
mod edge_nodes;
mod failures;
mod floating_address;
mod floating_address_faults;
mod forward_auth;
mod http_health_checks;
mod isolation;
mod load_balancer;
mod load_balancer_faults;
mod nginx_parity;
mod readiness;
mod repeated_updates;
mod request_log;
mod routing;
mod simulation;
mod single_sign_on;
mod site_options;
mod source_address;
mod verdict;
mod visitors;

use std::process::Command;

use shoal_tests::{Agent, Host, Output, images_missing, skip, until};

/// Makes `<<: *app` the test server, which listens on the ports 8000 and 9000.
const APP: &str = "\
x-app: &app {image: python, command: python3 -S /app, configs: [app]}
configs: {app: {file: app.py}}
";

fn cannot_run() -> bool {
    skip() || images_missing(["python"])
}

fn try_deploy(agent: &Agent, stack: &str, text: &str) -> Output {
    let _ = agent.file("app.py", include_str!("ingress/app.py"));
    let file = agent.file(&format!("{stack}.yml"), &format!("{APP}{text}"));
    agent.ctl(&["stack", "deploy", "-f", &file, stack, "--timeout", "120s"])
}

#[track_caller]
pub(crate) fn deploy(agent: &Agent, stack: &str, text: &str) -> String {
    let output = try_deploy(agent, stack, text);
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

/// Waits for the internal CA and returns the path of its certificate.
pub(crate) fn internal_ca(agent: &Agent) -> String {
    let ca = until("the internal CA exists", || agent.ctl(&["ingress", "ca"]), |ca| ca.code == 0);
    agent.file("internal-ca.pem", &ca.stdout)
}

/// Creates a self-signed certificate, and returns the paths of `NAME.crt` and `NAME.key`.
pub(crate) fn self_signed(agent: &Agent, name: &str, subject: &str) -> [String; 2] {
    let [cert, key] = ["crt", "key"].map(|suffix| agent.file(&format!("{name}.{suffix}"), ""));
    let args = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN={name} \
         -addext subjectAltName={subject} -addext basicConstraints=CA:FALSE -out {cert} -keyout {key}"
    );
    let output = Output::of(Command::new("openssl").args(args.split(' ')));
    assert_eq!(output.code, 0, "{output:?}");
    [cert, key]
}

/// Waits until the output of `probe` contains `expected`, and returns the output.
fn until_contains(expected: &str, probe: impl Fn() -> Output) -> String {
    let text = || {
        let output = probe();
        output.stdout + &output.stderr
    };
    until(expected, text, |text| text.contains(expected))
}

pub(crate) fn until_listed(agent: &Agent, expected: &str) -> String {
    until_contains(expected, || agent.ctl(&["ingress", "ls"]))
}

/// A client that sends the requests for every host name to one node.
#[derive(Clone, Copy)]
pub(crate) struct Curl<'a> {
    pub(crate) from: &'a Host,
    pub(crate) to: &'a Host,
    pub(crate) ca: &'a str,
}

impl Curl<'_> {
    /// Runs curl until the headers, the body or the error contain `expected`.
    pub(crate) fn expect(&self, args: &str, expected: &str) -> String {
        until_contains(expected, || {
            let mut curl = self.from.command("curl");
            curl.args(["-isS", "-m", "20", "--noproxy", "*", "--cacert", self.ca, "--connect-to"]);
            Output::of(curl.arg(format!("::{}:", self.to.address())).args(args.split(' ')))
        })
    }
}
