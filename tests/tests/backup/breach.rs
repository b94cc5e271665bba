//! Follows the guide "Recover from a breach" with MinIO, nginx, rclone, the current restic and PostgreSQL.

use std::fs;
use std::path::Path;
use std::process::Command;

use shoal_tests::{
    Agent, BackgroundProcess, Host, Output, Switch, images_missing, serial_guard, skip,
    test_artifact, until,
};

use super::key_rotation::volume_repository;
use super::volume_backups::{assert_fails, ctl};

const GUIDE: &str = include_str!("../../../docs/guides/recover-from-a-breach.md");
/// The secret key of every user of the server.
const SECRET: &str = "secret-key";
const STACK: &str = "services: {db: {image: postgres, user: postgres, stop_signal: SIGINT, \
    environment: [POSTGRES_PASSWORD=db], volumes: ['data:/var/lib/postgresql'], \
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}}}\n\
    volumes: {data: {}}";

/// Returns a `PATH` that starts with MinIO, its client, rclone and the current restic.
fn path() -> String {
    format!("{}:{}", test_artifact("minio/bin").display(), std::env::var("PATH").unwrap())
}

/// Returns the guide's first code block in `language`.
fn code_block(language: &str) -> &'static str {
    let (_, rest) = GUIDE.split_once(&format!("```{language}")).unwrap();
    rest.split_once("```").unwrap().0
}

/// Starts the guide's proxy on port 9001, from the files of the nginx image.
fn start_proxy(host: &Host, root: &Path) -> BackgroundProcess {
    fs::create_dir_all(root.join("tmp")).unwrap();
    let root_path = root.to_str().unwrap();
    let mut tar = Command::new("tar");
    assert_eq!(
        Output::of(tar.arg("-xf").arg(test_artifact("nginx.tar")).arg("-C").arg(root)).code,
        0
    );

    let temporary_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path /tmp;"))
        .concat();
    let config = format!(
        "user root; daemon off; master_process off; pid /tmp/pid; error_log stderr; events {{}}
         http {{ access_log off; {temporary_paths} server {{ listen 9001; {} }} }}",
        code_block("nginx")
    );
    fs::write(root.join("proxy.conf"), config).unwrap();
    host.start("chroot", &[root_path, "/usr/sbin/nginx", "-e", "stderr", "-c", "/proxy.conf"])
}

/// A MinIO server, whose admin is the user `admin`.
struct Minio {
    _process: BackgroundProcess,
    _proxy: BackgroundProcess,
    host: Host,
    dir: tempfile::TempDir,
}

