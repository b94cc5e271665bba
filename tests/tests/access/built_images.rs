//! A deployer cannot read another stack's built image, under any name and on any node.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Command;

use serde_json::json;
use shoal_proto::v1::{ImageReader, InspectContainerRequest, TagImageRequest};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::deployer::TokenUser;

const PRIVATE: &str = "bank-private-data";
const GRANT: &str = "--grant-add image=";
const IDLE: &str = "command: sleep 600, stop_grace_period: 0s";

/// Writes a build context and returns its directory.
fn context(agent: &Agent, dockerfile: &str) -> String {
    let dir = agent.dir().join("context");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("Dockerfile"), dockerfile).unwrap();
    std::fs::write(dir.join("private"), PRIVATE).unwrap();
    dir.display().to_string()
}

/// Returns the settings of a service that runs on `node`.
fn on(node: &str) -> String {
    format!(
        "deploy: {{placement: {{constraints: [node.hostname == {node}]}}, update_config: \
         {{monitor: 0s}}}}"
    )
}

fn deploy(user: &TokenUser<'_>, stack: &str, services: &str) {
    let file = user.agent.file("stack.yml", &format!("services: {{{services}}}"));
    user.must(&format!("stack deploy --detach -c {file} {stack}"));
}

fn wait_for_file(user: &TokenUser<'_>, service: &str, path: &str, expected: &str) {
    let read =
        || (user.run(&format!("exec {service} cat {path}")), user.run("stack ps shop").stdout);
    until("the service has the file", read, |(done, _)| done.stdout.trim() == expected);
}

#[test]
fn built_image_is_readable_only_by_its_stacks() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let agent = &cluster.managers[0];
    let user = |name, options: &str| {
        let token = agent.create_token(name, &Vec::from_iter(options.split(' ')));
        TokenUser { agent, token }
    };
    let admin = user("admin", "--role admin");
    let ci = user("ci", "--role deployer --stack shop");
    agent.import_busybox();
    let dir = context(agent, &format!("FROM busybox\nCOPY private /\nENV KEY={PRIVATE}\n"));
    let id = agent.must(&["build", "-q", "-t", "bank-db", &dir]).trim().to_owned();
    deploy(&admin, "bank", &format!("db: {{image: bank-db, {IDLE}, {}}}", on("w1")));
    wait_for_file(&admin, "bank_db", "/private", PRIVATE);
    let pinned =
        admin.must("service inspect bank_db -f {{.Spec.TaskTemplate.ContainerSpec.Image}}");
    let digest = pinned.trim().split_once('@').unwrap().1;
    admin.must("tag bank-db cluster/bank/copy");
    admin.must("push cluster/bank/copy");

    builds_cannot_read(&ci, &id, digest);
    image_commands_cannot_read(&ci, &id, digest);
    registry_cannot_claim(&ci, digest);
    registry_cannot_list_layers(&ci, &id);
    services_cannot_read(&ci, &id, digest);
    patterns_do_not_cover_a_shorter_stack(&admin, &user("pr", "--role deployer --stack bank-*"));
    tagging_confers_nothing(&ci, &id);
    identical_builds_and_rollbacks_work(&ci);
    stacks_keep_what_an_admin_chose(&admin, &ci);
    admin.must("stack rm bank");
    ci.is_denied(&format!("tag {id} shop-late"), GRANT);
}

fn builds_cannot_read(ci: &TokenUser<'_>, id: &str, digest: &str) {
    let hex = id.trim_start_matches("sha256:");
    let alias = format!("shop-x@{digest}");
    let mut cases = Vec::new();
    for name in [id, hex, digest, &alias, "cluster/bank/copy", &format!("cluster/{alias}")] {
        cases.push((format!("FROM {name}\nRUN cat /private"), String::new()));
    }
    cases.extend([
        (format!("FROM busybox\nCOPY --from={id} /private /\nRUN cat /private"), String::new()),
        (format!("FROM busybox\nRUN --mount=from={id},target=/m cat /m/private"), String::new()),
        ("FROM x\nRUN cat /private".to_owned(), format!(" --build-context x=docker-image://{id}")),
    ]);
    for (dockerfile, options) in cases {
        let done = ci.run(&format!("build{options} {}", context(ci.agent, &dockerfile)));
        let output = done.stdout + &done.stderr;
        assert!(output.contains(GRANT) && !output.contains(PRIVATE), "{dockerfile}: {output}");
    }
    let dir = context(ci.agent, "FROM busybox\nRUN true");
    let done = ci.run(&format!("build --cache-from {alias} {dir}"));
    assert!(done.stderr.contains(GRANT), "{done:?}");
}

