//! A deployer's ports, host names, quota and ulimits, checked by what a client or task observes.

use shoal_proto::v1::{GetServiceRequest, InterfaceSpec, ServiceSpec, UpdateServiceRequest};
use shoal_tests::{Agent, Host, TestCluster, serial_guard, skip, until};

use super::deployer::TokenUser;

/// Writes a project whose service answers with the stack's name, and returns the deploy command.
fn deploy(agent: &Agent, stack: &str, settings: &str) -> String {
    let text = format!(
        "services:
  web:
    image: busybox
    command: sh -c 'echo {stack} >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
    stop_grace_period: 0s
    deploy: {{update_config: {{monitor: 0s}}}}
    {}
",
        settings.replace('\n', "\n    ")
    );
    format!("stack deploy -c {} {stack}", agent.file(&format!("{stack}.yml"), &text))
}

struct Scene<'a> {
    agent: &'a Agent,
    outside: Host,
    ci: TokenUser<'a>,
}

impl Scene<'_> {
    fn admin(&self, line: &str) -> String {
        self.agent.must(&Vec::from_iter(line.split(' ')))
    }

    /// Returns the body of a successful response from the node, or an empty string.
    fn get(&self, host: &str, port: u16) -> String {
        let url = format!("http://{}:{port}/", self.agent.host.address());
        let body = self.outside.run("curl", &["-fs", "-m3", "-H", &format!("Host: {host}"), &url]);
        body.trim().to_owned()
    }

    fn answers(&self, host: &str, port: u16, expected: &str) {
        let what = format!("{host}:{port} answers {expected:?}");
        until(&what, || self.get(host, port), |body| body == expected);
    }

    /// Runs a line that must fail, and returns the command that its error suggests.
    fn suggestion(&self, line: &str) -> String {
        let output = self.ci.run(line);
        let command = output.stderr.split('"').find_map(|part| part.strip_prefix("ctl "));
        assert!(output.code != 0 && command.is_some(), "{line}: {output:?}");
        command.unwrap().replace('\'', "")
    }
}

#[test]
fn deployer_takes_only_granted_ports_and_hosts_and_stays_within_its_quota() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    agent.import_busybox();
    let token = agent.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    let scene = Scene { agent, outside: cluster.switch.host(50), ci: TokenUser { agent, token } };
    cannot_wait_for_a_host_port(&scene);
    keeps_a_granted_port_without_the_grant(&scene);
    cannot_take_what_another_stack_had(&scene);
    cannot_send_what_no_compose_file_can(&scene);
    cannot_raise_ulimits(&scene);
    cannot_exceed_its_quota(&scene);
}

fn cannot_wait_for_a_host_port(scene @ Scene { agent, ci, .. }: &Scene<'_>) {
    let _ = agent.file("index.html", "host");
    let dir = agent.dir().to_str().unwrap();
    let listen = || agent.host.start("busybox", &["httpd", "-f", "-p", "22", "-h", dir]);
    let server = listen();
    scene.answers("node", 22, "host");
    ci.must(&deploy(agent, "shop", "ports: ['80']"));
    for port in ["'22:80'", "'21-23:80'", "{target: 80, published: 22, mode: host}"] {
        ci.is_denied(&deploy(agent, "shop", &format!("ports: [{port}]")), "grant port=2");
    }
    ci.is_denied("service update --publish-add 22:80 shop_web", "grant port=22");
    drop(server);
    scene.answers("node", 22, "");
    let _server = listen();
    scene.answers("node", 22, "host");
}

fn keeps_a_granted_port_without_the_grant(scene @ Scene { agent, ci, .. }: &Scene<'_>) {
    let line = deploy(agent, "shop", "ports: ['7000:80']");
    let command = scene.suggestion(&line);
    assert_eq!(command, "token update ci --grant-add port=7000");
    scene.admin(&command);
    ci.must(&line);
    scene.admin("token update ci --grant-rm port=7000");
    ci.must(&deploy(agent, "shop", ""));
    scene.answers("node", 7000, "");
    ci.must("stack rollback shop");
    scene.answers("node", 7000, "shop");
}

