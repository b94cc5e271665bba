//! End-to-end tests for typical compose projects and their local files.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// Creates a project directory containing the given compose file.
fn project(agent: &Agent, name: &str, text: &str) -> PathBuf {
    let dir = agent.dir().join(name);
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("compose.yml"), text).unwrap();
    dir
}

fn deploy(agent: &Agent, dir: &std::path::Path, name: &str) -> shoal_tests::Output {
    let file = dir.join("compose.yml").display().to_string();
    agent.ctl(&["stack", "deploy", "-f", &file, name, "--timeout", "60s"])
}

fn must_deploy(agent: &Agent, dir: &std::path::Path, name: &str) -> String {
    let output = deploy(agent, dir, name);
    assert_eq!(output.code, 0, "{output:#?}{}", agent.must(&["stack", "ps", name]));
    output.stderr
}

/// Returns a compose file in which `web` waits for a migration service that runs `command` and has
/// the extra keys `more`.
fn migration_compose(command: &str, more: &str) -> String {
    format!(
        "
services:
  migrate:
    image: busybox
    command: sh -c '{command}'
    {more}
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
volumes: {{data: {{}}}}
"
    )
}

#[test]
fn unchanged_migration_runs_once_across_deploys() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text =
        migration_compose("date >> /data/runs", "volumes: ['data:/data', './steps:/steps:ro']");
    let dir = project(&agent, "app", &text);
    fs::create_dir(dir.join("steps")).unwrap();
    let shown = must_deploy(&agent, &dir, "app");
    assert!(shown.contains("app_migrate: 1/1 complete"), "{shown}");
    let services = agent.must(&["service", "ls"]);
    let migrate = services.lines().find(|line| line.contains("app_migrate")).unwrap();
    assert!(migrate.contains(" done "), "{services}");
    must_deploy(&agent, &dir, "app");
    // This update allows time for an unwanted rerun of the migration.
    agent.must(&["service", "update", "--force", "-q", "app_web"]);
    let runs = ["run", "--rm", "-v", "app_data:/data", "busybox", "cat", "/data/runs"];
    assert_eq!(agent.must(&runs).lines().count(), 1);
    fs::write(dir.join("compose.yml"), text.replace("/data/runs'", "/data/runs; true'")).unwrap();
    must_deploy(&agent, &dir, "app");
    assert_eq!(
        agent.must(&runs).lines().count(),
        2,
        "a changed command should rerun the migration"
    );
    fs::write(dir.join("steps/2.sql"), "").unwrap();
    must_deploy(&agent, &dir, "app");
    assert_eq!(
        agent.must(&runs).lines().count(),
        3,
        "a new mounted file should rerun the migration"
    );
}

#[test]
fn failed_deploy_shows_log_tail_and_next_deploy_retries() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let command = "test -e /data/ready || { echo no table here; exit 3; }";
    let text = migration_compose(command, "restart: 'no'\n    volumes: ['data:/data']");
    let dir = project(&agent, "app", &text);
    let failed = deploy(&agent, &dir, "app");
    assert_eq!(failed.code, 1, "{failed:#?}");
    for words in ["app_migrate.1 | no table here", "exit code 3"] {
        assert!(failed.stderr.contains(words), "{failed:#?}");
    }
    agent.must(&["run", "--rm", "-v", "app_data:/data", "busybox", "touch", "/data/ready"]);
    must_deploy(&agent, &dir, "app");
}

#[test]
fn single_node_bind_mounts_project_files() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text = "
services:
  web:
    image: busybox
    command: sh -c 'cat /etc/app.conf > /data/seen; exec sleep 1000'
    stop_grace_period: 0s
    volumes: ['./app.conf:/etc/app.conf:ro', './data:/data']