impl Minio {
    fn start(host: Host) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let line = format!(
            "MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD={SECRET} MINIO_UPDATE=off {} server {}/data",
            test_artifact("minio/bin/minio").display(),
            dir.path().display()
        );
        let process = host.start("env", &Vec::from_iter(line.split(' ')));
        let proxy = start_proxy(&host, &dir.path().join("nginx"));
        let server = Self { _process: process, _proxy: proxy, host, dir };
        until("MinIO answers", || server.run("admin", "mc ls s3"), |done| done.code == 0);
        server
    }

    fn url(&self) -> String {
        format!("http://{}:9000", self.host.address())
    }

    fn proxy_url(&self) -> String {
        format!("http://{}:9001", self.host.address())
    }

    /// Returns a shell in which `mc`, rclone, restic and curl act as `user`.
    fn shell(&self, user: &str) -> Command {
        let mut shell = self.host.command("sh");
        shell.current_dir(self.dir.path()).env("HOME", self.dir.path()).env("PATH", path());
        shell.env("MC_HOST_s3", format!("http://{user}:{SECRET}@{}:9000", self.host.address()));
        shell.env("AWS_ACCESS_KEY_ID", user).env("AWS_SECRET_ACCESS_KEY", SECRET);
        shell.env("RCLONE_CONFIG_S3_TYPE", "s3").env("RCLONE_CONFIG_S3_PROVIDER", "Minio");
        shell.env("RCLONE_CONFIG_S3_ENDPOINT", self.url()).env("RCLONE_CONFIG_S3_ENV_AUTH", "true");
        shell.env("no_proxy", "*").env("URL", self.url());
        shell
    }

    fn run(&self, user: &str, script: &str) -> Output {
        Output::of(self.shell(user).args(["-ec", script]))
    }

    #[track_caller]
    fn must(&self, user: &str, script: &str) -> String {
        let done = self.run(user, script);
        assert_eq!(done.code, 0, "{script}: {done:#?}");
        done.stdout
    }

    /// Creates a bucket without a default retention period, and a user with the guide's policy.
    fn create_bucket(&self, bucket: &str, user: &str) {
        let policy = code_block("json").replace(":::backups", &format!(":::{bucket}"));
        fs::write(self.dir.path().join("policy.json"), policy).unwrap();

        let script = format!(
            "mc mb --with-lock s3/{bucket}
             mc ilm rule add --noncurrent-expire-days 30 --expire-delete-marker s3/{bucket}
             mc admin policy create s3 {bucket} policy.json"
        );
        self.must("admin", &script);
        self.create_user(bucket, user);
    }

    fn create_user(&self, bucket: &str, user: &str) {
        self.must("admin", &format!("mc admin user add s3 {user} {SECRET}"));
        self.must("admin", &format!("mc admin policy attach s3 {bucket} --user {user}"));
    }

    fn lock_new_objects(&self, bucket: &str) {
        self.must("admin", &format!("mc retention set --default compliance 30d s3/{bucket}"));
    }

    /// Returns the arguments of `ctl` that name a bucket and the credentials of `user`.
    fn repository(&self, agent: &Agent, bucket: &str, user: &str) -> String {
        let credentials = format!("AWS_ACCESS_KEY_ID={user}\nAWS_SECRET_ACCESS_KEY={SECRET}\n");
        let file = agent.file("s3.env", &credentials);
        format!("s3:{}/{bucket} --credentials-file {file}", self.proxy_url())
    }

    /// Does all the damage to the bucket `backups` that the credentials of `user` permit.
    fn attack(&self, user: &str) {
        let listed = self.must("admin", "mc ls --versions --json s3/backups/_cluster/config");
        let config: serde_json::Value = serde_json::from_str(&listed).unwrap();
        let version = config["versionId"].as_str().unwrap();
        for method in ["DELETE", "PUT"] {
            let request = format!(
                "curl -s -X {method} -d junk --aws-sigv4 aws:amz:us-east-1:s3 -u {user}:{SECRET} \
                 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
                 \"$URL/backups/_cluster/config?versionId={version}\""
            );
            assert!(self.must(user, &request).contains("AccessDenied"), "{method}");
        }

        // MinIO itself accepts each of these requests.
        self.must(user, "echo junk >config; tar -cf junk.tar config");
        let all_versions = || self.must("admin", "mc ls --recursive --versions s3/backups");
        let before = all_versions();
        for (options, target) in [
            ("-d junk", format!("config?Versionid=&versionId={version}")),
            ("-d junk -H 'X-Minio-Source-Mtime: 2020-01-01T00:00:00Z'", "config".to_owned()),
            ("-T junk.tar -H 'X-Amz-Meta-Snowball-Auto-Extract: true'", "junk.tar".to_owned()),
        ] {
            let request = format!(
                "curl -s -o /dev/null -w '%{{http_code}}' -X PUT {options} -u {user}:{SECRET} \
                 --aws-sigv4 aws:amz:us-east-1:s3 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
                 '{}/backups/_cluster/{target}'",
                self.proxy_url()
            );
            // MinIO may refuse a request and reset the connection while nginx still sends the body.
            let status = self.must(user, &request);
            assert!(status.starts_with('4') || status == "502", "{request}: {status}");
            assert_eq!(all_versions(), before, "{request}");
        }

        for script in [
            "mc rm --recursive --force --versions s3/backups",
            "mc version suspend s3/backups",
            "mc retention clear --default s3/backups",
            "mc ilm rule add --noncurrent-expire-days 1 s3/backups",
        ] {
            assert_ne!(self.run(user, script).code, 0, "{script}");
        }

        self.must(user, "for object in $(mc find s3/backups); do mc cp policy.json $object; done");
        self.must(user, "mc rm --recursive --force s3/backups");
        assert_eq!(self.must("admin", "mc find s3/backups").trim(), "");
    }
}

fn start_agent(host: Host, name: &str) -> Agent {
    let mut agent = Agent::on(host, &["--name", name, "--api-listen", "0.0.0.0:2378"]);
    agent.set_environment(&[("PATH", path().as_str())]);
    agent.format_large_data();
    agent.restart();
    agent
}

fn query(agent: &Agent, sql: &str) -> String {
    let run = || agent.ctl(&["exec", "shop_db", "psql", "-h", "/tmp", "-Atc", sql]);
    until("the database responds", run, |done| done.code == 0).stdout.trim().to_owned()
}

/// Returns the node's certificate, followed by the root CAs that it trusts.
fn identity(agent: &Agent) -> String {
    fs::read_to_string(agent.dir().join("data/node/node.pem")).unwrap()
}

/// Returns whether a root CA of `agent` has signed the first certificate in `pem`.
fn accepts(agent: &Agent, pem: &str) -> bool {
    let (roots, client) =
        (agent.file("roots.pem", &identity(agent)), agent.file("client.pem", pem));
    Output::of(Command::new("openssl").args(["verify", "-CAfile", &roots, &client])).code == 0
}

