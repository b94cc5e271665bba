//! Email through a real SMTP server, heartbeats, silences, and past alerts and job results.

use std::fs;

use shoal_tests::{
    Agent, BackgroundProcess, HttpReceiver, serial_guard, skip, test_artifact, until,
};

const JOB: &str = "services:
  job:
    image: busybox
    command: sh -c 'exit 3'
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
";

fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

/// Starts aiosmtpd on the host of `agent`. It writes the messages to `mail` in the agent's directory.
pub(crate) fn start_mail_server(agent: &Agent) -> BackgroundProcess {
    let dir = agent.dir().display().to_string();
    let request = format!(
        "req -x509 -newkey ed25519 -nodes -subj /CN=smtp -addext subjectAltName=IP:127.0.0.1 \
         -addext basicConstraints=CA:FALSE -keyout {dir}/smtp.key -out {dir}/smtp.crt"
    );
    let _ = agent.host.run("openssl", &words(&request));
    let script = agent.file("server.py", include_str!("smtp/server.py"));
    let packages = test_artifact("python-smtp").display().to_string();
    let server = agent.host.start("python3", &[&script, &packages, &dir]);
    until("the mail server listens", || agent.dir().join("mail").exists(), |exists| *exists);
    server
}

/// Starts aiosmtpd, and an agent that trusts its certificate.
fn start_with_mail_server() -> (Agent, BackgroundProcess) {
    let mut agent = Agent::prepare();
    let server = start_mail_server(&agent);
    let certificate = agent.dir().join("smtp.crt").display().to_string();
    agent.set_environment(&[("SSL_CERT_FILE", &certificate)]);
    agent.restart();
    (agent, server)
}

#[test]
fn mail_server_receives_an_alert_and_its_recovery() {
    let _turn = serial_guard();
    if skip() || shoal_prereq::lacks("aiosmtpd", test_artifact("python-smtp").exists()) {
        return;
    }
    let (mut agent, _server) = start_with_mail_server();
    agent.import_busybox();
    let (hook, _stalled) = (HttpReceiver::default(), agent.host.listen(26));
    hook.listen(&agent.host, 9000);
    let ctl = |command: &str| agent.must(&words(command));
    ctl("cluster update --name prod --dashboard-url https://shoal.example.com/");
    ctl("notify add monitor http://127.0.0.1:9000/ping --type heartbeat --interval 1s");
    ctl("notify add hook http://127.0.0.1:9000/hook --stack app --deploys");
    for (name, url) in [
        ("stalled", "smtp://127.0.0.1:26"),
        ("tls", "smtps://127.0.0.1"),
        ("login", "smtp://shoal@example.com:hunter2%2F%40@127.0.0.1?tls=required"),
        ("denied", "smtp://other:hunter2@127.0.0.1?tls=required"),
        ("downgraded", "smtp://127.0.0.1:25?tls=required"),
        ("untrusted", "smtps://localhost"),
    ] {
        ctl(&format!("notify add {name} {url} --to {name}@example.com --stack app"));
    }
    ctl(
        "notify add plain smtp://127.0.0.1 --to deleted@example.com --to plain@example.com --stack app",
    );
    let errors = agent.expect_exit(1, &words("notify test denied downgraded untrusted")).stderr;
    assert!(
        ["535", "STARTTLS", "certificate"].iter().all(|word| errors.contains(word)),
        "{errors}"
    );
    agent.expect_exit(1, &words("notify add nobody smtp://127.0.0.1"));

    let silence = ctl("notify silence 1h --condition job_failed");
    assert!(agent.ctl(&["status"]).stdout.contains("Silenced:  job_failed until"));
    agent.expect_exit(1, &["stack", "deploy", "-f", &agent.file("app.yml", JOB), "app"]);
    until("the alert is silenced", || ctl("alerts app_job"), |list| list.contains("silenced"));
    ctl(&format!("notify unsilence {silence}"));
    let mail = || fs::read_to_string(agent.dir().join("mail")).unwrap();
    let expect = |text: &str| until(text, mail, |mail| mail.matches(text).count() == 3);
    let received = expect("WARNING: service app_job failed its last run");
    assert!(received.contains("shoal@example.com login@example.com Shoal prod: "), "{received}");
    assert!(received.contains(" https://shoal.example.com/alerts"), "{received}");
    let missed = "got the email, but not deleted@example.com";
    let listed = || ctl("notify ls --format json");
    until("the refused recipient is named", listed, |list| list.contains(missed));
    let list = ctl("notify ls");
    assert!(!list.contains("did not respond"), "the stalled server was not awaited: {list}");
    assert!(!(list + &errors + &agent.log()).contains("hunter2"));

    let fixed = agent.file("app.yml", &JOB.replace("exit 3", "exit 0"));
    ctl(&format!("stack deploy -f {fixed} app"));
    expect("RESOLVED: service app_job failed its last run");
    for result in ["revision 1 by root failed", "revision 2 by root succeeded"] {
        until(result, || format!("{:?}", hook.requests("/hook")), |sent| sent.contains(result));
    }
    let pings = until("heartbeats repeat", || hook.requests("/ping"), |pings| pings.len() > 1);
    assert!(pings.iter().all(|ping| ping.head.starts_with("GET ") && ping.body.is_empty()));

    ctl("stack rm app");
    agent.kill("-9");
    agent.restart();
    let runs = agent.must(&words("service runs app_job --format {{.Run}}:{{.State}}:{{.Error}}"));
    assert!(runs.starts_with("2:succeeded:\n1:failed:") && runs.contains("code 3"), "{runs}");
    let alerts = agent.must(&words("alerts --stack app --format {{.Condition}}:{{.State}}"));
    assert!(alerts.contains("job_failed:resolved"), "{alerts}");
    for line in ["alerts ls", "alerts app", "alerts ls app_job"] {
        assert!(agent.must(&words(line)).contains("job_failed"), "{line}");
    }
    for line in [
        "service runs typo",
        "service runs --stack typo",
        "alerts typo",
        "alerts ls --stack typo",
        "registry ls typo",
        "node ps -f node=typo",
        // Without a terminal, nobody answers the prompt.
        "network prune",
    ] {
        agent.expect_exit(1, &words(line));
    }
    agent.must(&words("network prune -y"));
}