fn cannot_take_what_another_stack_had(scene @ Scene { agent, ci, .. }: &Scene<'_>) {
    let route = "x-shoal-ingress: [{host: bank.test, port: 80, tls: none}]";
    let bank = deploy(agent, "bank", &format!("ports: ['8443:80', '32768:80']\n{route}"));
    ci.is_denied(&deploy(agent, "shop", route), "grant domain=bank.test");
    scene.admin("token update ci --grant-add domain=* --grant-add port=1024-65535");
    assert!(agent.ctl(&["token", "ls"]).stderr.contains("ctl token update ci --grant-rm"));
    scene.admin(&bank);
    scene.admin("service rm bank_web");
    assert!(scene.admin("stack ls").contains("bank.test, 8443/tcp"));
    for (settings, name) in [
        (route, "bank.test"),
        (&route.replace("bank.test", "'*.test'"), "bank.test"),
        ("ports: ['8443:80']", "8443/tcp"),
        ("ports: [{target: 80, published: 8443, mode: host}]", "8443/tcp"),
    ] {
        let command = scene.suggestion(&deploy(agent, "shop", settings));
        assert_eq!(command, format!("stack release bank {name}"));
    }
    ci.must(&deploy(agent, "shop", "ports: [{target: 80, mode: host}]"));
    scene.answers("node", 32_769, "shop");
    ci.is_denied("stack release bank bank.test", "admin");
    scene.answers("bank.test", 80, "");
    scene.answers("node", 8443, "");
    scene.admin(&bank);
    scene.answers("bank.test", 80, "bank");
    scene.answers("node", 8443, "bank");
    scene.answers("node", 32_768, "bank");

    scene.admin("service rm bank_web");
    let line = deploy(agent, "shop", route);
    scene.admin(&scene.suggestion(&line));
    ci.must(&line);
    scene.answers("bank.test", 80, "shop");
}

fn cannot_send_what_no_compose_file_can(scene @ Scene { agent, ci, .. }: &Scene<'_>) {
    ci.must(&deploy(agent, "shop", "ports: ['7001:80']\nvolumes: [/data]"));
    let _ = agent.host.run("ip", &["link", "add", "victim", "type", "bridge"]);
    let edits: [fn(&mut ServiceSpec); 4] = [
        |spec| (spec.ports[0].protocol, spec.ports[0].published_port) = (99, 8443),
        |spec| spec.task.as_mut().unwrap().restart.get_or_insert_default().condition = 99,
        |spec| {
            let interface = InterfaceSpec { name: "a\nvictim".to_owned(), ..Default::default() };
            spec.task.as_mut().unwrap().networks[0].interface = Some(interface);
        },
        |spec| {
            let container = spec.task.as_mut().unwrap().container.as_mut().unwrap();
            let labels = &mut container.mounts[0].volume.get_or_insert_default().labels;
            labels.insert("com.docker.stack.namespace".to_owned(), "a".repeat(1_100_000));
        },
    ];
    for edit in edits {
        let updated = agent.with_api_client(&ci.token, async |client| {
            let (mut control, service) = (client.control.clone(), "shop_web".to_owned());
            let found = control.get_service(GetServiceRequest { service: service.clone() }).await;
            let mut spec = found.unwrap().into_inner().service.unwrap().spec;
            edit(spec.as_mut().unwrap());
            control
                .update_service(UpdateServiceRequest { service, spec, ..Default::default() })
                .await
        });
        assert_eq!(updated.unwrap_err().code(), tonic::Code::InvalidArgument);
    }
    ci.must("service update --force shop_web");
    scene.answers("node", 7001, "shop");
    scene.answers("node", 8443, "");
    assert!(agent.host.run("ip", &["link"]).contains("victim"));
}

fn cannot_raise_ulimits(Scene { agent, ci, .. }: &Scene<'_>) {
    // This deploy drops the anonymous volume of the previous one.
    let line = deploy(agent, "shop", "ulimits: {nofile: 2000}");
    ci.must(&format!("{line} --accept anonymous-volume"));
    ci.is_denied(&deploy(agent, "shop", "ulimits: {rtprio: 99}"), "grant host");
    ci.is_denied(&deploy(agent, "shop", "ulimits: {memlock: -1}"), "bootstrap.memory_lock=false");
    let limits = agent.must(&["exec", "shop_web", "sh", "-c", "ulimit -n; ulimit -r"]);
    assert_eq!(limits, "2000\n0\n");
}

fn cannot_exceed_its_quota(scene @ Scene { agent, ci, .. }: &Scene<'_>) {
    scene.admin("token update ci --grant-add quota-size=1MiB");
    let file = agent.file("large", &"x".repeat(300 << 10));
    let create = |name: u32| format!("config create shop_{name} {file}");
    std::thread::scope(|scope| {
        for line in (0..8).map(create) {
            scope.spawn(move || ci.run(&line));
        }
    });
    let stored = || scene.admin("config ls -q");
    assert_eq!(stored().lines().count(), 3);
    ci.is_denied("service scale shop_web=9000", "the token's quota");
    ci.must(&format!("config rm {}", stored().lines().next().unwrap()));
    ci.must(&create(8));
    scene.admin(&scene.suggestion(&create(9)));
    ci.must(&create(9));
    assert_eq!(stored().lines().count(), 4);
}
