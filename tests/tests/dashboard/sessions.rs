//! Dashboard sessions, and the client addresses in audit events.

use std::fs;
use std::io::Read as _;
use std::process::{Child, Command, Stdio};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde_json::{Value, json};
use shoal_tests::{Agent, Host, Output, TestCluster, serial_guard, skip, until};

/// A client of the dashboard gateway. It claims another address in each request.
pub(crate) struct Browser<'a> {
    host: &'a Host,
    cookie: String,
    key: String,
}

impl<'a> Browser<'a> {
    /// Logs in with `token`, or returns the response that refuses it.
    pub(crate) fn log_in(host: &'a Host, agent: &Agent, token: &str) -> Result<Self, String> {
        Self::start_session(host, agent, &json!({ "token": token }))
    }

    fn start_session(host: &'a Host, agent: &Agent, proof: &Value) -> Result<Self, String> {
        let mut curl =
            Self { host, cookie: String::new(), key: String::new() }.curl(agent, "login");
        let response = Output::of(curl.args(["-d", &proof.to_string()])).stdout;
        let cookie = response.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        let Some(cookie) = cookie else { return Err(response) };
        let body: Value = serde_json::from_str(response.lines().last().unwrap()).unwrap();
        let (cookie, key) = (cookie.split(';').next().unwrap(), body["key"].as_str().unwrap());
        Ok(Self { host, cookie: cookie.to_owned(), key: key.to_owned() })
    }

    /// Decrypts the cookie, as a thief of both the cookie and the key can.
    fn credential(&self) -> String {
        let decode = |text| BASE64_URL_SAFE_NO_PAD.decode(text).unwrap();
        let key =
            LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &decode(&*self.key)).unwrap());
        let mut sealed = decode(self.cookie.split_once('=').unwrap().1);
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        String::from_utf8(key.open_in_place(nonce, Aad::empty(), &mut sealed).unwrap().to_vec())
            .unwrap()
    }

    fn curl(&self, agent: &Agent, path: &str) -> Command {
        let mut curl = self.host.command("curl");
        curl.args([
            "-siNk",
            "--noproxy",
            "*",
            "-m",
            "120",
            &format!("{}/api/{path}", agent.api_url()),
        ]);
        for header in [
            &format!("origin: {}", agent.api_url()),
            &format!("cookie: {}", self.cookie),
            &format!("shoal-session-key: {}", self.key),
            "content-type: application/grpc-web+proto",
            "x-forwarded-for: 203.0.113.1",
            "shoal-node: m1",
            "shoal-node: 203.0.113.1",
        ] {
            curl.args(["-H", header]);
        }
        curl
    }

    /// Returns the command that calls `method` with an encoded message of less than 256 bytes.
    pub(crate) fn grpc(&self, agent: &Agent, method: &str, message: &[u8]) -> Command {
        let file = agent.file(&method.replace('/', "-"), "");
        fs::write(&file, [&[0, 0, 0, 0, message.len() as u8], message].concat()).unwrap();
        let mut curl = self.curl(agent, &format!("shoal.v1.{method}"));
        curl.args(["--data-binary", &format!("@{file}")]);
        curl
    }

    fn who_am_i(&self, agent: &Agent) -> String {
        Output::of(&mut self.grpc(agent, "Tokens/WhoAmI", &[])).stdout
    }

    pub(crate) fn expect_accepted(&self, agent: &Agent) {
        until("the session works", || self.who_am_i(agent), |text| text.contains("grpc-status:0"));
    }

    pub(crate) fn expect_rejected(&self, agent: &Agent) {
        until("the session ends", || self.who_am_i(agent), |text| text.contains("grpc-status: 16"));
    }

    /// Opens a stream and waits for its first response.
    fn watch(&self, agent: &Agent) -> Child {
        // The request asks for the events after number 1.
        let request = shoal_proto::v1::WatchHistoryRequest { after: 1, ..Default::default() };
        let mut curl =
            self.grpc(agent, "Control/WatchHistory", &prost::Message::encode_to_vec(&request));
        let mut stream = curl.stdout(Stdio::piped()).spawn().unwrap();
        stream.stdout.as_mut().unwrap().read_exact(&mut [0; 1000]).unwrap();
        stream
    }

    /// Logs out, but keeps the cookie and the key. Returns the HTTP status.
    pub(crate) fn log_out(&self, agent: &Agent) -> String {
        let response = Output::of(self.curl(agent, "logout").args(["-d", ""])).stdout;
        response.split(' ').nth(1).unwrap().to_owned()
    }
}

