//! The variables, domains and override file of a source, as its tasks and visitors see them.

use shoal_tests::{GitFixture, Output, serial_guard, skip, until};

const DOCKERFILE: &str =
    "FROM busybox\nCMD mkdir /www; env >/www/index.html; exec httpd -f -p 8000 -h /www";
const OVERRIDE: &str = "services: {web: {stop_grace_period: 0s, deploy: {update_config: {monitor: 1ms}}, \
                        environment: ['VERSION=$SHOAL_GIT_REF@$SHOAL_GIT_COMMIT']}}";

#[test]
fn dockerfile_becomes_a_site_that_has_the_stored_variables() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let expect = |code: i32, line: &str, text: &str| {
        let output = agent.expect_exit(code, &Vec::from_iter(line.split(' ')));
        let output = output.stdout + &output.stderr;
        assert!(output.contains(text), "{line}: {output}");
    };
    let expect_page = |text: &str| {
        let target = format!("shop.test:443:{}", agent.host.address());
        let request = ["-sk", "-m", "3", "--resolve", target.as_str(), "https://shop.test/"];
        let page = || Output::of(server.host.command("curl").args(request)).stdout;
        until(text, page, |page| page.contains(text));
    };

    let repository = server.repository("shop");
    let files = [("Dockerfile", DOCKERFILE), (".env", "KEY=placeholder\n")];
    let commit = repository.commit("Open the shop", &files);
    let deploy =
        format!("stack deploy shop --git {} --poll-interval 0 --monitor 1ms", repository.url);
    let site =
        format!("--domain shop.test:8000 --override-file {}", agent.file("override", OVERRIDE));
    let variables = agent.file("prod.env", "KEY=example\nDSN=db://${KEY}@db\n");

    let first =
        format!("{deploy} {site} --var-file {variables} --var KEY=first-key --profile typo");
    expect(0, &first, "profile typo has no effect");
    expect_page("KEY=first-key");
    expect_page(&format!("VERSION=main@{commit}"));

    expect(0, "stack source update shop --var KEY=second-key", "revision 2");
    expect_page("DSN=db://second-key@db");

    // Connecting the stack again must not bring the placeholder back.
    expect(0, "stack source rm shop --force", "");
    expect(2, &format!("{deploy} {site}"), "loses the value of variable KEY");
    expect_page("KEY=second-key");
}