/// Sets the policy, and backs up 2,000 rows. Returns the recovery key.
fn back_up_shop(agent: &Agent, storage: &Minio) -> String {
    agent.import_packed("postgres");
    agent.must(&["stack", "deploy", "-f", &agent.file("shop.yml", STACK), "shop"]);
    query(agent, "create table orders as select generate_series(1, 1000) as id");

    // The shortest lock lasts a day, so the first objects get none, as if it had expired.
    storage.create_bucket("backups", "shoal-0");
    let repository = storage.repository(agent, "backups", "shoal-0");
    let set = ctl(agent, 0, &format!("backup policy set {repository} --schedule @yearly"));
    assert!(set.stderr.contains("Bucket:      versioned"), "{set:?}");
    ctl(agent, 0, "backup run");
    storage.lock_new_objects("backups");

    let unknown = storage.repository(agent, "backups", "shoal-1");
    assert_fails(agent, &format!("backup policy set {unknown}"), "credentials");
    storage.create_user("backups", "shoal-1");
    ctl(agent, 0, &format!("backup policy set {unknown}"));
    storage.must("admin", "mc admin user rm s3 shoal-0");
    let shown = ctl(agent, 0, "backup policy show").stdout;
    assert!(shown.contains("locked (compliance mode, 30 days)"), "{shown}");
    assert!(shown.contains("S3 key ID:   shoal-1"), "{shown}");

    query(agent, "insert into orders select generate_series(1001, 2000)");
    ctl(agent, 0, "backup run");
    set.stdout
}

#[test]
#[ignore = "make acceptance"]
fn emptied_bucket_is_restored_and_stolen_secrets_give_no_access() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres", "nginx"]) {
        return;
    }
    let switch = Switch::new();
    let storage = Minio::start(switch.host(9));
    let victim = start_agent(switch.host(1), "old");
    let token = victim.create_token("ann", &["--role", "admin"]);
    let old_key = back_up_shop(&victim, &storage);

    let join_token = victim.must(&["cluster", "join-token", "-q"]);
    let certificate = identity(&victim);
    let (_, old_password) = volume_repository(&victim, "shop_data");
    let good_time = storage.must("admin", "sleep 1; date -u +%FT%TZ; sleep 1");
    storage.attack("shoal-1");
    ctl(&victim, 0, "backup run");
    until("the alert fires", || victim.ctl(&["alerts"]).stdout, |all| all.contains("backup_lost"));
    drop(victim);

    storage.must("admin", "mc admin user rm s3 shoal-1");
    storage.create_bucket("backups-2", "shoal-2");
    storage.lock_new_objects("backups-2");
    let source = format!("s3,version_at='{}':backups", good_time.trim());
    storage.must("admin", &format!("rclone copy \"{source}\" s3:backups-2"));

    let agent = start_agent(switch.host(2), "new");
    let repository = storage.repository(&agent, "backups-2", "shoal-2");
    let key = agent.file("old-key", &old_key);
    ctl(
        &agent,
        0,
        &format!("cluster restore {repository} --revoke-access --recovery-key-file {key}"),
    );
    let new_key = ctl(&agent, 0, "backup policy set --rotate-key").stdout;
    ctl(&agent, 0, "cluster resume --snapshots newest");
    assert_eq!(query(&agent, "select count(distinct id) from orders"), "2000");
    query(&agent, "insert into orders values (2001)");
    ctl(&agent, 0, "backup run");
    ctl(&agent, 0, "backup check");

    assert_ne!(agent.ctl_with_token(&token, &["node", "ls"]).code, 0);
    let secret_of = |token: &str| token.rsplit('-').next().unwrap().to_owned();
    assert_ne!(secret_of(&agent.must(&["cluster", "join-token", "-q"])), secret_of(&join_token));
    // A manager's certificate is as good as any that the old CA's key can sign.
    assert!(accepts(&agent, &identity(&agent)) && !accepts(&agent, &certificate));
    let (location, password) = volume_repository(&agent, "shop_data");
    for (password, opens) in [(old_password, false), (password, true)] {
        let list = format!("RESTIC_PASSWORD={password} restic -r {location} snapshots --no-lock");
        assert_eq!(storage.run("shoal-2", &list).code == 0, opens);
    }
    drop(agent);

    let successor = start_agent(switch.host(3), "next");
    let repository = storage.repository(&successor, "backups-2", "shoal-2");
    let key = successor.file("new-key", &new_key);
    ctl(&successor, 0, &format!("cluster restore {repository} --recovery-key-file {key}"));
    ctl(&successor, 0, "cluster resume");
    assert_eq!(query(&successor, "select count(distinct id) from orders"), "2001");
}