fn expect_unauthenticated(stream: Child) {
    let output = String::from_utf8_lossy(&stream.wait_with_output().unwrap().stdout).into_owned();
    assert!(output.contains("grpc-status:16"), "{output}");
}

#[test]
fn sessions_end_on_every_manager_and_events_name_the_client() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_api(2, 0);
    let client = cluster.switch.host(9);
    let index = cluster.leader(&cluster.managers[0]).unwrap();
    let (leader, follower) = (&cluster.managers[index], &cluster.managers[1 - index]);
    let admin = leader.create_token("ann", &["--role", "admin"]);
    let deployer = leader.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    let log_in = |token: &str| Browser::log_in(&client, follower, token).unwrap();

    // A logout ends one session and its streams, on all managers.
    let (stolen, other) = (log_in(&admin), log_in(&admin));
    let streams = [stolen.watch(leader), stolen.watch(follower)];
    assert_eq!(stolen.log_out(follower), "204");
    streams.into_iter().for_each(expect_unauthenticated);
    [leader, follower].into_iter().for_each(|agent| stolen.expect_rejected(agent));
    other.expect_accepted(leader);
    assert_eq!(leader.must(&["token", "ls", "--format", "{{.Name}}"]), "ann\nci\n");

    // The cookie's content is not the token, cannot log in, and cannot pass as an API token.
    let credential = other.credential();
    assert!(!credential.contains(&admin[admin.len() - 64..]));
    for credential in [credential.replace("SHOALSESSION", "SHOALAPI"), credential] {
        assert!(Browser::log_in(&client, follower, &credential).is_err());
    }
    assert_ne!(leader.ctl_with_token(&stolen.credential(), &["node", "ls"]).code, 0);

    // A session has its token's current grants, and ends when the token is revoked or expires.
    let child = log_in(&deployer);
    follower.must(&["token", "update", "ci", "--grant-add", "network=proxy"]);
    until("the grant applies", || child.who_am_i(follower), |text| text.contains("network=proxy"));
    let stream = child.watch(follower);
    Output::of(&mut other.grpc(follower, "Tokens/RevokeToken", b"\x0a\x02ci"));
    expect_unauthenticated(stream);
    child.expect_rejected(follower);
    let brief = leader.create_token("brief", &["--role", "viewer", "--expires", "3s"]);
    if let Ok(session) = Browser::log_in(&client, follower, &brief) {
        session.expect_rejected(follower);
    }

    // Events have the connection's address, also for a change that the leader made.
    assert!(Browser::log_in(&client, follower, "guess").is_err());
    let at = format!("from=m{}, address={}", 2 - index, client.address());
    let expected = [
        format!("api login (name=dashboard, by=token:ann, {at}"),
        format!("api logout (name=dashboard, by=token:ann, {at}"),
        format!("by=(unauthenticated), {at}, method=Login"),
        format!("(name=ci, by=token:ann, {at}"),
        format!("from=m{}, address=local", 1 + index),
    ];
    let events = || leader.must(&["events", "--since", "1h", "--until", "0s"]);
    let events =
        until("all is recorded", events, |all| expected.iter().all(|event| all.contains(event)));
    assert!(!events.contains("203.0.113.1"), "{events}");
    assert_eq!(events.matches("token update").count(), 1, "{events}");
    assert!(follower.log().contains(client.address()));

    // Without quorum, logins and logouts work on the manager that receives them.
    cluster.managers[index].kill("-9");
    let follower = &cluster.managers[1 - index];
    let local = Browser::log_in(&client, follower, &admin).unwrap();
    local.expect_accepted(follower);
    assert_eq!([local.log_out(follower), other.log_out(follower)], ["204", "503"]);
    [&local, &other].into_iter().for_each(|session| session.expect_rejected(follower));
    cluster.managers[index].restart();
    other.expect_rejected(&cluster.managers[index]);
}

