//! Compares the HTTP ingress with those of nginx, Caddy and Traefik that are installed.
//!
//! All proxies run in the node's network namespace, use an ECDSA certificate, keep connections to
//! the same nginx container alive, set forwarding headers and write no access log.

use std::fmt::Write;

use shoal_tests::bench_stats::{Report, percentile, processes, rss_megabytes, seconds, wait};
use shoal_tests::{Agent, BackgroundProcess, ingress_attack};

/// Long enough that the handshakes at the start take less than 1% of a run, and do not set its p99.
const LOAD_SECONDS: &str = "5";
/// The length of a run that compares only the throughput of two of Shoal's routes.
const ROUTE_LOAD_SECONDS: &str = "2";
/// Makes the load generators use OpenSSL's default key exchange, whatever the host prefers.
const DEFAULT_OPENSSL: &str = "OPENSSL_CONF=/dev/null";
/// Longer than the time for which the ingress waits for a first request.
const ATTACK_SECONDS: u32 = 20;

/// The headers of a browser's request, all of which the ingress hashes to recognize a repeat.
const BROWSER_HEADERS: [&str; 8] = [
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "Accept-Language: en-US,en;q=0.5",
    "Accept-Encoding: gzip, deflate, br, zstd",
    "Cookie: csrftoken=0123456789abcdef0123456789abcdef; sessionid=0123456789abcdef0123456789abcdef",
    "Sec-Fetch-Dest: document",
    "Sec-Fetch-Mode: navigate",
    "Sec-Fetch-Site: same-origin",
];

const BACKEND: &str = "user root; events { worker_connections 4096; }
http { access_log off; keepalive_requests 100000000; server { listen 8000; return 200 'hello'; } }";

const NGINX: &str = "daemon off; worker_processes auto; pid DIR/nginx.pid; error_log stderr;
events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 100000000;
  upstream web { server BACKEND:8000; keepalive 256; keepalive_requests 100000000; }
  server {
    listen PORT ssl http2 reuseport; ssl_protocols TLSv1.3;
    ssl_certificate DIR/cert.pem; ssl_certificate_key DIR/key.pem;
    location / {
      proxy_pass http://web; proxy_http_version 1.1;
      proxy_set_header Connection ''; proxy_set_header Host $host;
      proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
    }
  }
}";

const CADDY: &str = "{
  admin off
  auto_https off
}
:PORT {
  tls DIR/cert.pem DIR/key.pem
  reverse_proxy BACKEND:8000 {
    transport http {
      keepalive_idle_conns_per_host 256
    }
  }
}";

const TRAEFIK: &str = "http:
  routers: {web: {rule: 'Host(`localhost`)', service: web, tls: {}}}
  services: {web: {loadBalancer: {servers: [{url: 'http://BACKEND:8000'}]}}}
tls: {stores: {default: {defaultCertificate: {certFile: DIR/cert.pem, keyFile: DIR/key.pem}}}}";

/// The name, port, target ratio, configuration and arguments of each peer.
const PEERS: [(&str, u16, &str, &str, &str); 3] = [
    ("nginx", 8441, ">= 1", NGINX, "-c FILE"),
    ("caddy", 8442, ">= 1.5", CADDY, "run --adapter caddyfile --config FILE"),
    (
        "traefik",
        8443,
        ">= 1.5",
        TRAEFIK,
        "--global.checknewversion=false --entrypoints.web.address=:PORT --providers.file.filename=FILE",
    ),
];

const FIGURES: [&str; 4] = [
    "HTTP/1.1 over TLS: throughput, requests/s",
    "HTTP/1.1 over TLS: latency (p99), ms",
    "HTTP/2: throughput, requests/s",
    "HTTP/2: latency (p99), ms",
];

pub(crate) fn measure(runs: usize) {
    let agent = Agent::start();
    agent.import_packed("nginx");
    let _ = agent.file("backend.conf", BACKEND);
    deploy(&agent, "bench", "[{host: localhost, port: 8000, tls: internal}]");
    wait("the ingress", || answers(&agent, "https://localhost", "localhost"));
    let mut report = Report::with_peer(runs, "peer");
    let proxy = processes(&["shoal-ingress", agent.dir().to_str().unwrap()]);
    report.add("idle RSS of the proxy, MB", vec![rss_megabytes(&proxy)], None, "<= 15");

    let peers = start_peers(&agent);
    let ports: Vec<u16> = [443].into_iter().chain(peers.iter().map(|peer| peer.port)).collect();
    let round = |_| ports.iter().map(|port| load(&agent, *port)).collect();
    let rounds: Vec<Vec<[f64; 4]>> = (0..runs).map(round).collect();
    for (figure, title) in FIGURES.iter().enumerate() {
        let samples = |proxy: usize| rounds.iter().map(|round| round[proxy][figure]).collect();
        if peers.is_empty() {
            report.add(title, samples(0), None, "");
        }
        for (index, peer) in peers.iter().enumerate() {
            let target = if title.ends_with("/s") { peer.target } else { "<= 1" };
            report.add(
                &format!("{title}; vs. {}", peer.name),
                samples(0),
                Some(samples(index + 1)),
                target,
            );
        }
    }
    drop(peers);
    measure_options(&agent, runs, &mut report);
    measure_counting(&agent, runs, &mut report);

    let change = |run| [10, 1000].map(|routes| change_route(&agent, routes, run));
    let (few, many) = (0..runs).map(change).map(|[few, many]| (few, many)).unzip();
    report.add("route change among 10 routes, s", few, None, "");
    report.add("route change among 1,000 routes, s", many, None, "<= 2 x the above");
    report.print();
}

