//! Tests the commands and output formats that scripts written for Docker rely on.

#![allow(clippy::unwrap_used)]

use shoal_tests::{Agent, serial_guard, skip};

#[test]
fn output_is_compatible_with_docker_scripts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    // Arguments after the image belong to the command, even if they look like options.
    assert_eq!(
        agent.must(&["run", "--rm", "--entrypoint", "sh", "busybox", "-c", "echo $0", "--rm"]),
        "--rm\n"
    );
    assert_eq!(agent.must(&["run", "--rm=true", "--tty=false", "busybox", "echo", "x"]), "x\n");
    let labels = agent.file("labels", "# of the team\nteam=a\n");
    let run = ["run", "-d", "--name", "web", "-v", "data:/data", "-v", "/own", "-e", "LEVEL=debug"];
    let rest = ["-p", "8080:80", "--label-file", &labels, "--stop-timeout", "0", "busybox"];
    let id = agent.must(&[&run[..], &rest, &["sleep", "1000"]].concat());
    let id = id.trim();
    for (template, expected) in [
        ("{{.Id}} {{.Name}}", format!("{id} /web")),
        ("{{.State.Running}} {{.State.Status}}", "true running".to_owned()),
        ("{{index .Config.Labels \"team\"}}{{.Config.Labels.team}}", "aa".to_owned()),
        ("{{range .Config.Env}}{{println .}}{{end}}", "LEVEL=debug\n".to_owned()),
        ("{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostPort}}", "8080".to_owned()),
        (
            "{{range .Mounts}}{{if eq .Destination \"/data\"}}{{.Name}}{{end}}{{end}}",
            "data".to_owned(),
        ),
        ("{{json .Config.Cmd}}", "[\"sleep\",\"1000\"]".to_owned()),
        ("{{len .NetworkSettings.Networks}} {{.HostConfig.NetworkMode}}", "1 default".to_owned()),
    ] {
        let shown = agent.must(&["inspect", "-f", template, "web"]);
        assert!(shown.starts_with(&expected), "{template}: {shown}");
    }
    let address = agent.must(&["inspect", "-f", "{{.NetworkSettings.IPAddress}}", "web"]);
    assert!(address.trim().parse::<std::net::Ipv4Addr>().is_ok(), "{address}");
    // Listings.
    assert_eq!(
        agent.must(&["ps", "--format", "{{.Names}} {{.Image}} {{.State}}"]),
        "web busybox running\n"
    );
    assert_eq!(
        agent.must(&["ps", "--format", "table {{.Names}}\\t{{.Label \"team\"}}"]),
        "NAMES     team\nweb       a\n"
    );
    let row: serde_json::Value =
        serde_json::from_str(&agent.must(&["ps", "--format", "json"])).unwrap();
    assert_eq!((row["Names"].as_str(), row["Mounts"].is_string()), (Some("web"), true));
    assert_eq!(
        agent
            .must(&[
                "ps",
                "-q",
                "-f",
                "ancestor=busybox:latest",
                "-f",
                "name=^web$",
                "-f",
                "volume=/data"
            ])
            .trim(),
        &id[..12]
    );
    assert_eq!(agent.must(&["volume", "ls", "--format", "{{.Name}}", "-f", "name=data"]), "data\n");
    assert_eq!(
        agent.must(&["images", "--format", "{{.Repository}}:{{.Tag}}", "busybox"]),
        "busybox:latest\n"
    );
    assert_eq!(
        agent.must(&["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"]),
        "Ready Leader\n"
    );
    assert_eq!(agent.must(&["info", "-f", "{{.ContainersRunning}} {{.Swarm.Managers}}"]), "1 1\n");
    assert!(agent.must(&["top", "web", "-o", "pid,cmd"]).ends_with("sleep 1000\n"));
    let run = ["run", "-d", "--name", "open", "--expose", "90", "-P", "--stop-timeout", "0"];
    agent.must(&[&run[..], &["busybox", "sleep", "1000"]].concat());
    assert!(agent.must(&["port", "open"]).starts_with("90/tcp -> 0.0.0.0:"));
    agent.must(&["rm", "-f", "open"]);
    // Sizes and --volumes-from.
    agent.must(&["exec", "web", "dd", "if=/dev/zero", "of=/big", "bs=1024", "count=64"]);
    assert_eq!(agent.must(&["inspect", "-s", "-f", "{{ge .SizeRw 65536}}", "web"]), "true\n");
    agent.must(&["exec", "web", "sh", "-c", "echo kept >/data/file; echo own >/own/file"]);
    let read = ["run", "--rm", "--volumes-from", "web:ro", "--link", "web:db", "busybox"];
    let shown = agent.must(
        &[&read[..], &["sh", "-c", "cat /data/file /own/file; (: >/data/x) || echo ro"]].concat(),
    );
    assert_eq!(shown, "kept\nown\nro\n");
    let table = agent.must(&["system", "df", "--format", "{{.Type}} {{.TotalCount}} {{.Active}}"]);
    assert_eq!(table, "Images 1 1\nContainers 1 1\nLocal Volumes 2 2\nBuild Cache 0 0\n");
    let usage = agent.must(&["system", "df", "-v", "--format", "json"]);
    assert!(usage.contains(r#""Images":[{"#) && usage.contains(r#""Name":"data""#), "{usage}");
    // Existing objects are printed even if another is missing.
    let some = agent.ctl(&["inspect", "-f", "{{.Name}}", "web", "nosuch", "data"]);
    assert_eq!((some.code, some.stdout.as_str()), (1, "/web\ndata\n"), "{some:#?}");
    assert!(some.stderr.contains("no such object: nosuch"), "{some:#?}");
    // Suggestions and completion.
    let typo = agent.ctl(&["logs", "wbe"]);
    assert!(typo.stderr.contains("did you mean web?"), "{typo:#?}");
    let names = agent.must(&["complete", "--", "stop", "w"]);
    assert_eq!(names, "web\n");
    // `rm -v` keeps an anonymous volume that another container uses.
    let run = ["run", "-d", "--name", "backup", "--volumes-from", "web", "--stop-timeout", "0"];
    agent.must(&[&run[..], &["busybox", "sleep", "1000"]].concat());
    agent.must(&["rm", "-f", "-v", "web"]);
    assert_eq!(agent.must(&["exec", "backup", "cat", "/own/file"]), "own\n");
    agent.must(&["rm", "-f", "-v", "backup"]);
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "data\n");
    agent.must(&["system", "prune", "-a", "-f", "--volumes"]);
    assert_eq!(agent.must(&["images", "-q"]), "");
}