";
    let dir = project(&agent, "app", text);
    let missing = deploy(&agent, &dir, "app");
    assert_eq!(missing.code, 1);
    assert!(missing.stderr.contains("compose.yml:7:"), "{missing:#?}");
    assert!(missing.stderr.contains("looks like a file"), "{missing:#?}");
    assert!(!dir.join("app.conf").exists());
    fs::write(dir.join("app.conf"), "one").unwrap();
    must_deploy(&agent, &dir, "app");
    let seen = || fs::read_to_string(dir.join("data/seen")).unwrap_or_default();
    until("the container's output appears in the project directory", seen, |seen| seen == "one");
    fs::write(dir.join("app.conf"), "two").unwrap();
    let task = agent.must(&["service", "ps", "-q", "app_web"]);
    let shown = agent.must(&["exec", task.lines().next().unwrap(), "cat", "/etc/app.conf"]);
    assert_eq!(shown, "two", "the change should be visible immediately");
}

#[test]
fn cluster_copies_small_files_and_pins_writable_dirs() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    let text = "
services:
  web:
    image: busybox
    command: /start
    stop_grace_period: 0s
    volumes:
      - ./start:/start:ro
      - ./conf:/etc/app:ro
      - {type: bind, source: ./own.conf, target: /etc/own.conf, x-shoal-disposable: true}
    deploy: {mode: global, update_config: {parallelism: 0, monitor: 0s}}
  db:
    image: busybox
    command: sh -c 'echo here > /data/file; exec sleep 1000'
    stop_grace_period: 0s
    volumes: ['./data:/data']
";
    let dir = project(agent, "app", text);
    fs::create_dir(dir.join("conf")).unwrap();
    fs::write(dir.join("conf/app.conf"), "one\n").unwrap();
    fs::write(dir.join("own.conf"), "own\n").unwrap();
    let script = "#!/bin/sh\ncat /etc/app/app.conf /etc/own.conf\necho mine > /etc/own.conf\n\
                  touch /etc/app/new 2>/dev/null && echo written\nexec sleep 1000\n";
    fs::write(dir.join("start"), script).unwrap();
    fs::set_permissions(dir.join("start"), Permissions::from_mode(0o755)).unwrap();
    let stderr = must_deploy(agent, &dir, "app");
    assert!(stderr.contains("data will be created as an empty directory (app_db)"), "{stderr}");
    let file = || fs::read_to_string(dir.join("data/file")).unwrap_or_default();
    until("db writes to the project directory", file, |text| text == "here\n");
    let logs = || agent.must(&["service", "logs", "--no-task", "app_web"]);
    let count_lines =
        |logs: &str, line: &str| logs.lines().filter(|logged| *logged == line).count();
    until("every task has the project files", logs, |logs| {
        count_lines(logs, "one") == 3 && count_lines(logs, "own") == 3
    });
    assert_eq!(count_lines(&logs(), "written"), 0, "the read-only mount should reject writes");
    assert_eq!(
        fs::read_to_string(dir.join("own.conf")).unwrap(),
        "own\n",
        "tasks should write only to their own copy"
    );

    let tasks =
        || -> BTreeSet<String> { agent.running("app").into_iter().map(|(id, _, _)| id).collect() };
    let before = tasks();
    must_deploy(agent, &dir, "app");
    assert_eq!(tasks(), before, "unchanged files should not replace tasks");
    fs::write(dir.join("conf/app.conf"), "two\n").unwrap();
    must_deploy(agent, &dir, "app");
    until("every task has the updated files", logs, |logs| {
        count_lines(logs, "two") == 3 && count_lines(logs, "own") == 6
    });
    assert_eq!(tasks().intersection(&before).count(), 1, "db should keep running");
}

#[test]
fn reader_is_pinned_with_writer_and_copied_dir_keeps_nested_mounts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let agent = &cluster.managers[0];
    let text = "