/// Compares routes that use one option each with a plain route of the same service.
fn measure_options(agent: &Agent, runs: usize, report: &mut Report) {
    let options = [
        ("plain", "access_log: false"),
        ("rate-limited", "rate_limit: 1000000/s"),
        ("authenticated", "forward_auth: {url: 'http://web:8000/'}"),
    ];
    let routes = options.map(|(name, option)| {
        format!("{{host: {name}.test, port: 8000, tls: internal, {option}}}")
    });
    deploy(agent, "options", &format!("[{}]", routes.join(", ")));
    wait("the routes", || answers(agent, "https://localhost", "authenticated.test"));
    let round =
        |_| options.map(|(name, _)| route_throughput(agent, &format!("{name}.test"), "/", &[]));
    let rounds: Vec<_> = (0..runs).map(round).collect();
    let samples = |route: usize| rounds.iter().map(|round| round[route]).collect();
    for (route, (name, _)) in options.iter().enumerate().skip(1) {
        let title = format!("{name} route: throughput, requests/s; vs. plain route");
        report.add(&title, samples(route), Some(samples(0)), "");
    }
}

/// Measures the cost of counting answers by spec version. The ingress does not count the path of a
/// service's health check, so two paths of one route differ only in that.
fn measure_counting(agent: &Agent, runs: usize, report: &mut Report) {
    let compose = "services: {web: {image: nginx, healthcheck: {x-shoal-http: 8000/up, interval: 1s}, \
         x-shoal-ingress: [{host: counted.test, port: 8000, tls: internal}], \
         volumes: ['./backend.conf:/etc/nginx/nginx.conf:ro']}}";
    agent.must(&[
        "stack",
        "deploy",
        "--detach",
        "-f",
        &agent.file("compose.yml", compose),
        "counted",
    ]);
    wait("the route", || answers(agent, "https://localhost", "counted.test"));

    // The symmetric order cancels a drift of the machine's speed.
    let round = |_| {
        let [first, second, third, fourth] = ["/on", "/up", "/up", "/on"]
            .map(|path| route_throughput(agent, "counted.test", path, &BROWSER_HEADERS));
        (f64::midpoint(first, fourth), f64::midpoint(second, third))
    };
    let (counted, uncounted) = (0..runs).map(round).unzip();
    let title = "counted answers: throughput, requests/s; vs. uncounted path";
    report.add(title, counted, Some(uncounted), ">= 0.98");
}

/// Measures what 1,000 hostile connections from 50 addresses do to a client at another address.
pub(crate) fn measure_attack(runs: usize) {
    let attack = |_| {
        let agent = Agent::start();
        ingress_attack::deploy(&agent);
        let outcome = ingress_attack::run(&agent, 1000, 50, ATTACK_SECONDS);
        eprintln!("{outcome:?}");
        outcome
    };
    let outcomes: Vec<_> = (0..runs).map(attack).collect();
    let failed = outcomes.iter().map(|outcome| outcome.failures.len()).sum::<usize>() as f64;
    let peaks = outcomes.iter().map(|outcome| outcome.peak_megabytes).collect();
    let limit = format!("< {}", outcomes[0].limit_megabytes);
    let mut report = Report::new(runs);
    report.add("under attack: failed requests of another client", vec![failed], None, "0");
    let slowest = outcomes.iter().map(|outcome| outcome.slowest_seconds).collect();
    report.add("under attack: slowest request of another client, s", slowest, None, "");
    report.add("under attack: peak RSS of the proxy, MB", peaks, None, &limit);
    report.print();
}

fn deploy(agent: &Agent, stack: &str, routes: &str) {
    let compose = format!(
        "services: {{web: {{image: nginx, x-shoal-ingress: {routes}, \
         volumes: ['./backend.conf:/etc/nginx/nginx.conf:ro']}}}}"
    );
    agent.must(&["stack", "deploy", "--detach", "-f", &agent.file("compose.yml", &compose), stack]);
}

fn answers(agent: &Agent, url: &str, host: &str) -> bool {
    agent.host.run("curl", &["-sk", "-m", "5", "-H", &format!("Host: {host}"), url]) == "hello"
}