fn image_commands_cannot_read(ci: &TokenUser<'_>, id: &str, digest: &str) {
    for line in [
        format!("tag {id} shop-copy"),
        format!("tag {} shop-copy", &id[7..12]),
        format!("tag {digest} shop-copy"),
        format!("pull shop-copy@{digest}"),
        format!("pull cluster/shop-copy@{digest}"),
        format!("manifest create shop-all shop-a@{digest} shop-b@{digest}"),
    ] {
        ci.is_denied(&line, GRANT);
    }
    let on_worker = ci.agent.with_api_client(&ci.token, async |client| {
        // The server replaces the permissions that a client claims.
        let reader = Some(ImageReader { grants: vec!["*".to_owned()], ..Default::default() });
        let request = TagImageRequest {
            image: id.to_owned(),
            name: "shop-copy".to_owned(),
            reader,
            ..Default::default()
        };
        client.for_node("w1").images.tag_image(request).await
    });
    assert!(on_worker.unwrap_err().message().contains(GRANT));
    assert!(!ci.agent.must(&["image", "ls", "--all-nodes", "--digests"]).contains("shop-copy"));
    // Any image can list a layer whose digest it knows.
    let layers = format!("image inspect {id} -f {{{{.RootFS.Layers}}}}");
    assert!(!ci.must(&layers).contains("sha256"));
}

/// The deployer's own registry resolves every tag to the image's digest.
fn registry_cannot_claim(ci: &TokenUser<'_>, digest: &str) {
    let head = format!("200 OK\r\ndocker-content-digest: {digest}\r\ncontent-length: 0");
    serve(ci.agent, 5999, vec![(String::new(), head, String::new())]);
    ci.agent.must(&["token", "update", "ci", "--grant-add", "image=127.0.0.1:5999/*"]);
    ci.is_denied("pull 127.0.0.1:5999/forged", GRANT);
}

fn services_cannot_read(ci: &TokenUser<'_>, id: &str, digest: &str) {
    let mount = format!("volumes: [{{type: image, source: '{id}', target: /m}}]");
    let services = [
        format!("id: {{image: '{id}', {IDLE}, {}}}", on("m1")),
        format!("prefix: {{image: '{}', {IDLE}, {}}}", &id[7..19], on("w1")),
        format!("digest: {{image: 'shop-x:1@{digest}', {IDLE}, {}}}", on("w1")),
        format!("registry: {{image: cluster/bank/copy, {IDLE}, {}}}", on("w1")),
        format!("mount: {{image: busybox, {mount}, {IDLE}, {}}}", on("m1")),
        format!("job: {{image: '{id}', command: cat /private, deploy: {{mode: replicated-job}}}}"),
    ];
    let file = ci.agent.file("stack.yml", &format!("services: {{{}}}", services.join(", ")));
    ci.must(&format!("stack deploy --detach --resolve-image never -c {file} shop"));
    for service in ["id", "prefix", "digest", "registry", "mount", "job"] {
        let tasks = || ci.must(&format!("service ps --no-trunc shop_{service}"));
        until("the task is rejected", tasks, |tasks| tasks.contains("token update ci --grant-add"));
    }
    assert_eq!(ci.agent.running("shop"), []);
    let tasks = ci.must("service ps -q --no-trunc shop_id");
    let configs: Vec<_> = tasks.lines().filter_map(|task| image_config(ci, task)).collect();
    assert!(!configs.is_empty() && !configs.concat().contains(PRIVATE), "{configs:?}");
    assert!(!ci.run("service logs shop_job").stdout.contains(PRIVATE));
    ci.must("stack rm shop");
}

