//! Two stacks from one compose file never get each other's names, images, build results or secrets.

use std::fs;

use shoal_tests::{Agent, Output, TestCluster, serial_guard, skip, until};

use crate::access::deployer::TokenUser;

const COMPOSE: &str = "
x-app: &app
  image: backend
  command: httpd -f -h /www
  stop_grace_period: 0s
  networks: [shared]
  deploy: {update_config: {monitor: 0s}}
services:
  web: {<<: *app, build: {context: ., secrets: [key]}, networks: [default, shared]}
  db: {<<: *app, hostname: pg}
networks: {shared: {external: true}}
secrets: {key: {file: ./key}}
";

/// The code comes last, so that the steps before it have equal inputs in both stacks.
const DOCKERFILE: &str = "FROM busybox
RUN --mount=type=secret,id=key --mount=type=cache,target=/cache cp -n /run/secrets/key /cache/
RUN --mount=type=secret,id=key mkdir /www && cp /run/secrets/key /www/id
RUN --mount=type=cache,target=/cache cat /cache/key >>/www/id
COPY code /
RUN cat /code >>/www/id
";

const PROBE: &str = "cat /www/id; for name in db pg db.1; do wget -qO- $name/id; done";

/// A stack with its own checkout.
struct Twin<'a> {
    agent: &'a Agent,
    name: &'static str,
    file: String,
    /// The version of the code in the stack's last build.
    built: u32,
    /// The version that its services run, unless it is removed.
    running: Option<u32>,
}

impl<'a> Twin<'a> {
    fn deploy(agent: &'a Agent, name: &'static str) -> Self {
        fs::create_dir(agent.dir().join(name)).unwrap();
        let write = |file: &str, text: &str| agent.file(&format!("{name}/{file}"), text);
        write("Dockerfile", DOCKERFILE);
        write("key", &format!("{name}-secret "));

        let mut twin =
            Self { agent, name, file: write("compose.yml", COMPOSE), built: 0, running: None };
        twin.apply("deploy");
        twin
    }

    fn ctl(&self, line: &str) -> Output {
        let line = line.replace("NAME", self.name).replace("FILE", &self.file);
        self.agent.ctl(&Vec::from_iter(line.split(' ')))
    }

    #[track_caller]
    fn must(&self, line: &str) {
        let output = self.ctl(line);
        assert_eq!(output.code, 0, "{line} for {}: {output:#?}", self.name);
    }

    fn write_code(&self, version: u32) {
        let _ =
            self.agent.file(&format!("{}/code", self.name), &format!("{}-{version};", self.name));
    }

    fn apply(&mut self, action: &str) {
        if matches!(action, "build" | "deploy") {
            self.built += 1;
            self.write_code(self.built);
        }

        match (action, self.running) {
            ("build", _) => self.must("stack build -p NAME -f FILE"),
            ("deploy", _) => self.must("stack deploy -f FILE NAME"),
            ("redeploy", _) => self.must("stack deploy --no-build -f FILE NAME"),
            (_, None) => return,
            ("refuse", _) => {
                self.write_code(999);
                let clash = COMPOSE.replace("external: true", "external: true, name: absent");
                let file = self.agent.file(&format!("{}/clash.yml", self.name), &clash);
                assert_eq!(self.ctl(&format!("stack deploy -f {file} NAME")).code, 1);
            }
            ("update", _) => {
                self.must("service update --image backend:latest NAME_web");
                self.must("service update --image backend:latest NAME_db");
            }
            ("restart", _) => self.must("service restart NAME_db"),
            ("remove", _) => self.must("stack rm --yes NAME"),
            _ => panic!("unknown action {action}"),
        }

        match action {
            "deploy" | "redeploy" | "update" => self.running = Some(self.built),
            "remove" => self.running = None,
            _ => {}
        }
    }