/// Returns the time from a deploy to the first response of its new route, beside `others` routes.
fn change_route(agent: &Agent, others: usize, run: usize) -> f64 {
    let route = |host: &str| format!("{{host: {host}, port: 8000, tls: none}}");
    for stack in 0..10 {
        let mut routes = String::new();
        for number in 0..others / 10 {
            write!(routes, "{}, ", route(&format!("r{number}.s{stack}.of{others}.test"))).unwrap();
        }
        deploy(agent, &format!("other{stack}"), &format!("[{routes}]"));
        wait("the routes", || {
            answers(agent, "http://127.0.0.1", &format!("r0.s{stack}.of{others}.test"))
        });
    }
    let host = format!("new{run}.of{others}.test");
    seconds(|| {
        deploy(agent, "bench", &format!("[{}]", route(&host)));
        wait("the new route", || answers(agent, "http://127.0.0.1", &host));
    })
}

struct Peer {
    name: &'static str,
    port: u16,
    target: &'static str,
    _process: BackgroundProcess,
}

fn start_peers(agent: &Agent) -> Vec<Peer> {
    let shell = |script: &str| agent.host.run("sh", &["-c", script]);
    let dir = agent.dir().to_str().unwrap();
    shell(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
         -addext subjectAltName=DNS:localhost,IP:127.0.0.1 -keyout {dir}/key.pem -out {dir}/cert.pem"
    ));
    let backend = agent.must(&[
        "inspect",
        "-f",
        "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}",
        "bench_web.1",
    ]);
    let mut peers = Vec::new();
    for (name, port, target, config, args) in PEERS {
        if std::env::var_os("SHOAL_BENCH_ALONE").is_some()
            || shell(&format!("command -v {name}")).is_empty()
        {
            eprintln!("skipping {name}");
            continue;
        }
        let fill = |text: &str| {
            text.replace("PORT", &port.to_string())
                .replace("BACKEND", backend.trim())
                .replace("DIR", dir)
        };
        let args = fill(args).replace("FILE", &agent.file(&format!("{name}.yml"), &fill(config)));
        // The PID namespace ends the worker processes together with their parent. Each proxy has its
        // own session, like the ingress, because the kernel shares the CPUs between sessions.
        let line = format!("--pid --fork --kill-child setsid env HOME={dir} {name} {args}");
        let process = agent.host.start("unshare", &line.split(' ').collect::<Vec<_>>());
        wait(name, || answers(agent, &format!("https://localhost:{port}"), "localhost"));
        peers.push(Peer { name, port, target, _process: process });
    }
    peers
}

/// Returns the requests per second of one of Shoal's routes.
fn route_throughput(agent: &Agent, host: &str, path: &str, headers: &[&str]) -> f64 {
    run_wrk(agent, &format!("https://localhost{path}"), host, headers, ROUTE_LOAD_SECONDS)[0]
}

/// Returns the throughput and the p99 in milliseconds of 64 HTTP/1.1 connections.
fn run_wrk(agent: &Agent, url: &str, host: &str, headers: &[&str], duration: &str) -> [f64; 2] {
    let script = agent.file(
        "wrk.lua",
        "function done(run, latency) print(run.requests / run.duration * 1e6, latency:percentile(99) / 1e3) end",
    );
    let host = format!("Host: {host}");
    let mut args = vec![DEFAULT_OPENSSL, "wrk", "-t1", "-c64", "-d", duration, "-H", &host];
    args.extend(headers.iter().flat_map(|header| ["-H", *header]));
    args.extend(["-s", script.as_str(), url]);
    let wrk = agent.host.run("env", &args);
    assert!(!wrk.contains("Non-2xx"), "{wrk}");
    let (rate, p99) = wrk.lines().last().and_then(|line| line.split_once('\t')).unwrap();
    [rate, p99].map(|figure| figure.parse().unwrap())
}

/// Returns the [`FIGURES`] for 64 concurrent HTTPS requests.
fn load(agent: &Agent, port: u16) -> [f64; 4] {
    let url = format!("https://localhost:{port}/");
    let [rate, p99] = run_wrk(agent, &url, "localhost", &[], LOAD_SECONDS);
    let log = agent.file("h2load.log", "");
    let _ = agent.host.run(
        "env",
        &[
            DEFAULT_OPENSSL,
            "h2load",
            "-c16",
            "-m4",
            "-D",
            LOAD_SECONDS,
            "-H",
            ":authority: localhost",
            "--log-file",
            &log,
            &url,
        ],
    );
    let log = std::fs::read_to_string(log).unwrap();
    let micros = log.lines().filter_map(|line| line.split_once("\t200\t")?.1.parse().ok());
    let micros: Vec<f64> = micros.collect();
    let h2_rate = micros.len() as f64 / LOAD_SECONDS.parse::<f64>().unwrap();
    [rate, p99, h2_rate, percentile(&micros, 99) / 1e3]
}
