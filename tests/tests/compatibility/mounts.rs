//! Common symlink layouts and special mounts work as in Docker unless `strict-mounts` is set.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use shoal_tests::{Agent, Output, serial_guard, skip};

/// An agent and a project directory. `@` in commands and files stands for that directory.
struct Project(Agent);

impl Project {
    fn start(config: &str) -> Self {
        let mut agent = Agent::prepare();
        agent.write_config(config);
        agent.restart();
        agent.import_busybox();
        Self(agent)
    }

    fn expand(&self, text: &str) -> String {
        text.replace('@', self.0.dir().join("project").to_str().unwrap())
    }

    /// Returns the path of `name`, after creating its parent and removing an existing file.
    fn vacant(&self, name: &str) -> String {
        let path = self.expand(&format!("@/{name}"));
        fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
        let _ = fs::remove_file(&path);
        path
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.vacant(name), self.expand(text)).unwrap();
    }

    fn link(&self, name: &str, target: &str) {
        symlink(self.expand(target), self.vacant(name)).unwrap();
    }

    fn ctl(&self, code: i32, line: &str) -> Output {
        self.0.expect_exit(code, &self.expand(line).split(' ').collect::<Vec<_>>())
    }

    fn run(&self, options: &str, script: &str) -> Output {
        let line = self.expand(&format!("run --rm {options} busybox sh -ec"));
        self.0.expect_exit(0, &line.split(' ').chain([script]).collect::<Vec<_>>())
    }

    /// Deploys certbot's layout and then renews the certificate.
    fn deploy_and_renew(&self) {
        self.write("le/archive/1.pem", "first");
        self.link("le/live/cert.pem", "../archive/1.pem");
        let base = "image: busybox, command: sleep 1000, stop_grace_period: 0s";
        let file = format!(
            "services:\n  web: {{{base}, volumes: ['@/le/live:/live'], secrets: [cert]}}\n  \
             mail: {{{base}, volumes: ['@/le/live/cert.pem:/cert.pem:ro']}}\n\
             secrets: {{cert: {{file: '@/le/live/cert.pem'}}}}"
        );
        self.write("tls/compose.yml", &file);
        self.ctl(0, "stack deploy -f @/tls/compose.yml tls");
        self.write("le/archive/2.pem", "renewed");
        self.link("le/live/cert.pem", "../archive/2.pem");
    }
}

#[track_caller]
fn assert_mentions(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in {text}");
}

#[test]
fn symlink_layouts_work_by_default() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let project = Project::start("");
    project.deploy_and_renew();
    let warning = ["following symlink", "live/cert.pem", "archive/2.pem"];
    assert_mentions(&project.ctl(0, "service restart tls_mail").stderr, &warning);
    assert_mentions(&project.ctl(0, "service ps tls_mail").stdout, &warning);
    assert_eq!(project.ctl(0, "exec tls_mail cat /cert.pem").stdout, "renewed");
    project.ctl(0, "secret create cert @/le/live/cert.pem");
    project.ctl(0, "cp -L @/le/live/cert.pem tls_mail:/copy");

    // Data moves to a larger disk after a container has mounted its parent.
    project.write("big/file", "moved");
    project.run("-v @/app:/w", "true");
    project.write("media/file", "");
    project.ctl(0, "create -v @/media:/m:ro,rslave -v /v busybox true");
    for link in ["app/data", "media/data"] {
        project.link(link, "@/big");
        let read = project.run(&format!("-v @/{link}:/data"), "cat /data/file");
        assert_eq!(read.stdout, "moved");
        assert_mentions(&read.stderr, &["warning: following symlink", link, "project/big"]);
    }

    // Releases link to shared files.
    project.write("shared/.env", "A=1");
    project.write("shared/uploads/file", "upload");
    project.link("releases/1/.env", "../../shared/.env");
    project.link("releases/1/uploads", "../../shared/uploads");
    project.link("current", "releases/1");
    let release = "--env-file @/current/.env -v @/current:/app -v @/shared/uploads:/app/uploads";
    for _ in 0..2 {
        assert_eq!(project.run(release, "echo $A; cat /app/uploads/file").stdout, "1\nupload");
    }

    project.write("app/cfg/prod.conf", "prod");
    project.link("app/cfg/app.conf", "prod.conf");
    let mounts = "-v @/app:/app -v /app/node_modules -v @/app/cfg/app.conf:/etc/app.conf:ro";
    assert_eq!(project.run(mounts, "cat /etc/app.conf").stdout, "prod");

    project.link("app/storage", "/storage");
    project.ctl(0, "run -d --name app -v @/app:/app -v storage:/storage busybox sleep 1000");
    project.ctl(0, "cp @/big/file app:/app/storage/file");
    project.ctl(0, "cp app:/app/storage/file @/copy");
    assert_eq!(fs::read_to_string(project.expand("@/copy")).unwrap(), "moved");

    // A source directory that containers write to links to other files of the project.
    project.write("app/common/settings", "B=2");
    project.run("-v @/app/src:/src", "ln -s ../common/settings /src/settings");
    project.write("app/Dockerfile", "FROM busybox\nCOPY src/settings /");
    project.write(
        "app/compose.yml",
        "services: {web: {build: ., command: sleep 1000, env_file: src/settings, \
         volumes: ['./src:/app']}}",
    );
    project.ctl(0, "stack deploy -f @/app/compose.yml site");
    assert_eq!(project.ctl(0, "exec site_web cat /settings").stdout, "B=2");
    assert_mentions(&project.ctl(0, "exec site_web env").stdout, &["B=2"]);
}

