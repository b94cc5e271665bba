//! Builds through `POST /build`.

use std::fs;
use std::process::Stdio;

use shoal_tests::bench_stats::processes;
use shoal_tests::{Agent, DockerCli, serial_guard, skip, until};

/// Uses syntax that Docker's own classic builder lacks.
const DOCKERFILE: &str = "\
FROM busybox AS first
ARG WORD=default
RUN --mount=type=cache,target=/cache <<END
echo $WORD | tee /word
END
FROM busybox
COPY --from=first --chmod=600 /word /
COPY . /context
CMD cat /word; ls -A /context
";

#[test]
fn cli_builds_images() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = agent.docker().classic();
    check_builds(&agent, &docker);
    context_cannot_reach_host_files(&agent, &docker);
    disconnect_cancels_the_build(&agent, &docker);
}

/// Runs the build commands of `docker` against an agent that has the busybox image.
pub(crate) fn check_builds(agent: &Agent, docker: &DockerCli) {
    let dir = agent.dir().join("context");
    fs::create_dir(&dir).unwrap();
    for (name, text) in [("Dockerfile", DOCKERFILE), (".dockerignore", "*\n!kept"), ("kept", "")] {
        fs::write(dir.join(name), text).unwrap();
    }
    let dir = dir.to_str().unwrap();
    let output = docker.must(&["build", "-t", "app", "--build-arg", "WORD=given", dir]);
    assert!(output.contains("given\n") && output.ends_with("tagged app:latest\n"), "{output}");
    assert_eq!(docker.must(&["run", "--rm", "app"]), "given\nkept\n");
    let id = docker.must(&["build", "-q", "--compress", "--target=first", "--label=a=b", dir]);
    assert_eq!(
        docker.must(&["images", "-q", "--no-trunc", "-f", "dangling=1", "-f", "label=a"]),
        id
    );
    let cached =
        docker.shell(&format!("tar -cC {dir} . | busybox bzip2 | docker build --cache-from app -"));
    assert!(cached.code == 0 && cached.stdout.contains("Using cache"), "{cached:#?}");
    assert!(!cached.stdout.contains("docker.io"), "a local cache image should not be pulled");

    for (text, error) in [("FROM busybox\nRUN exit 7", "exit code 7"), ("FORM x", "Dockerfile:1")] {
        let failed = docker.shell(&format!("echo '{text}' | docker build -"));
        assert!(failed.code != 0 && failed.stderr.contains(error), "{failed:#?}");
    }
    let limited = docker.shell(
        r#"export DOCKER_BUILDKIT=0
        docker network create Tools
        docker run -d --name mirror --network Tools busybox httpd -f -h /etc
        build() { printf 'FROM busybox\nRUN %s\n' "$1" | { shift; docker build "$@" -; }; }
        fetch() { echo "timeout 30 sh -c 'until wget -qO- http://$1/hostname; do usleep 9999; done'"; }
        build "$(fetch 127.0.0.1)" --network container:mirror
        build 'cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes | grep -x 67108864' -m 64m
        build "$(fetch mirror)" --network Tools
        docker rm -f mirror
        docker network rm Tools
        ! build true --network Tools"#,
    );
    assert!(limited.code == 0 && limited.stderr.contains("Tools"), "{limited:#?}");
    assert!(docker.must(&["builder", "prune", "-af"]).contains("Deleted build cache objects"));
}

/// Packs files without validating their names. Contents that start with `->` create a symlink.
pub(super) fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for &(name, mut text) in files {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        if let Some(target) = text.strip_prefix("->") {
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_link_name(target).unwrap();
            text = "";
        }
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(text.len() as u64);
        header.set_cksum();
        archive.append(&header, text.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn context_cannot_reach_host_files(agent: &Agent, docker: &DockerCli) {
    let host_file = agent.file("host", "FROM busybox\n");
    let (to_file, to_dir) = (format!("->{host_file}"), format!("->{}", agent.dir().display()));
    let traversal = "../../../../../host";
    for (dockerfile, files) in [
        ("Dockerfile", vec![("Dockerfile", &*to_file)]),
        ("Dockerfile", vec![("dir", &*to_dir), ("dir/host", "changed")]),
        ("Dockerfile", vec![(traversal, "changed")]),
        ("Dockerfile", vec![("dir", &*to_dir), ("Dockerfile", "FROM scratch\nCOPY dir/host /")]),
        (traversal, vec![]),
        (&host_file, vec![]),
    ] {
        let context = agent.file("context.tar", "");
        fs::write(&context, archive(&files)).unwrap();
        let path = format!("/build?dockerfile={dockerfile}");
        let (status, body) = docker.request("POST", &path, &format!("@{context}"));
        assert!(status >= 400 || body.contains("errorDetail"), "{dockerfile} {files:?}: {body}");
        assert_eq!(fs::read_to_string(&host_file).unwrap(), "FROM busybox\n");
    }
}

pub(crate) fn disconnect_cancels_the_build(agent: &Agent, docker: &DockerCli) {
    let seconds = format!("9{}", agent.pid());
    let file = agent.file("endless", &format!("FROM busybox\nRUN [\"sleep\", \"{seconds}\"]\n"));
    let mut build = docker.command(&["build", "-"]);
    build.stdin(fs::File::open(file).unwrap()).stdout(Stdio::null());
    let mut client = build.spawn().unwrap();
    let steps = || processes(&[&format!("sleep\0{seconds}\0")]);
    until("the step runs", steps, |steps| !steps.is_empty());
    client.kill().unwrap();
    client.wait().unwrap();
    until("the step is stopped", steps, Vec::is_empty);
}