/// Returns the image config that inspecting a task's container reveals, if the task still exists.
fn image_config(user: &TokenUser<'_>, task: &str) -> Option<String> {
    let request = InspectContainerRequest { container: task.to_owned(), ..Default::default() };
    let found = user.agent.with_api_client(&user.token, async |mut client| {
        client.containers.inspect_container(request).await
    });
    Some(found.ok()?.into_inner().image_config)
}

fn patterns_do_not_cover_a_shorter_stack(admin: &TokenUser<'_>, preview: &TokenUser<'_>) {
    admin.must(&format!("build -t bank-job {}", context(admin.agent, "FROM bank-db\nENV J=1")));
    let is_protected = || {
        let dir = context(admin.agent, "FROM bank-job\nRUN cat /private");
        preview.is_denied(&format!("build {dir}"), GRANT);
        for line in ["tag busybox bank-job", "image rm bank-job", "push cluster/bank-job"] {
            preview.is_denied(line, "belongs to stack bank");
        }
    };
    is_protected();
    // A preview's first build precedes its stack. A stack named like the image gains nothing.
    let dir = context(admin.agent, "FROM busybox\nENV P=1");
    preview.must(&format!("build -t bank-job-web {dir}"));
    deploy(preview, "bank-job", &format!("web: {{image: bank-job-web, {IDLE}}}"));
    is_protected();
    let task = || preview.must("service ps -q --no-trunc bank-job_web");
    let config = || image_config(preview, task().trim()).unwrap_or_default();
    until("the task has its image", config, |config| config.contains("P=1"));
    assert!(!config().contains("sha256:"), "{}", config());
    preview.must("stack rm bank-job");
}

/// A registry lists the layers of a built image, whose digests have leaked, in its own image.
fn registry_cannot_list_layers(ci: &TokenUser<'_>, id: &str) {
    let layers = ci.agent.must(&["image", "inspect", id, "-f", "{{json .RootFS.Layers}}"]);
    let layers: Vec<String> = serde_json::from_str(&layers).unwrap();
    let digest = |text: &str| {
        let output = Command::new("sha256sum").arg(ci.agent.file("blob", text)).output().unwrap();
        format!("sha256:{}", String::from_utf8_lossy(&output.stdout[..64]))
    };
    let (kind, mut routes) = ("application/vnd.oci.image", Vec::new());
    for (tag, layers) in [("base", &layers[..1]), ("all", &layers[..])] {
        let rootfs = json!({"type": "layers", "diff_ids": layers});
        let config = json!({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).to_string();
        let blob = |name: &str, digest: &str, size: usize| {
            let kind = format!("{kind}.{name}");
            json!({"mediaType": kind, "digest": digest, "size": size})
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": format!("{kind}.manifest.v1+json"),
            "config": blob("config.v1+json", &digest(&config), config.len()),
            "layers": Vec::from_iter(layers.iter().map(|layer| blob("layer.v1.tar", layer, 2048))),
        });
        let manifest = manifest.to_string();
        for (name, body) in [
            (format!("/manifests/{tag}"), &manifest),
            (digest(&manifest), &manifest),
            (digest(&config), &config),
        ] {
            let headers = format!(
                "content-type: {kind}.manifest.v1+json\r\ndocker-content-digest: {}\r\n\
                 content-length: {}",
                digest(body),
                body.len()
            );
            routes.push((name, format!("200 OK\r\n{headers}"), body.clone()));
        }
    }
    routes.push(("/v2/ ".to_owned(), "200 OK\r\ncontent-length: 0".to_owned(), String::new()));
    serve(ci.agent, 5998, routes);
    ci.agent.must(&["token", "update", "ci", "--grant-add", "image=127.0.0.1:5998/*"]);
    // The registry has no layers, but everyone may read the one of busybox.
    ci.must("pull 127.0.0.1:5998/forged:base");
    let done = ci.run("pull 127.0.0.1:5998/forged:all");
    assert!(done.code != 0 && done.stderr.contains(&layers[1]), "{done:?}");
}

