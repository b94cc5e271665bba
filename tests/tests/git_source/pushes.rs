//! Pushes to examples/git reach three managers, while a client requests the site from each of them.

use std::fs;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use shoal_tests::{
    Agent, BrowserLab, GitRepository, GitServer, Host, HttpReceiver, Output, TestCluster, example,
    images_missing, serial_guard, skip, until,
};

use super::commands::webhook_headers;

const PAGE: &str = "deploy/web/index.html";
const DOCKERFILE: &str = "deploy/web/Dockerfile";
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

struct Site {
    cluster: TestCluster,
    server: GitServer,
    repository: GitRepository,
    hook: HttpReceiver,
}

fn example_file(path: &str) -> String {
    fs::read_to_string(example(&path.replace("deploy/", "git/"))).unwrap()
}

fn request(from: &Host, to: &Agent) -> Output {
    let route = format!("::{}:", to.host.address());
    let args = ["-fsSk", "-m", "20", "--connect-to", &route, "https://news.localhost/"];
    Output::of(from.command("curl").args(args))
}

impl Site {
    fn start() -> Option<Self> {
        if skip() || images_missing(["python"]) {
            return None;
        }
        let (cluster, hook) = (TestCluster::with_api(3, 0), HttpReceiver::default());
        for manager in &cluster.managers {
            manager.import_packed("python");
            hook.listen(&manager.host, 9000);
        }
        cluster.managers[0].must(&["cluster", "update", "--node-down-after", "5m"]);
        cluster.managers[0].must(&[
            "notify",
            "add",
            "ops",
            "http://127.0.0.1:9000/hook",
            "--stack",
            "news",
        ]);
        let server = GitServer::start(&cluster.switch);
        let repository = server.repository("news");
        for path in ["deploy/compose.yml", DOCKERFILE, PAGE] {
            repository.commit(path, &[(path, &example_file(path))]);
        }
        Some(Self { cluster, server, repository, hook })
    }

    fn follower(&self) -> &Agent {
        let leader = || self.cluster.leader(&self.cluster.managers[0]);
        &self.cluster.managers
            [(until("there is a leader", leader, Option::is_some).unwrap() + 1) % 3]
    }

    fn deploy(&self, code: i32, url: &str, options: &[&str]) -> Output {
        let location = format!("{url}#main:deploy");
        let args =
            ["stack", "deploy", "--git", &location, "--grant", "domain=news.localhost", "news"];
        self.follower().expect_exit(code, &[&args[..], options].concat())
    }

    fn expect_page(&self, text: &str) {
        for manager in &self.cluster.managers {
            until(text, || request(&self.server.host, manager), |page| page.stdout.contains(text));
        }
    }

    /// Waits until exactly these notifications have arrived.
    fn expect_alerts(&self, expected: &[&str]) {
        let received = || -> Vec<String> {
            let requests = self.hook.requests("/hook").into_iter();
            requests
                .flat_map(|request| request.json()["alerts"].as_array().unwrap().clone())
                .map(|alert| {
                    ["condition", "status"].map(|key| alert[key].as_str().unwrap()).join(" ")
                })
                .collect()
        };
        until(&format!("{expected:?} are sent"), received, |received| received == expected);
    }

    /// Pushes a good commit, the `broken` file and a fix. Calls `trigger` after each push.
    fn push_under_load(&self, broken: (&str, &str), trigger: impl Fn()) {
        let agent = self.follower();
        let push = |files: &[(&str, &str)], state: &str| {
            let id = self.repository.commit("Change", files)[..7].to_owned();
            trigger();
            let expected = format!("{id} {state}");
            until(
                &expected,
                || agent.ctl(&["stack", "ls"]).stdout,
                |list| list.contains(&expected),
            );
            id
        };
        self.expect_page("No news yet");
        std::thread::scope(|scope| {
            // The client stops when the sender is dropped, also by a panic.
            let (_running, stopped) = channel::<()>();
            scope.spawn(move || {
                let managers = self.cluster.managers.iter().cycle();
                for manager in managers.take_while(|_| {
                    stopped.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout)
                }) {
                    let page = request(&self.server.host, manager);
                    assert!(page.code == 0 && !page.stdout.is_empty(), "{page:?}");
                }
            });
            let id = push(&[(PAGE, "second")], "synced");
            self.expect_page("second");
            assert!(agent.must(&["stack", "history", "news"]).contains(&id));
            assert!(agent.must(&["stack", "source", "logs", "news"]).contains("COPY index.html"));

            push(&[broken], "failed");
            let syncs = || agent.must(&["stack", "source", "inspect", "news", "--format", "json"]);
            let before = syncs();
            trigger();
            self.expect_alerts(&["sync_failed firing"]);
            self.expect_page("second");
            assert_eq!(syncs(), before, "the failed commit was tried again");

            push(&[(PAGE, "third"), (DOCKERFILE, &example_file(DOCKERFILE))], "synced");
            self.expect_page("third");
            self.expect_alerts(&["sync_failed firing", "sync_failed resolved"]);
        });
    }
}

#[test]
#[ignore = "make acceptance"]
fn polling_over_http_deploys_pushes_and_rolls_back_an_unhealthy_one() {
    let _turn = serial_guard();
    let Some(site) = Site::start() else { return };
    let deployed = site.deploy(0, &site.repository.url, &["--poll-interval", "1s"]);
    assert!(deployed.stderr.contains("COPY index.html"), "{deployed:?}");
    assert!(deployed.stdout.contains("https://news.localhost"), "{deployed:?}");
    site.push_under_load((PAGE, ""), || {});
}

#[test]
#[ignore = "make acceptance"]
fn webhooks_deploy_pushes_over_ssh_and_report_a_failed_build_once() {
    let _turn = serial_guard();
    let Some(site) = Site::start() else { return };
    let (sshd, url) = (site.server.sshd(), &site.repository.ssh_url);
    let fingerprint = sshd.fingerprint();
    for options in [&[][..], &["--git-host-key", "SHA256:other"]] {
        let refused = site.deploy(1, url, options);
        assert!(refused.stderr.contains(&fingerprint) && refused.stdout.is_empty(), "{refused:?}");
    }
    let denied = site.deploy(1, url, &["--git-host-key", &fingerprint, "--poll-interval", "0"]);
    sshd.authorize(&denied.stdout);
    site.follower().must(&["stack", "sync", "news"]);

    let secret = site.follower().must(&["stack", "source", "webhook", "news", "-q"]);
    let [header, ..] = webhook_headers(secret.trim());
    site.push_under_load((DOCKERFILE, "FROM python\nRUN exit 3\n"), || {
        assert_eq!(site.server.send_webhook(site.follower(), "news", &header), 202);
    });
}

#[test]
#[ignore = "make acceptance"]
fn dashboard_manages_a_source() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let Some(lab) = BrowserLab::start(0) else { return };
    let server = GitServer::start(&lab.cluster.switch);
    let (repository, sshd) = (server.repository("shop"), server.sshd());
    let settings = [
        ("TEST_GIT_DIR", repository.dir.to_str().unwrap()),
        ("TEST_GIT_URL", &repository.url),
        ("TEST_GIT_SSH_URL", &repository.ssh_url),
        ("TEST_GIT_FINGERPRINT", &sshd.fingerprint()),
    ];
    lab.run_with("control_panel.ts", &["git"], &settings);
}
