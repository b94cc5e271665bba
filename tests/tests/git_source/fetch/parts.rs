//! Parts of a large commit, submodules, LFS files and the fetch limit.

use shoal_tests::{GitRepository, serial_guard, skip};

use super::*;

/// Commits the current commit of `module` at `path`, with `url` in `.gitmodules`.
fn link(parent: &GitRepository, path: &str, module: &GitRepository, url: &str) {
    parent.git(&["clone", "--quiet", &module.dir.display().to_string(), path]);
    for (key, value) in [("path", path), ("url", url)] {
        parent.git(&["config", "--file=.gitmodules", &format!("submodule.{path}.{key}"), value]);
    }
    parent.commit("Add a submodule", &[]);
}

/// Creates a repository that mounts its submodule `lib`. That has the submodule `fonts`, with an
/// SSH-style URL and an LFS file. The submodule `docs` is on another server.
fn project(server: &GitServer, fonts_path: impl Fn(&GitRepository) -> String) -> GitRepository {
    let [shop, lib, fonts] = ["shop", "lib", "fonts"].map(|name| server.repository(name));
    fonts.commit("Start", &[("sans", &server.store_lfs_object("glyphs\n"))]);
    lib.commit("Start", &[("code", "code\n")]);
    link(&lib, "fonts", &fonts, &format!("git@{}:{}", server.host.address(), fonts_path(&fonts)));

    let services = compose("image: busybox, volumes: ['./lib:/opt/lib:ro']");
    let video = server.store_lfs_object(&"frame\n".repeat(200_000));
    shop.commit("Start", &[("compose.yaml", &services), ("video", &video)]);
    link(&shop, "lib", &lib, "../lib.git");
    link(&shop, "docs", &lib, "https://elsewhere.invalid/docs.git");
    shop
}

#[test]
fn used_submodules_and_lfs_files_arrive_once_and_within_the_limit() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let shop = project(server, |_| "private/fonts.git".to_owned());
    let (token, ca) = (agent.file("token", GitServer::TOKEN), server.ca_file());
    let flags = ["--git-ca", &ca, "--git-token-file", &token, "--fetch-limit=1m"];
    assert_output(deploy(agent, &shop.private_url, &flags), 1, "--grant submodule=private/lib\"");
    assert!(!server.log().contains("/lib.git/git-upload-pack"), "{}", server.log());

    let grants = ["--grant=submodule=private/lib", "--grant=submodule=private/f*"];
    assert_output(deploy(agent, &shop.private_url, &grants), 0, "Adding submodule lib/fonts");
    assert_eq!(in_task(agent, "cat /opt/lib/code /opt/lib/fonts/sans"), "code\nglyphs\n");

    let mount = |name: &str| {
        let keys = format!("image: busybox, volumes: ['./lib:/opt/lib:ro', './{name}:/used:ro']");
        shop.commit("Mount more", &[("compose.yaml", &compose(&keys))]);
    };
    let requests = || ["/lib.git/", "/storage/"].map(|path| server.log().matches(path).count());
    let before = requests();
    mount("docs");
    assert_output(sync(agent), 1, "./docs is a submodule that cannot be fetched: it is on another");
    mount("video");
    assert_output(sync(agent), 1, "--fetch-limit");
    assert_eq!(requests(), before);

    assert_output(deploy(agent, &shop.private_url, &["--fetch-limit=4m"]), 0, "");
    let script = "cat /opt/lib/fonts/sans; wc -l </used";
    assert_eq!(in_task(agent, script), "glyphs\n200000\n");
    assert_eq!(requests(), [before[0], before[1] + 1]);

    // The leader's cache does not outlast the grant.
    agent.must(&[
        "stack",
        "source",
        "update",
        "shop",
        "--detach",
        "--grant-rm=submodule=private/lib",
    ]);
    assert_output(sync(agent), 1, "grant submodule=private/lib (credentials for");
}

#[test]
fn large_commit_is_exported_only_as_far_as_the_stack_reads_it() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let shop = server.repository("shop");
    let services = |keys: &str| {
        let build = "build: ../app, volumes: ['./site:/www:ro']";
        format!("services: {{web: {{{SERVICE}, {build}}}, twin: {{{SERVICE}, {build}{keys}}}}}")
    };
    let files = [
        ("deploy/compose.yaml", &*services("")),
        ("app/Dockerfile", "FROM busybox\nCOPY src /src"),
        ("app/src/main", "one\n"),
        ("docs/w*/index", "site\n"),
        // It is small in the repository, and over the fetch limit in an archive.
        ("docs/www/huge", &"0".repeat(20 << 20)),
    ];
    shop.commit("Start", &files);
    symlink("../docs/w*", shop.dir.join("deploy/site")).unwrap();
    let random = format!("head -c 2000000 /dev/urandom > {}/random", shop.dir.display());
    assert_eq!(server.host.run("sh", &["-c", &random]), "");
    shop.commit("Grow", &[]);

    let output = deploy(agent, &format!("{}#:deploy", shop.url), &["--fetch-limit=8m"]);
    assert_output(output, 0, "Building shop-web:latest, shop-twin:latest");
    let read = |service| agent.must(&["exec", service, "cat", "/src/main", "/www/index"]);
    assert_eq!(["shop_web", "shop_twin"].map(read), ["one\nsite\n"; 2]);

    shop.commit("Change", &[("app/src/main", "two\n")]);
    assert_output(sync(agent), 0, "");
    assert_eq!(["shop_web", "shop_twin"].map(read), ["two\nsite\n"; 2]);

    // The context is unchanged, so only the build for the new argument needs its files.
    let with_argument = services("").replacen("../app", "{context: ../app, args: [A=1]}", 1);
    shop.commit("Add an argument", &[("deploy/compose.yaml", &with_argument)]);
    assert_output(sync(agent), 0, "Building shop-web:latest");
    assert_eq!(read("shop_web"), "two\nsite\n");

    let with_huge = services(", env_file: ../docs/www/huge");
    shop.commit("Read more", &[("deploy/compose.yaml", &with_huge)]);
    assert_output(sync(agent), 1, "--fetch-limit");
}

#[test]
#[ignore = "make acceptance"]
fn submodules_and_lfs_files_arrive_over_ssh() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let shop = project(server, |fonts| fonts.dir.display().to_string());
    let (host_key, ca) = (server.sshd().fingerprint(), server.ca_file());
    let flags = ["--git-host-key", &host_key, "--git-ca", &ca];
    assert_output(deploy(agent, &shop.ssh_url, &flags), 1, "");

    // As Gitea's, the answer names an HTTP server and the header that it accepts.
    let shell = format!(
        r#"case $SSH_ORIGINAL_COMMAND in
        "git-lfs-authenticate /"*"/fonts.git download")
            printf '{{"href": "https://{}/private/fonts.git/info/lfs",' &&
            printf '"header": {{"Authorization": "Basic %s"}}}}' "$(printf git:{} | base64)" ;;
        *) eval "$SSH_ORIGINAL_COMMAND" ;;
        esac"#,
        server.host.address(),
        GitServer::TOKEN
    );
    let key = agent.must(&["stack", "source", "key", "shop"]);
    let shell = agent.file("shell", &shell);
    server.sshd().authorize(&format!("command=\"sh {shell}\" {}", key.trim()));
    assert_output(sync(agent), 1, "(credentials for submodule lib)");
    assert_output(deploy(agent, &shop.ssh_url, &["--grant=submodule=*"]), 0, "");
    assert_eq!(in_task(agent, "cat /opt/lib/code /opt/lib/fonts/sans"), "code\nglyphs\n");
}