#[test]
fn strict_mounts_refuses_before_the_old_task_stops() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let project = Project::start("strict-mounts = true");
    project.deploy_and_renew();
    let refused = project.ctl(1, "service restart tls_mail");
    assert_mentions(&refused.stderr, &["strict-mounts", "live/cert.pem", "archive/2.pem"]);
    assert_eq!(project.ctl(0, "exec tls_mail cat /cert.pem").stdout, "first");
}

#[test]
fn deployer_cannot_leave_its_bind_grants_through_a_symlink() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let project = Project::start("api-listen = '0.0.0.0:2378'");
    project.write("private/file", "private");
    project.write("data/file", "granted");
    let options = project.expand("--role deployer --stack a --grant image=busybox --grant bind=@/data --grant bind=@/data/sub");
    let token = project.0.create_token("ci", &Vec::from_iter(options.split(' ')));
    let deploy = |source: &str| {
        let service = "image: busybox, command: sleep 1000, stop_grace_period: 0s";
        project.write(
            "app/a.yml",
            &format!("services: {{web: {{{service}, volumes: ['{source}:/m']}}}}"),
        );
        let line = project.expand("stack deploy --monitor 0s --accept other-data -f @/app/a.yml a");
        project.0.ctl_with_token(&token, &Vec::from_iter(line.split(' ')))
    };
    let deployed = deploy("@/data");
    assert_eq!(deployed.code, 0, "{deployed:?}");
    project.ctl(0, "exec a_web ln -s @/private /m/sub");

    assert_mentions(&deploy("@/data/sub").stderr, &["strict-mounts", "data/sub"]);
    assert_eq!(project.ctl(0, "exec a_web cat /m/file").stdout, "granted");
    assert_eq!(project.run("-v @/data/sub:/m", "cat /m/file").stdout, "private", "for an admin");
}

#[test]
fn default_ulimits_null_mounts_and_etc_volumes_work() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let project = Project::start("default-ulimits = ['nofile=2000:3000']");
    assert_eq!(project.run("--ulimit core=0", "ulimit -n; ulimit -Hn").stdout, "2000\n3000\n");
    assert_eq!(project.run("--ulimit nofile=500", "ulimit -n").stdout, "500\n");
    for users in ["host", "remapped"] {
        let null = format!("--userns {users} -v /dev/null:/etc/x.conf");
        let script = "chown -R 0:0 /etc; echo text >/etc/x.conf; cat /etc/x.conf";
        assert_eq!(project.run(&null, script).stdout, "");
        let etc = format!("--userns {users} --hostname box -v etc-{users}:/etc");
        project.run(&etc, "grep box /etc/hosts; grep nameserver /etc/resolv.conf");
    }
    project.write("etc/own", "own");
    assert_eq!(project.run("-v @/etc:/etc:ro", "cat /etc/own").stdout, "own");
    assert_eq!(project.run("-v etc:/etc -v @/etc/own:/etc/hosts", "cat /etc/hosts").stdout, "own");
}
