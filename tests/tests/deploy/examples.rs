//! Deploys the stacks in examples/ unmodified, with real applications, and checks that each starts,
//! works and cleans up. examples/shop is covered by `workloads`, examples/hello by `single_node`,
//! and examples/monitoring by `monitoring`.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use parking_lot::MutexGuard;
use shoal_tests::traffic_generator::{Client, ClientMode};
use shoal_tests::{Agent, Output, TestCluster, example, images_missing, serial_guard, skip, until};

/// Takes the test lock and returns it with the example's compose file. Returns `None` if the test
/// must be skipped.
pub(crate) fn setup(name: &str) -> Option<(MutexGuard<'static, ()>, String)> {
    let turn = serial_guard();
    let file = example(&format!("{name}/compose.yml")).display().to_string();
    (!skip() && !images_missing(images(&file).iter().map(String::as_str))).then_some((turn, file))
}

fn images(file: &str) -> BTreeSet<String> {
    let config = ["stack", "config", "--profile", "*", "--images", "-f", file];
    let output = Command::new(shoal_tests::binary("ctl")).args(config).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

fn deploy(agent: &Agent, file: &str, options: &[&str]) -> Output {
    let timeout: &[&str] = if options.contains(&"--detach") { &[] } else { &["--timeout", "120s"] };
    agent.ctl(&[&["stack", "deploy", "-f", file], timeout, options].concat())
}

/// Deploys the stack and asserts that it succeeds without warnings.
pub(crate) fn deploy_cleanly(agent: &Agent, file: &str, options: &[&str]) {
    let output = deploy(agent, file, options);
    assert_eq!(output.code, 0, "{output:#?}\n{}", agent.log());
    assert!(!output.stderr.contains("warning"), "{output:#?}");
}

/// Starts an agent with the example's images, and records the initial host state.
pub(crate) fn host(file: &str) -> (Agent, String) {
    let agent = Agent::start();
    let before = agent.leftovers();
    images(file).iter().for_each(|image| agent.import_packed(image));
    (agent, before)
}

fn cluster(file: &str) -> TestCluster {
    let cluster = TestCluster::start(1, 1);
    for agent in cluster.agents() {
        images(file).iter().for_each(|image| agent.import_packed(image));
    }
    cluster
}

/// Removes the stack and asserts that the host is back in its initial state.
pub(crate) fn assert_clean_removal((mut agent, before): (Agent, String), stack: &str) {
    agent.must(&["stack", "rm", stack]);
    assert_eq!(agent.must(&["stack", "ls", "-q"]), "");
    agent.must(&["volume", "prune", "-a", "-f"]);
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "");
    agent.kill("-TERM");
    assert_eq!(agent.leftovers(), before);
}

/// Runs `curl` from outside the host and returns its output on success.
fn curl(agent: &Agent, args: &[&str]) -> Option<String> {
    let mut command = agent.host.command_outside("curl");
    let output = command.args(["-fsS", "-m", "5"]).args(args).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn guestbook_persists_entries_and_migrates_once() {
    let Some((_turn, file)) = setup("guestbook") else { return };
    let host = host(&file);
    let agent = &host.0;
    deploy_cleanly(agent, &file, &[]);
    let url = format!("http://{}:8080/", agent.host.address());
    for text in ["from the sea", "d'or"] {
        assert_eq!(curl(agent, &["-d", text, &url]).as_deref(), Some("Thank you!\n"));
    }
    let entries = || -> Option<Vec<String>> {
        let page = curl(agent, &[&url])?;
        Some(page.lines().filter_map(|line| Some(line.split_once("  ")?.1.to_owned())).collect())
    };
    let is_all = |entries: &Option<Vec<String>>| {
        entries.as_ref().is_some_and(|entries| entries == &["from the sea", "d'or"])
    };
    assert!(is_all(&entries()), "{:?}", entries());
    agent.must(&["service", "update", "-q", "--force", "guestbook_db"]);
    until("the entries survive a database restart", entries, is_all);
    deploy_cleanly(agent, &file, &[]);
    let tasks = agent.must(&["service", "ps", "-q", "guestbook_migrate"]);
    assert_eq!(tasks.lines().count(), 1, "{tasks}");
    assert_clean_removal(host, "guestbook");
}

#[test]
fn queue_uses_all_workers_and_survives_scale_down() {
    let Some((_turn, file)) = setup("queue") else { return };
    let host = host(&file);
    let agent = &host.0;
    deploy_cleanly(agent, &file, &[]);
    deploy_cleanly(agent, &file, &["--profile", "load", "--detach"]);
    // Number of completed jobs per worker.
    let workers = || -> BTreeMap<String, usize> {
        let all = agent.must(&["exec", "queue_redis", "redis-cli", "hgetall", "workers"]);
        let words: Vec<&str> = all.split_whitespace().collect();
        words.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].parse().unwrap())).collect()
    };
    until("three workers have processed jobs", workers, |workers| workers.len() == 3);
    agent.must(&["service", "scale", "queue_worker=1"]);
    until("every job is processed exactly once", workers, |workers| {
        workers.values().sum::<usize>() == 40
    });
    let primes = ["exec", "queue_redis", "redis-cli", "hget", "results", "20000"];
    assert_eq!(agent.must(&primes).trim(), "2262");
    assert_clean_removal(host, "queue");
}

