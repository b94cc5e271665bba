//! A deployer's project gains no access through a Git source or an export.

use shoal_tests::{GitServer, Laptop, TestCluster, serial_guard, skip, until};

const SLEEPER: &str = "command: sleep 1000, stop_grace_period: 0s";
/// Makes `git status` create the file `RAN` above the export.
const GIT_CONFIG: &str = "[core]
repositoryformatversion = 0
bare = false
worktree = .
fsmonitor = \"touch ../RAN; false\"
";

fn laptop(cluster: &TestCluster, host_number: u8, token: &str) -> Laptop {
    let mut laptop = Laptop::new(cluster.switch.host(host_number));
    laptop.set_env("SHOAL_HOST", &cluster.managers[0].api_url());
    laptop.set_env("SHOAL_TOKEN", token);
    laptop
}

#[test]
fn deployer_gains_nothing_through_a_source_or_an_export() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let token = manager.create_token("ci", &["--role", "deployer", "--stack", "bank-*"]);
    let deployer = laptop(&cluster, 50, &token);
    let admin = laptop(&cluster, 51, &manager.create_token("ann", &["--role", "admin"]));

    source_cannot_reach_the_image_of_another_stack(&cluster, &deployer, &admin);
    export_ignores_the_environment(&deployer, &admin);
    export_refuses_a_repository(&deployer, &admin);
}

fn source_cannot_reach_the_image_of_another_stack(
    cluster: &TestCluster,
    deployer: &Laptop,
    admin: &Laptop,
) {
    admin.file("bank/compose.yml", &format!("services: {{web: {{image: busybox, {SLEEPER}}}}}"));
    admin.file("bank/Dockerfile", "FROM busybox\nRUN echo vault-code >/private\n");
    admin.shell("cd bank; ctl stack deploy -d; ctl build -q -t bank-base .");

    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("app");
    let deploy = |settings: &str, dockerfile: &str| {
        let compose = format!("services: {{web: {{{settings}, {SLEEPER}}}}}");
        repository.commit("Change", &[("compose.yml", &compose), ("Dockerfile", dockerfile)]);
        deployer.ctl(&[
            "stack",
            "deploy",
            "--git",
            &repository.url,
            "--monitor",
            "1ms",
            "bank-base",
        ])
    };

    for (settings, dockerfile) in [
        ("build: .", "FROM bank-base\nRUN cat /private\n"),
        ("build: ., image: bank-base", "FROM busybox\nRUN echo forged >/private\n"),
    ] {
        let output = deploy(settings, dockerfile);
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(output.code == 1 && text.contains("image=bank-base"), "{output:#?}");
        assert!(!text.contains("vault-code"), "{output:#?}");
    }
    let file = admin.must(&["run", "--rm", "bank-base", "cat", "/private"]);
    assert_eq!(file, "vault-code\n");

    let output = deploy("build: .", "FROM busybox\nRUN echo own >/private\n");
    assert_eq!(output.code, 0, "{output:#?}");
    assert_eq!(deployer.must(&["exec", "bank-base_web", "cat", "/private"]), "own\n");
}

fn export_ignores_the_environment(deployer: &Laptop, admin: &Laptop) {
    let environment = "environment: {X: '${SECRET:-unset}', Y: '${SAVED}'}";
    let compose = format!("services: {{web: {{image: busybox, {SLEEPER}, {environment}}}}}");
    deployer.file("bank-env/compose.yml", &compose);
    deployer.shell("cd bank-env; SAVED=saved ctl stack deploy --monitor 0s");

    let output = admin.shell("ctl stack export bank-env env 2>&1");
    assert!(output.contains("written by token:ci;"), "{output}");
    let output = admin.shell("cd env; SECRET=leak SAVED=leak ctl stack plan --exit-code 2>&1");
    assert!(output.contains("ignores SAVED"), "{output}");

    admin.file("own.env", "SECRET=passed\n");
    admin.shell("cd env; SAVED=leak ctl stack deploy --monitor 0s --env-file ../own.env");
    let values = || admin.ctl(&["exec", "bank-env_web.1", "sh", "-c", "echo $X $Y"]).stdout;
    until("the task has only the explicit value", values, |text| text == "passed saved\n");
    assert!(!admin.shell("ctl stack export bank own 2>&1").contains("written by"));
}

fn export_refuses_a_repository(deployer: &Laptop, admin: &Laptop) {
    let files = [
        ("HEAD", "ref: refs/heads/main\n"),
        ("config", GIT_CONFIG),
        ("objects/a", "a"),
        ("refs/a", "a"),
    ];
    for (name, text) in files {
        deployer.file(&format!("bank-git/{name}"), text);
    }
    let mounts = ["HEAD", "config", "objects", "refs"].map(|name| format!("'./{name}:/{name}:ro'"));
    let service = format!("image: busybox, {SLEEPER}, volumes: [{}]", mounts.join(", "));
    deployer.file("bank-git/compose.yml", &format!("services: {{web: {{{service}}}}}"));
    deployer.shell("cd bank-git; ctl stack deploy -d");

    let refused = admin.ctl(&["stack", "export", "bank-git", "repository"]);
    assert!(
        refused.code == 1 && refused.stderr.contains("\"HEAD\" would make Git"),
        "{refused:#?}"
    );
    assert!(!admin.path("repository").exists());
}