x-sleep: &sleep {image: busybox, command: sleep 1000, stop_grace_period: 0s}
services:
  writer: {<<: *sleep, volumes: ['./www:/out']}
  reader: {<<: *sleep, volumes: ['./www:/www:ro']}
  nested:
    <<: *sleep
    volumes: ['./app:/app:ro', 'data:/app/data']
    secrets: [{source: key, target: /app/key}]
volumes: {data: {}}
secrets: {key: {file: key}}
";
    let dir = project(agent, "app", text);
    for subdir in ["www", "app/data"] {
        fs::create_dir_all(dir.join(subdir)).unwrap();
    }
    fs::write(dir.join("app/key"), "checked in").unwrap();
    fs::write(dir.join("key"), "secret").unwrap();
    let stderr = must_deploy(agent, &dir, "app");
    assert!(stderr.contains("www is writable by app_writer (app_reader)"), "{stderr}");
    agent.must(&["exec", "app_writer", "touch", "/out/new"]);
    agent.must(&["exec", "app_reader", "ls", "/www/new"]);
    agent.must(&["exec", "app_nested", "touch", "/app/data/new"]);
    assert_eq!(agent.must(&["exec", "app_nested", "cat", "/app/key"]).trim(), "secret");
}

#[test]
fn short_names_resolve_per_stack_on_shared_network() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["network", "create", "shared"]);
    for stack in ["a", "b"] {
        let text = format!(
            "
services:
  db:
    image: busybox
    command: sh -c 'echo {stack} > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    stop_grace_period: 0s
    networks: [default, shared]
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    networks: [default, shared]
networks: {{shared: {{external: true}}}}
"
        );
        must_deploy(&agent, &project(&agent, stack, &text), stack);
    }
    let task = agent.must(&["service", "ps", "-q", "a_web"]);
    let fetch = |names: &str| {
        let words =
            format!("for i in $(seq 20); do for n in {names}; do wget -qO- http://$n/; done; done");
        agent.ctl(&["exec", task.trim(), "sh", "-c", &words]).stdout
    };
    let db = || fetch("db");
    until("db resolves to the service in stack a", db, |responses| *responses == "a\n".repeat(20));
    assert_eq!(
        fetch("a_db b_db"),
        "a\nb\n".repeat(20),
        "full service names should resolve from any stack"
    );
    agent.must(&["service", "scale", "a_db=0"]);
    assert_eq!(fetch("db"), "", "db should not fall back to the other stack");
}

#[test]
fn renamed_service_takes_over_when_ready() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    // No registry listens at this address, so only imported tags are available.
    let archive = agent.dir().join("busybox.tar").display().to_string();
    agent.must(&["image", "import", &archive, "127.0.0.1:5999/web:1"]);
    let text = |name: &str, tag: u32| {
        format!(
            "
services:
  {name}:
    image: 127.0.0.1:5999/web:{tag}
    command: sh -c 'echo {name} > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    ports: ['8110:80']
    volumes: [/own]
    stop_grace_period: 0s
"
        )
    };
    must_deploy(&agent, &project(&agent, "app", &text("web", 1)), "app");
    agent.must(&["exec", "web", "touch", "/own/kept"]);
    let failed = deploy(&agent, &project(&agent, "app", &text("site", 2)), "app");
    assert!(failed.stdout.contains("Renaming service app_web to app_site"), "{failed:#?}");
    assert_eq!(failed.code, 1, "{failed:#?}");
    let response = || agent.host.get_from_outside(8110, "/").unwrap_or_default();
    assert_eq!(response(), "web\n", "the old task should run until its replacement can start");
    must_deploy(&agent, &project(&agent, "app", &text("site", 1)), "app");
    until("the renamed service serves the port", response, |response| response == "site\n");
    agent.must(&["exec", "site", "test", "-e", "/own/kept"]);
    assert_eq!(agent.must(&["service", "ls", "-q"]).lines().count(), 1);
}

#[test]
fn executable_config_works_as_entrypoint() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text = "
services:
  web:
    image: busybox
    entrypoint: /entrypoint.sh
    command: [one, two]
    stop_grace_period: 0s
    configs: [{source: start, target: /entrypoint.sh, mode: 0755}]
