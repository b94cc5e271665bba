//! DNS names, stable addresses, and traffic to tasks that are not healthy.

use shoal_tests::{Agent, Output, TestCluster, serial_guard, skip, until};

/// A project named `app` that also runs on Docker Compose.
pub(crate) const PROJECT: &str = include_str!("names/compose.yml");

/// A DNS query over TCP for the A record of `api`, in the syntax of printf(1).
const TCP_QUERY: &str = r"\0\25\0\1\1\0\0\1\0\0\0\0\0\0\3api\0\0\1\0\1";

/// Returns a script that prints the addresses of `names`, one per line.
fn lookup(names: &str) -> String {
    format!("for n in {names}; do nslookup -type=a $n. 127.0.0.11 | sed -n 's/^Address: //p'; done")
}

/// Checks the DNS records of [`PROJECT`]. `exec` runs a script in a service's container.
pub(crate) fn check_records(exec: impl Fn(&str, &str) -> Output) {
    let expect = |service: &str, script: &str, expected: &str| {
        until(
            &format!("{service}: {script} prints {expected}"),
            || exec(service, script),
            |output| output.stdout == expected,
        );
    };
    let read = |service: &str, script: &str| {
        let output = exec(service, script);
        assert!(output.code == 0 && !output.stdout.is_empty(), "{service}: {script}: {output:#?}");
        output.stdout
    };
    // `hostname -i` fails if the default hostname, a short ID, happens to have only digits.
    let [api, dns] = ["api", "dns"].map(|service| read(service, "tail -n1 /etc/hosts | cut -f1"));
    let short_id = read("dns", "hostname");
    let api_names = ["api", "app-api-1", "API-host", "api.example.test"];
    let dns_names = ["dns", "pihole", short_id.trim()];
    for from in ["api", "dns", "client"] {
        for (names, address) in [(&api_names[..], &api), (&dns_names[..], &dns)] {
            let both: Vec<_> =
                names.iter().map(|name| format!("{name} {name}.app_default")).collect();
            expect(from, &lookup(&both.join(" ")), &address.repeat(2 * names.len()));
            let reverse = format!("nslookup {} | sed -n 's/.*name = //p'", address.trim());
            expect(from, &reverse, &format!("{}.app_default\n", names[1]));
        }
    }
    expect("client", &lookup("backend"), &api);
    expect("client", "timeout 5 wget -qO- http://api/hostname", "api-host\n");
    expect("dns", "timeout 5 wget -qO- http://127.0.0.1:53/hostname", &short_id);
    let response = format!("(printf '{TCP_QUERY}'; sleep 0.2) | timeout 5 nc 127.0.0.11 53");
    expect("dns", &format!("echo $( {response} | tail -c 4 | od -An -tu1) | tr ' ' ."), &api);
}

fn exec(agent: &Agent, task: &str, script: &str) -> Output {
    agent.ctl(&["exec", &format!("app_{task}"), "sh", "-c", script])
}

fn expect(agent: &Agent, task: &str, script: &str, expected: &str) {
    until(
        &format!("{task}: {script} prints {expected}"),
        || exec(agent, task, script),
        |output| output.stdout == expected,
    );
}

#[test]
fn compose_names_resolve_on_every_node_and_keep_their_address() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    agent.must(&[
        "stack",
        "deploy",
        "-f",
        &agent.file("app.yml", PROJECT),
        "app",
        "--timeout",
        "120s",
    ]);
    check_records(|service, script| exec(agent, &format!("{service}.1"), script));

    let address = exec(agent, "api.1", "hostname -i").stdout;
    let fetch = format!("timeout 5 wget -qO- http://{}/hostname", address.trim());
    let update = |flags: &str| {
        let line = format!("service update --update-monitor 0s {flags} app_api");
        agent.must(&line.split(' ').collect::<Vec<_>>());
    };
    for (number, flags) in [
        "--constraint-add node.hostname==w1",
        "--force",
        "--constraint-rm node.hostname==w1 --constraint-add node.hostname==m1",
    ]
    .into_iter()
    .enumerate()
    {
        update(&format!("--hostname v{number} {flags}"));
        expect(agent, "api.1", "hostname -i", &address);
        for client in ["client.1", "dns.1"] {
            expect(agent, client, &fetch, &format!("v{number}\n"));
        }
    }

    // An unhealthy container keeps its published port.
    exec(agent, "api.1", "touch /sick");
    until("api is unhealthy", || agent.must(&["ps"]), |list| list.contains("unhealthy"));
    for node in cluster.agents() {
        until(
            "the port is open",
            || node.host.get_from_loopback(8080, "/hostname"),
            Option::is_some,
        );
    }

    let pid = agent.must(&["inspect", "--format", "{{.State.Pid}}", "app_api.1"]);
    cluster.managers[0].kill("-KILL");
    let query = ["-t", pid.trim(), "-n", "busybox", "nslookup", "-type=a", "api.", "127.0.0.11"];
    let response = || cluster.managers[0].host.run("nsenter", &query);
    until("names resolve without the agent", response, |text| text.contains(&address));
    cluster.managers[0].restart();
    expect(&cluster.managers[0], "api.1", &lookup("api"), &address);
}

const REPLICAS: &str = r#"
services:
  queue:
    image: busybox
    stop_grace_period: 0s
    command: httpd -f -h /etc
    hostname: "queue{{.Task.Slot}}"
    healthcheck: {test: test -e /ok, interval: 1s, start_period: 10m, start_interval: 300ms}
    ports: ["8080:80"]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
  web:
    image: busybox
    stop_grace_period: 0s
    command: httpd -f -h /etc
    hostname: old
"#;

#[test]
fn services_prefer_healthy_tasks_and_cached_addresses_keep_working() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let agent = &cluster.managers[0];
    agent.must(&["stack", "deploy", "-d", "-f", &agent.file("app.yml", REPLICAS), "app"]);
    let reaches = |name: &str, expected: &str| {
        let script = format!(
            "for i in 1 2 3 4; do timeout 5 wget -qO- http://{name}/hostname 2>&1; done | sort -u"
        );
        ["queue.1", "queue.2"].iter().for_each(|task| expect(agent, task, &script, expected));
    };
    reaches("queue", "queue1\nqueue2\n");
    let published = || agent.host.get_from_loopback(8080, "/hostname");
    assert_eq!(published(), None, "Swarm semantics publish only healthy tasks");
    exec(agent, "queue.1", "touch /ok");
    reaches("queue", "queue1\n");
    reaches("queue2", "queue2\n");
    reaches("app-queue-2", "queue2\n");
    until("the port is open", published, Option::is_some);

    reaches("web", "old\n");
    let cached = exec(agent, "queue.1", &lookup("web")).stdout;
    for replicas in ["app_web=3", "app_web=1"] {
        agent.must(&["service", "scale", replicas]);
        reaches(cached.trim(), "old\n");
    }
    let update =
        "service update --update-monitor 0s --update-order start-first --hostname new app_web";
    agent.must(&update.split(' ').collect::<Vec<_>>());
    reaches("web", "new\n");
    reaches(cached.trim(), "new\n");
}