#[test]
fn link_enrolls_one_browser_whose_user_manages_only_their_own_sessions() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(2, 0);
    let client = cluster.switch.host(9);
    let index = cluster.leader(&cluster.managers[0]).unwrap();
    let (leader, follower) = (&cluster.managers[index], &cluster.managers[1 - index]);
    let invite = |name: &str| leader.ctl(&["user", "invite", name, "--role", "viewer"]);
    let redeem = |agent: &Agent, link: &str| {
        let code = link.trim().split_once('#').unwrap().1;
        Browser::start_session(&client, agent, &json!({ "link": code }))
    };
    assert!(invite("ann").stderr.contains("ctl dashboard publish"));
    leader.must(&["cluster", "update", "--dashboard-url", &follower.api_url()]);
    let link = invite("ann").stdout;
    assert!(link.starts_with(&follower.api_url()), "{link}");
    let ann = redeem(follower, &link).unwrap();
    assert!(redeem(leader, &link).is_err());
    let bob = redeem(leader, &invite("bob").stdout).unwrap();
    assert_eq!(leader.must(&["token", "ls", "-q"]), "");

    let as_ann = |args: &[&str]| follower.ctl_with_token(&ann.credential(), args);
    for command in ["link", "sessions", "logout", "rm"] {
        assert!(as_ann(&["user", command, "bob"]).stderr.contains("permission denied"));
    }
    let phone = redeem(leader, &as_ann(&["user", "link"]).stdout).unwrap();
    let own = as_ann(&["user", "sessions", "--format", "{{.User}} {{.Current}}"]).stdout;
    assert_eq!(own, "user:ann true\nuser:ann false\n");

    leader.must(&["user", "update", "ann", "--role", "deployer", "--stack-add", "shop"]);
    until("the role applies", || ann.who_am_i(follower), |text| text.contains("shop"));
    let streams = [phone.watch(leader), bob.watch(follower)];
    let unused = as_ann(&["user", "link"]).stdout;
    assert_eq!(as_ann(&["user", "logout", "ann"]).code, 0);
    leader.must(&["user", "rm", "bob"]);
    streams.into_iter().for_each(expect_unauthenticated);
    assert!(redeem(leader, &unused).is_err());
    let events = leader.must(&["events", "--since", "1h", "--until", "0s"]);
    for event in ["user create", "user update", "api link (name=user:ann, by=user:ann"] {
        assert!(events.contains(event), "{events}");
    }

    for (name, flag, code) in [("cy", "--revoke-tokens", 1), ("di", "--keep-tokens", 0)] {
        let link = leader.must(&["user", "invite", name, "--role", "admin"]);
        let admin = redeem(leader, &link).unwrap().credential();
        let create = ["token", "create", "-q", name, "--role", "admin"];
        let token = leader.ctl_with_token(&admin, &create).stdout;
        let use_token = || leader.ctl_with_token(token.trim(), &["token", "whoami"]).code;

        let refusal = leader.expect_exit(1, &["user", "rm", "--yes", name]).stderr;
        assert!(refusal.contains(flag) && use_token() == 0, "{refusal}");
        leader.must(&["user", "rm", name, flag]);
        assert_eq!(use_token(), code, "{flag}");
    }
}
