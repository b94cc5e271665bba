//! `ctl migrate` against a real dockerd. The acceptance tests add a writing client and crashes.

use std::fs;
use std::process::Command;

use shoal_prereq::program;
use shoal_tests::{Agent, Dockerd, Output, busybox_root, skip, until};

const PROJECT: &str = "services:
  db:
    image: app:1
    entrypoint: ['']
    command: httpd -f -h /data
    stop_grace_period: 0s
    restart: always
    ports: ['8080:80']
    volumes: ['data:/data', /anonymous]
    networks: {default: {ipv4_address: 172.28.0.5}}
    secrets: [key]
secrets:
  key: {file: key.txt}
networks:
  default: {external: true, name: shop_default}
volumes:
  data: {external: true, name: shop_data}
";

#[test]
fn project_moves_with_its_data_and_returns_on_undo() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    let Some(daemon) = Dockerd::start(&agent.host) else { return };
    let host = format!("unix://{}/docker.sock", daemon.dir().display());
    let sh = |script: &str| {
        let script = script.replace("docker ", &format!("{} -H {host} ", program("docker")));
        let output = Output::of(Command::new("sh").args(["-ec", &script]).current_dir(agent.dir()));
        assert_eq!(output.code, 0, "{script}: {output:#?}");
        output.stdout
    };
    let migrate = |code, args: &[&str]| {
        agent.expect_exit(code, &[&["migrate", "--docker-host", host.as_str()], args].concat())
    };
    let state =
        || sh("docker inspect -f '{{.State.Status}} {{.HostConfig.RestartPolicy.Name}}' shop-db-1");
    let serves =
        || until("the port serves", || agent.host.get_from_outside(8080, "/old"), Option::is_some);
    busybox_root(&agent.dir().join("root"));
    let file = agent.file("compose.yaml", PROJECT);
    fs::write(agent.dir().join("key.txt"), "key").unwrap();
    let files = format!("project.config_files={file}");
    let labels = ["project=shop", "service=db", "oneoff=False", "project.working_dir=$PWD", &files];
    let labels = labels.map(|label| format!("-l com.docker.compose.{label}")).join(" ");
    // The tag then moves to an image that cannot run.
    sh(&format!(
        "tar -cC root . | docker import - app:1
         docker network create --subnet 172.28.0.0/24 shop_default
         docker run -d --name shop-db-1 {labels} --restart always -p 8080:80 -v shop_data:/data \
           -v $PWD/key.txt:/run/secrets/key:ro \
           -v /anonymous --network shop_default --ip 172.28.0.5 app:1 httpd -f -h /data
         docker exec shop-db-1 sh -c 'printf named >/data/old; printf anonymous >/anonymous/old'
         tar -c compose.yaml | docker import - app:1"
    ));
    assert!(migrate(0, &[]).stdout.contains("in Docker"));
    assert!(migrate(1, &["shop"]).stderr.contains("use --yes"));
    let own = format!("unix://{}", agent.socket().with_file_name("docker.sock").display());
    assert!(
        agent.expect_exit(1, &["migrate", "--docker-host", &own]).stderr.contains("Shoal's own")
    );
    fs::write(&file, PROJECT.replace("8080", "8081").replace("key.txt", "/etc/passwd")).unwrap();
    let plan = migrate(1, &["--dry-run", "shop"]).stdout;
    assert!(
        plan.contains("its container in ports") && plan.contains("config key is new"),
        "{plan}"
    );
    fs::write(&file, PROJECT).unwrap();
    assert_eq!(state(), "running always\n");

    assert!(migrate(0, &["--yes", "shop"]).stdout.contains("key.txt is copied as a secret"));
    assert_eq!(state(), "exited no\n");
    serves();
    assert!(migrate(0, &["shop"]).stdout.contains("already migrated"));
    assert_eq!(agent.must(&["stack", "deploy", "-d", "-f", &file, "shop"]), "");
    let script = "cat /data/old /anonymous/old; touch /data/new";
    assert_eq!(agent.must(&["exec", "shop_db.1", "sh", "-c", script]), "namedanonymous");

    let undone = migrate(0, &["--undo", "--yes", "shop"]);
    assert!(undone.stdout.contains("shop_data: changed new"), "{undone:#?}");
    assert_eq!(state(), "running always\n");
    serves();
    assert!(migrate(1, &["--yes", "--force", "shop"]).stdout.contains("--overwrite"));
}