configs:
  start:
    content: |
      #!/bin/sh
      echo \"began with $$*\"
      exec sleep 1000
";
    must_deploy(&agent, &project(&agent, "app", text), "app");
    let logs = || agent.must(&["service", "logs", "--no-task", "app_web"]);
    until("the script runs", logs, |logs| logs == "began with one two\n");
}

#[test]
fn volumes_from_keeps_read_only_and_yields_to_own_mounts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let agent = &cluster.managers[0];
    let text = "
services:
  app:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes: [/keys, {type: volume, target: /code, read_only: true}]
  side:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes_from: [app]
    volumes: ['./none:/keys:ro']
";
    let dir = project(agent, "app", text);
    fs::create_dir(dir.join("none")).unwrap();
    fs::write(dir.join("none/file"), "").unwrap();
    must_deploy(agent, &dir, "app");
    let mounts = agent.must(&["exec", "side", "cat", "/proc/mounts"]);
    let at = |target| mounts.lines().filter(|line| line.contains(target)).collect::<Vec<_>>();
    assert!(at(" /code ")[0].contains(" ro,") && at(" /keys ").len() == 1, "{mounts}");

    // The slot retains the removed volume for a rollback.
    agent.must(&["service", "update", "-q", "--mount-rm", "/code", "app_app"]);
    agent.must(&["service", "update", "-q", "--force", "app_side"]);
    let mounts = agent.must(&["exec", "side", "cat", "/proc/mounts"]);
    assert!(!mounts.contains(" /code "), "{mounts}");
    agent.must(&["service", "rollback", "-q", "app_app"]);
    agent.must(&["service", "update", "-q", "--force", "app_side"]);
    assert!(agent.must(&["exec", "side", "cat", "/proc/mounts"]).contains(" /code "));
}

#[test]
fn shared_pid_container_is_cleaned_up_without_agent() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let dir = project(&agent, "shared", "");
    agent.must(&["run", "-d", "--name", "main", "busybox", "sleep", "1000"]);
    let main = agent.must(&["inspect", "-f", "{{.State.Pid}}", "main"]);
    let processes = || {
        let all = fs::read_dir(format!("/proc/{}/root/proc", main.trim())).unwrap().flatten();
        let lines = all.filter_map(|entry| fs::read_to_string(entry.path().join("cmdline")).ok());
        lines.filter(|line| line == "sleep\x001001\0").count()
    };
    let script = "sleep 1001 & until [ -e /h/end ]; do sleep 0.1; done";
    let mount = format!("{}:/h", dir.display());
    agent.must(&[
        "run",
        "-d",
        "--pid",
        "container:main",
        "-v",
        &mount,
        "busybox",
        "sh",
        "-c",
        script,
    ]);
    until("the child process is running", processes, |count| *count == 1);
    agent.kill("-9");
    fs::write(dir.join("end"), "").unwrap();
    until("the child process has exited", processes, |count| *count == 0);
    agent.restart();
}

#[test]
fn shared_pid_task_exits_despite_running_hook() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text = "
services:
  main: {image: busybox, command: sleep 1000, stop_grace_period: 0s}
  side:
    image: busybox
    command: sh -c 'until [ -e /hooked ]; do sleep 0.1; done; exit 3'
    pid: service:main
    restart: 'no'
    post_start: [{command: sh -c 'touch /hooked; exec sleep 1001'}]
  orphan:
    image: busybox
    command: sleep 1000
    pid: service:main
    restart: 'no'
    post_start: [{command: sleep 1002}]