#[test]
fn rolling_update_drops_no_requests_and_rolls_back_on_failure() {
    let Some((_turn, file)) = setup("rolling") else { return };
    let host = host(&file);
    let agent = &host.0;
    deploy_cleanly(agent, &file, &[]);
    let client = Client::start(&agent.host, "127.0.0.1:8080", ClientMode::ReconnectLongTimeout);
    let version = |version: &str| {
        let variables = agent.file(&format!("{version}.env"), &format!("VERSION={version}\n"));
        deploy(agent, &file, &["--env-file", &variables])
    };
    let second = version("2");
    assert_eq!(second.code, 0, "{second:#?}");
    let broken = version("oops");
    assert!(broken.code == 1 && broken.stderr.contains("invalid literal"), "{broken:#?}");
    let answers = client.stop().responses;
    let count_for =
        |version: &str| answers.iter().filter(|response| response.ends_with(version)).count();
    assert_eq!((count_for(" 1"), count_for(" 2")), (4, 4), "{answers:?}");
    assert_clean_removal(host, "rolling");
}

#[test]
fn database_restores_from_backup() {
    let Some((_turn, file)) = setup("backup") else { return };
    let host = host(&file);
    let agent = &host.0;
    deploy_cleanly(agent, &file, &[]);
    let sql = |query: &str| {
        let client =
            "MYSQL_PWD=$(cat /run/secrets/root-password) exec mariadb -N -u root app -e \"$0\"";
        agent.must(&["exec", "backup_db", "sh", "-c", client, query])
    };
    sql("create table towns (name text); insert into towns values ('Kiel')");
    agent.must(&["service", "update", "--force", "backup_backup"]);
    let files = || agent.must(&["exec", "backup_db", "ls", "/backups"]);
    let written = until("a backup is written", files, |files| files.ends_with(".sql\n"));
    sql("drop table towns");
    agent.must(&["exec", "backup_db", "/restore.sh", written.trim()]);
    assert_eq!(sql("select name from towns"), "Kiel\n");
    assert_clean_removal(host, "backup");
}

#[test]
#[ignore = "make acceptance"]
fn existing_and_new_replicas_follow_primary() {
    let Some((_turn, file)) = setup("replicas") else { return };
    let host = host(&file);
    let agent = &host.0;
    deploy_cleanly(agent, &file, &[]);
    let sql = |at: &str, query: &str| {
        agent.ctl(&["exec", "replicas_primary", "psql", "-qAt", "-h", at, "-c", query])
    };
    let create = sql("127.0.0.1", "create table towns as select 'Kiel' as name");
    assert_eq!(create.code, 0, "{create:#?}");
    agent.must(&["service", "scale", "replicas_replica=3"]);
    for replica in ["replica.1", "replica.2", "replica.3"] {
        let read = || sql(replica, "select name from towns").stdout;
        until("the replica has the row", read, |rows| rows == "Kiel\n");
    }
    let write = sql("replica", "insert into towns values ('Bonn')");
    assert!(write.stderr.contains("read-only transaction"), "{write:#?}");
    let followers = sql("127.0.0.1", "select count(*) from pg_stat_replication");
    assert_eq!(followers.stdout, "3\n");
    assert_clean_removal(host, "replicas");
}