/// Answers each request with the status, headers and body of the first route whose text is in the
/// request line.
fn serve(agent: &Agent, port: u16, routes: Vec<(String, String, String)>) {
    let listener = agent.host.listen(port);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (mut reader, mut request) = (BufReader::new(&stream), String::new());
            // A TLS handshake gets a response at once, so that the client tries plain HTTP.
            if reader.fill_buf().is_ok_and(|start| start.first() != Some(&0x16)) {
                let _ = reader.read_line(&mut request);
                reader.lines().map_while(Result::ok).find(String::is_empty);
            }
            let route = routes.iter().find(|(text, ..)| request.contains(text));
            let missing = ("404 Not Found\r\ncontent-length: 0", "");
            let (head, body) = route.map_or(missing, |(_, head, body)| (head, body));
            let body = if request.starts_with("HEAD") { "" } else { body };
            let response = format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}");
            let _ = stream.write_all(response.as_bytes());
        }
    });
}

fn tagging_confers_nothing(ci: &TokenUser<'_>, id: &str) {
    let dir = context(ci.agent, "FROM shop-copy\nRUN cat /private");
    ci.agent.must(&["token", "update", "ci", "--grant-add", "image=bank-db"]);
    ci.must(&format!("tag {id} shop-copy"));
    ci.must(&format!("tag {id} cluster/shop-copy"));
    assert!(ci.run(&format!("build {dir}")).stderr.contains(PRIVATE));
    ci.agent.must(&["token", "update", "ci", "--grant-rm", "image=bank-db"]);
    ci.is_denied(&format!("build {dir}"), GRANT);
    ci.is_denied("push cluster/shop-copy", GRANT);
}

/// The worker has the image before the second stack builds it, and knows only the first owner.
fn identical_builds_and_rollbacks_work(ci: &TokenUser<'_>) {
    let blog = ci.agent.create_token("blog", &["--role", "deployer", "--stack", "blog"]);
    let blog = TokenUser { agent: ci.agent, token: blog };
    let build = |user: &TokenUser<'_>, stack: &str, version: &str| {
        let dir = context(ci.agent, &format!("FROM busybox\nENV VERSION={version}\n"));
        let id = user.must(&format!("build -q -t {stack}-web {dir}"));
        let command = "command: [sh, -c, 'echo $$VERSION >/v; sleep 600'], stop_grace_period: 0s";
        deploy(user, stack, &format!("web: {{image: {stack}-web, {command}, {}}}", on("w1")));
        wait_for_file(user, &format!("{stack}_web"), "/v", version);
        id
    };
    let first = build(&blog, "blog", "1");
    assert_eq!(build(ci, "shop", "1"), first);
    build(ci, "shop", "2");
    blog.must("service update --detach --force blog_web");
    ci.must("service rollback --detach shop_web");
    wait_for_file(ci, "shop_web", "/v", "1");
    wait_for_file(&blog, "blog_web", "/v", "1");

    let untagged = ci.must(&format!("build -q {}", context(ci.agent, "FROM busybox\nENV A=1")));
    blog.is_denied(&format!("tag {} blog-copy", untagged.trim()), GRANT);
    ci.must(&format!("tag {} shop-new", untagged.trim()));
}

fn stacks_keep_what_an_admin_chose(admin: &TokenUser<'_>, ci: &TokenUser<'_>) {
    admin.must(&format!("build -t base {}", context(ci.agent, "FROM busybox\nENV B=1")));
    let service = |text: &str| {
        format!(
            "app: {{image: base, command: [sh, -c, 'echo {text} >/v; sleep 600'], stop_grace_period: 0s}}"
        )
    };
    deploy(admin, "shop", &service("admin"));
    deploy(ci, "shop", &service("deployer"));
    wait_for_file(ci, "shop_app", "/v", "deployer");
    ci.is_denied(
        &format!("build {}", context(ci.agent, "FROM base")),
        "ctl token update ci --grant-add image=base",
    );
    admin.must("tag base shop-base");
    ci.must(&format!("build {}", context(ci.agent, "FROM shop-base")));
}