";
    let file = project(&agent, "app", text).join("compose.yml");
    agent.must(&["stack", "deploy", "-d", "-f", file.to_str().unwrap(), "app"]);
    let tasks = || agent.must(&["service", "ps", "app_side"]);
    until("the side task has failed", tasks, |tasks| tasks.contains("Failed"));
    until(
        "the side task's hook has exited",
        || agent.must(&["exec", "main", "ps"]),
        |all| !all.contains("1001"),
    );

    let processes = || agent.must(&["exec", "main", "ps"]);
    until("the orphan task's hook is running", processes, |all| all.contains("1002"));
    let pid = agent.must(&["container", "inspect", "-f", "{{.State.Pid}}", "app_orphan.1"]);
    let status = fs::read_to_string(format!("/proc/{}/status", pid.trim())).unwrap();
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap().trim();
    assert_eq!(fs::read_to_string(format!("/proc/{shim}/comm")).unwrap(), "shoal-shim\n");
    std::process::Command::new("kill").args(["-9", shim]).status().unwrap();
    until("the hook exits after its shim is killed", processes, |all| !all.contains("1002"));
}

#[test]
fn volumes_from_shares_image_volumes_on_their_node() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    let text = "
services:
  site:
    build:
      dockerfile_inline: |
        FROM busybox
        RUN mkdir /site && echo one > /site/page
        VOLUME /site
    command: sleep 1000
    stop_grace_period: 0s
    volumes: [/more, 'kept:/kept']
    deploy: {placement: {constraints: [node.hostname == w2]}}
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes_from: [site]
  reader:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes_from: ['web:ro']
  watch:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes_from: [site]
    deploy: {mode: global}
  data:
    image: busybox
    command: 'true'
    volumes: [/data]
  user:
    image: busybox
    command: sh -c 'echo kept > /data/file; exec sleep 1000'
    stop_grace_period: 0s
    volumes_from: [data]
volumes: {kept: {}}
";
    must_deploy(agent, &project(agent, "app", text), "app");
    assert_eq!(agent.must(&["exec", "web", "cat", "/site/page"]), "one\n");
    let write = |text: &str| {
        let line = format!("echo {text} > /site/page; echo {text} > /more/file");
        agent.must(&["exec", "site", "sh", "-c", &line]);
    };
    write("two");
    let read = || agent.must(&["exec", "reader", "cat", "/site/page", "/more/file"]);
    assert_eq!(read(), "two\ntwo\n");
    assert_ne!(
        agent.ctl(&["exec", "reader", "touch", "/site/page"]).code,
        0,
        "the volume should be read-only"
    );
    let tasks = || ["app_web", "app_reader"].map(|name| agent.must(&["service", "ps", "-q", name]));
    let before = tasks();
    agent.must(&["service", "update", "-q", "--force", "app_site"]);
    write("three");
    assert_eq!(read(), "three\nthree\n");
    assert_eq!(tasks(), before, "consumers should survive replacement of the source task");
    let kept = || agent.ctl(&["exec", "user", "cat", "/data/file"]).stdout;
    until("a completed task's volumes remain usable", kept, |kept| kept == "kept\n");

    let listed =
        agent.must(&["service", "ls", "-f", "name=app_watch", "--format", "{{.Replicas}}"]);
    assert_eq!(listed, "1/1 (co-located with app_site)\n");
    assert_eq!(agent.must(&["exec", "watch", "cat", "/site/page"]), "three\n");
    let like = agent.ctl(&["run", "--rm", "--like", "app_web", "cat", "/site/page"]);
    assert_eq!(like.stdout, "three\n", "{like:#?}");
    assert!(like.stderr.contains("creating the container on node w2"), "{}", like.stderr);
    let here = agent.ctl(&["run", "--rm", "--volumes-from", "app_site.1", "busybox", "true"]);
    assert!(here.stderr.contains("app_site.1 is on node w2"), "{here:#?}");
    agent.must(&["stack", "rm", "-v", "--force", "app"]);
    for agent in cluster.agents() {
        let left = agent.must(&["volume", "ls", "-q"]);
        assert!(!left.contains("app_kept"), "{left}");
    }
}