    /// Checks the image and the names of a task and of a one-off container.
    fn check(&self, other: &Self, history: &str) {
        let Some(version) = self.running else { return };
        let name = self.name;
        let expected = format!("{name}-secret {name}-secret {name}-{version};").repeat(4);

        let service = format!("{name}_web");
        for command in [&["exec", &service][..], &["run", "--rm", "--like", &service]] {
            let probe = || {
                let output = self.agent.ctl(&[command, &["sh", "-c", PROBE]].concat());
                assert!(!output.stdout.contains(other.name), "after {history}: {output:#?}");
                output
            };
            until(&format!("{name} responds after {history}"), probe, |found| {
                found.stdout == expected
            });
        }
    }
}

/// Applies each action to the stack with its index, and checks both stacks after each.
fn run(steps: impl IntoIterator<Item = (usize, &'static str)>) {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["network", "create", "--driver", "overlay", "--attachable", "shared"]);

    let mut twins = ["prod", "staging"].map(|name| Twin::deploy(&agent, name));
    let mut history = String::new();
    for (index, action) in steps {
        history = format!("{history}{} {action}, ", twins[index].name);
        twins[index].apply(action);
        twins[0].check(&twins[1], &history);
        twins[1].check(&twins[0], &history);
    }

    // A stack without a build section uses the image on purpose, and one with it must build its own.
    twins[0].apply("deploy");
    let file = agent
        .file("tool.yml", "services: {tool: {image: backend, command: sleep 600, init: true}}");
    let used = agent.expect_exit(0, &["stack", "deploy", "--monitor", "0s", "-f", &file, "tool"]);
    assert!(used.stderr.contains("built for stack prod"), "{used:#?}");
    assert!(agent.must(&["exec", "tool_tool", "cat", "/code"]).starts_with("prod-"));
    let refused = twins[0].ctl("stack deploy --no-build -f FILE third");
    assert!(refused.code == 1 && refused.stderr.contains("built for stack prod"), "{refused:#?}");
}

#[test]
fn changes_to_one_stack_change_no_answer_of_its_twin() {
    run([
        (0, "redeploy"),
        (0, "build"),
        (1, "build"),
        (0, "update"),
        (0, "refuse"),
        (1, "redeploy"),
        (1, "remove"),
        (0, "redeploy"),
    ]);
}

#[test]
#[ignore = "make acceptance"]
fn random_changes_to_one_stack_change_no_answer_of_its_twin() {
    const ACTIONS: [&str; 7] =
        ["build", "deploy", "redeploy", "refuse", "update", "restart", "remove"];
    let seeds = std::iter::successors(Some(110_u64), |seed| {
        Some(seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407))
    });
    let numbers = seeds.skip(1).map(|seed| (seed >> 33) as usize);
    run(numbers.take(40).map(|number| (number % 2, ACTIONS[number / 2 % ACTIONS.len()])));
}

#[test]
fn deployers_of_a_clone_and_of_its_original_each_rebuild_their_own_image() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    agent.import_busybox();
    let deployer = |stack| TokenUser {
        agent,
        token: agent.create_token(stack, &["--role", "deployer", "--stack", stack]),
    };
    let (shop, copy) = (deployer("shop"), deployer("copy"));

    fs::create_dir(agent.dir().join("app")).unwrap();
    let file = agent.file(
        "app/compose.yml",
        "services: {web: {build: ., command: sleep 600, stop_grace_period: 0s, deploy: \
         {update_config: {monitor: 0s, failure_action: rollback}}}}",
    );
    let deploy = |user: &TokenUser<'_>, stack: &str, code: &str| {
        let _ = agent.file("app/Dockerfile", &format!("FROM busybox\nRUN echo {code} >/code\n"));
        user.must(&format!("stack deploy -f {file} {stack}"));
    };
    let code = || ["shop_web", "copy_web"].map(|web| agent.must(&["exec", web, "cat", "/code"]));

    deploy(&shop, "shop", "first");
    agent.must(&["stack", "clone", "--start", "shop", "copy"]);
    deploy(&shop, "shop", "second");
    copy.must("service update --env-add A=b copy_web");
    assert_eq!(code(), ["second\n", "first\n"]);

    deploy(&copy, "copy", "third");
    assert_eq!(code(), ["second\n", "third\n"]);
    copy.is_denied("service update --image shop-web copy_web", "image=shop-web");
}
