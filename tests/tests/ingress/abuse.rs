//! Floods and password guessing affect only the addresses that they come from.

use shoal_tests::{Agent, Output, ingress_attack, serial_guard, until};

use super::cannot_run;

#[test]
fn hostile_clients_cannot_close_the_ingress_or_guess_passwords() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let agent = Agent::start();
    ingress_attack::deploy(&agent);
    check_guessing(&agent);

    let outcome = ingress_attack::run(&agent, 210, 7, 2);
    assert!(
        outcome.failures.is_empty() && outcome.requests > 0 && outcome.closed > 0,
        "{outcome:?}"
    );
    assert!(outcome.limit_megabytes <= 1024.0 && outcome.peak_megabytes < 768.0, "{outcome:?}");
}

fn check_guessing(agent: &Agent) {
    // Sends a request for each password, all at once, and returns their status codes.
    let log_in = |from: &str, forwarded: &str, passwords: &[String]| {
        let mut curl = agent.host.command_outside("curl");
        curl.args(["--parallel", "--parallel-immediate"]);
        for (index, password) in passwords.iter().enumerate() {
            let args = format!(
                "-so /dev/null -m 60 --noproxy * -w %{{http_code}}\\n -H Host:quiet.test \
                 --interface 198.51.100.{from} -H X-Forwarded-For:{forwarded} \
                 -u ann:{password} {}/admin",
                agent.host.address()
            );
            curl.args((index > 0).then_some("--next")).args(args.split(' '));
        }
        Output::of(&mut curl).stdout
    };
    let correct = vec!["secret".to_owned(); 40];
    // The correct password is cached by then, and comes after many wrong ones.
    let is_locked_out = |from: &str, forwarded: &str| {
        let guesses: Vec<_> = (0..20).map(|guess| guess.to_string()).collect();
        let attempt = || [&guesses[..], &correct[..1]].map(|all| log_in(from, forwarded, all));
        until("the guesser gets 429", attempt, |[_, last]| last == "429\n");
    };
    assert_eq!(log_in("200", "203.0.113.1", &correct), "200\n".repeat(40), "a browser");
    is_locked_out("201", "203.0.113.1");
    assert_eq!(log_in("200", "203.0.113.1", &correct[..1]), "200\n");

    agent.must(&["ingress", "update", "--trusted-proxy-add", "198.51.100.201"]);
    let through_proxy = || log_in("201", "203.0.113.1", &correct[..1]);
    until("the proxy is trusted", through_proxy, |status| status == "200\n");
    is_locked_out("201", "203.0.113.2");
    assert_eq!(through_proxy(), "200\n", "another client of the same proxy");
}