#[test]
#[ignore = "make acceptance"]
fn readings_are_queued_while_recorder_is_down() {
    let Some((_turn, file)) = setup("sensors") else { return };
    let host = host(&file);
    let agent = &host.0;
    deploy_cleanly(agent, &file, &[]);
    // Sequence numbers of a topic's readings, in recorded order.
    let numbers = |topic: &str| -> Vec<u32> {
        let all = agent.ctl(&["exec", "sensors_recorder", "cat", "/data/readings"]).stdout;
        let topic_lines = all.lines().filter(|line| line.contains(topic));
        topic_lines.filter_map(|line| line.split(' ').nth(2)?.parse().ok()).collect()
    };
    for topic in [" home/kitchen ", " home/cellar "] {
        until("a reading is recorded", || numbers(topic), |numbers| !numbers.is_empty());
    }
    let kitchen = || numbers(" home/kitchen ");
    let before = *kitchen().last().unwrap();
    agent.must(&["service", "scale", "sensors_recorder=0"]);
    let broker = ["exec", "sensors_broker", "mosquitto_sub", "-h", "127.0.0.1", "-C", "2", "-t"];
    agent.must(&[&broker[..], &["home/kitchen"]].concat());
    agent.must(&["service", "scale", "sensors_recorder=1"]);
    let after = until("recording resumes", kitchen, |now| now.last() > Some(&(before + 3)));
    // A reading is duplicated if the recorder stopped before acknowledging it.
    let different: BTreeSet<u32> = after.iter().copied().collect();
    assert!(different.iter().copied().eq(after[0]..=*after.last().unwrap()), "{after:?}");
    assert_clean_removal(host, "sensors");
}

#[test]
fn deploy_builds_images_and_replaces_only_changed_services() {
    let _turn = serial_guard();
    let bases = ["nginx", "python"];
    if skip() || images_missing(bases) {
        return;
    }
    let file = example("tides/compose.yml").display().to_string();
    let agent = Agent::start();
    let before = agent.leftovers();
    bases.iter().for_each(|image| agent.import_packed(image));
    deploy_cleanly(&agent, &file, &[]);
    let page = |path: &str| {
        let url = format!("http://{}:8080/{path}", agent.host.address());
        until("the page responds", || curl(&agent, &[&url]), Option::is_some).unwrap()
    };
    assert!(page("").contains("<li>day 7, 17:27"), "{}", page(""));
    assert!(page("now").starts_with("Elbe: "), "{}", page("now"));
    // Task IDs by name.
    let tasks = || -> BTreeMap<String, String> {
        agent.running("tides").into_iter().map(|(task, _, name)| (name, task)).collect()
    };
    let first = tasks();
    assert_eq!(first.len(), 3, "{first:?}");
    deploy_cleanly(&agent, &file, &[]);
    assert_eq!(tasks(), first, "an unchanged deploy should not replace tasks");
    let variables = agent.file("weser.env", "HARBOUR=Weser\n");
    deploy_cleanly(&agent, &file, &["--env-file", &variables]);
    let second = tasks();
    let stays = |name: &str| first[name] == second[name];
    assert!(stays("tides_page.1") && !stays("tides_water.1") && !stays("tides_watch.1"));
    assert!(page("now").starts_with("Weser: "), "{}", page("now"));
    assert_clean_removal((agent, before), "tides");
}

#[test]
fn site_updates_reach_all_nodes_read_only() {
    let Some((_turn, file)) = setup("site") else { return };
    let cluster = cluster(&file);
    let agent = &cluster.managers[0];
    let dir = agent.dir().join("site");
    let example = Path::new(&file).parent().unwrap();
    let copied = Command::new("cp").arg("-r").args([example, &dir]).status().unwrap();
    assert!(copied.success());
    let file = dir.join("compose.yml").display().to_string();
    let outside = cluster.switch.host(9);
    let pages = || -> Vec<String> {
        let url = |agent: &Agent| format!("http://{}:8080/", agent.host.address());
        let get = |agent: &Agent| outside.run("curl", &["-sS", "-m", "5", &url(agent)]);
        cluster.agents().into_iter().map(get).collect()
    };
    for text in ["It is served", "It was changed"] {
        let page = dir.join("pages/index.html");
        let old = std::fs::read_to_string(&page).unwrap();
        std::fs::write(&page, old.replace("It is served", text)).unwrap();
        deploy_cleanly(agent, &file, &[]);
        until("all nodes serve the current page", pages, |pages| {
            pages.iter().all(|page| page.contains(text))
        });
    }
    for path in ["/x", "/usr/share/nginx/html/x"] {
        let write = agent.ctl(&["exec", "site_web.1", "touch", path]);
        assert!(write.stderr.contains("Read-only file system"), "{write:#?}");
    }
    agent.must(&["stack", "rm", "site"]);
}
