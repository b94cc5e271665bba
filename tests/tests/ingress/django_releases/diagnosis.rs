//! Finds the commits behind a memory leak and a slow view, with `ctl` and in Chromium. The browser's
//! steps are in agent/dashboard/web/browser/steps/incident.ts.

use std::thread::sleep;
use std::time::Duration;

use shoal_tests::{Agent, BrowserLab, TestCluster, images_missing, serial_guard, skip, until};

use super::{Forge, Site};
use crate::ingress::{Curl, internal_ca};

/// Exceeds an interval of the history, which cannot order a deploy and a kill within one interval.
const QUIET_PERIOD: Duration = Duration::from_secs(17);
const FIRST_KILL: &str = "First OOM kill: ";

const SITE: Site = Site {
    name: "shop",
    keys: "deploy: {resources: {limits: {memory: 128m}}, update_config: {order: start-first}}",
};

/// Returns a view that leaks `leaked_mib` per request, and a view that takes `report_seconds`.
fn views(leaked_mib: u32, report_seconds: u32) -> String {
    format!(
        "
exports = []
def export(request):
    exports.append(b'x' * ({leaked_mib} << 20))
    return HttpResponse()
def report(request):
    time.sleep({report_seconds})
    return HttpResponse('report ' + os.environ['VERSION'])
urlpatterns += [path('export', export), path('report', report)]
"
    )
}

fn stats(agent: &Agent) -> String {
    agent.ctl(&["stack", "stats", "shop", "--since", "1h"]).stdout
}

/// Deploys a commit with a leak, one with a slow view and a harmless one, and requests their views.
/// Returns the short IDs of the first two.
fn release(cluster: &TestCluster, forge: &Forge) -> [String; 2] {
    let agent = &cluster.managers[0];
    let mut project = forge.follow(agent, SITE);
    project.expect_status(agent, "success: Deployed");

    let ca = internal_ca(agent);
    let curl = Curl { from: &forge.gitea.host, to: &agent.host, ca: &ca };
    let mut deploy = |version: u32, views: &str| {
        project.push(version, views);
        project.expect_status(agent, "success: Deployed");
        curl.expect("https://shop.lan/report", &format!("report {version}"));
        project.commit[..7].to_owned()
    };

    let leaking = deploy(2, &views(32, 0));
    sleep(QUIET_PERIOD);
    // The ingress would retry a GET, which the next worker would serve.
    curl.expect("-X POST -w status=%{http_code} https://shop.lan/export", "status=502");
    until("the history has the kill", || stats(agent), |stats| stats.contains(FIRST_KILL));

    let slow = deploy(3, &views(32, 3));
    deploy(4, &views(32, 3));
    [leaking, slow]
}

/// Restarts each agent, while another is the leader.
fn restart_agents(cluster: &mut TestCluster) {
    let count = cluster.managers.len();
    for index in 0..count {
        cluster.managers[index].kill("-TERM");
        let leader = || cluster.leader(&cluster.managers[(index + 1) % count]);
        until("another manager leads", leader, |leader| leader.is_some_and(|other| other != index));

        cluster.managers[index].restart();
        cluster.wait_until_healthy();
    }
}

#[track_caller]
fn first_line(output: &str, is_wanted: impl Fn(&str) -> bool) -> &str {
    output.lines().find(|line| is_wanted(line)).unwrap_or_else(|| panic!("no line in: {output}"))
}

#[test]
#[ignore = "make acceptance"]
fn commits_behind_a_leak_and_a_slow_view_are_found_after_restarts() {
    let _turn = serial_guard();
    if skip() || images_missing(["django"]) {
        return;
    }
    let Some(mut lab) = BrowserLab::with_managers(3, 0) else { return };
    lab.cluster.managers.iter().for_each(|agent| agent.import_packed("django"));
    let forge = Forge::start(&lab.cluster);
    let [leaking, slow] = release(&lab.cluster, &forge);
    restart_agents(&mut lab.cluster);

    // One command names the commit behind the leak.
    let reader = &lab.cluster.managers[1];
    let charts = stats(reader);
    let kill = first_line(&charts, |line| line.starts_with(FIRST_KILL));
    assert!(kill.contains(&leaking), "{charts}");

    // Two more lead from the first slow request to its commit.
    let read = || reader.ctl(&["stack", "logs", "shop", "--requests", "--slower", "2500ms"]);
    let requests = until("all nodes serve their requests", read, |output| output.code == 0).stdout;
    let request = first_line(&requests, |line| line.contains("GET shop.lan/report"));
    let revision = request.split(' ').find_map(|field| field.strip_prefix("stack_revision="));
    assert!(revision.is_some(), "{request}");
    let history = reader.must(&["stack", "history", "shop"]);
    let row = first_line(&history, |line| line.split(' ').next() == revision);
    assert!(row.contains(&slow) && row.contains("Ann") && row.contains("Release 3"), "{history}");

    let token = reader.create_token("reader", &["--role", "viewer"]);
    let env = [
        ("TEST_TOKEN", token.as_str()),
        ("TEST_LEAKING_COMMIT", leaking.as_str()),
        ("TEST_SLOW_COMMIT", slow.as_str()),
    ];
    lab.run_with("control_panel.ts", &["incident"], &env);
}
