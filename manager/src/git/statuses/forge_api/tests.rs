//! The stand-ins answer as Gitea 1.25.5 did, and as GitHub and GitLab are reported to.

use std::sync::Arc;

use shoal_lock::Mutex;

use super::*;
use crate::alerts::webhook::stand_in::{Request, serve};

fn api(kind: GitForgeKind, origin: &str, token: &str) -> ForgeApi {
    let repository = "https://git.example.com/acme/shop.git".parse().unwrap();
    ForgeApi {
        kind,
        repository_url: repository_url(kind, origin, &repository),
        reference: String::new(),
        token: token.to_owned(),
        ca_pem: String::new(),
        context: "shoal/shop".to_owned(),
        link: Some("https://shoal.example.com/stacks/shop/git".to_owned()),
        preview_url: None,
    }
}

fn status(result: CommitResult) -> CommitStatus {
    CommitStatus { commit: "3f2a".to_owned(), result: result.into(), traffic: None }
}

/// Starts a server that accepts the token `write` and the given `states` at `path`. With
/// `is_gitlab`, it refuses a repeated `pending` (sonar-gitlab-plugin#10).
async fn forge(path: &'static str, states: &'static str, is_gitlab: bool) -> String {
    let mut previous = String::new();
    let respond = move |request: &Request| {
        if is_gitlab && request.method == "GET" {
            return (200, "[]".to_owned());
        }
        let body: Value = serde_json::from_str(&request.body).unwrap();
        assert_eq!(body["context"], "shoal/shop");
        assert_eq!(body["target_url"], "https://shoal.example.com/stacks/shop/git");
        let state = body["state"].as_str().unwrap();

        let code = match request.headers["authorization"].as_str() {
            "Bearer read" => 403,
            "Bearer moved" => 301,
            other if other != "Bearer write" => 401,
            _ if request.method != "POST" || request.url.path() != path => 404,
            _ if !states.split(' ').any(|known| known == state) => 422,
            _ if is_gitlab && state == "pending" && previous == state => 400,
            _ => 201,
        };
        state.clone_into(&mut previous);
        (code, r#"{"message":"text of the server"}"#.to_owned())
    };
    serve(respond).await
}

#[tokio::test]
async fn every_result_is_accepted_by_every_forge() {
    use GitForgeKind::{Gitea, Github, Gitlab};
    for (kind, path, states) in [
        (Gitea, "/repos/acme/shop/statuses/3f2a", "pending success error failure warning"),
        (Github, "/repos/acme/shop/statuses/3f2a", "pending success error failure"),
        (Gitlab, "/projects/acme%2Fshop/statuses/3f2a", "pending running success failed canceled"),
    ] {
        let api = api(kind, &forge(path, states, kind == Gitlab).await, "write");
        for result in (1..).map_while(|number: i32| CommitResult::try_from(number).ok()) {
            let posted = api.post(&status(result)).await;
            assert!(posted.is_ok(), "{kind:?}, {result:?}: {posted:?}");
        }
    }
}

#[test]
fn description_has_the_rates_of_a_verdict_but_not_its_counts() {
    use CommitResult::{Deployed, Failed, RolledBack};
    use shoal_proto::v1::{AnswerTotals, TrafficOutcome, TrafficVerdict};
    let rates = "(failed requests: new version 90%, old version 1%)";

    for (result, outcome, expected) in [
        (RolledBack, TrafficOutcome::NeverWorked, format!("Failed and rolled back {rates}")),
        (Failed, TrafficOutcome::WorseThanOld, format!("Failed {rates}")),
        (
            Deployed,
            TrafficOutcome::NoVerdict,
            format!("Deployed with errors, but no verdict {rates}"),
        ),
        // The commit has failed for another reason.
        (Failed, TrafficOutcome::NoVerdict, "Failed".to_owned()),
    ] {
        let traffic = Some(TrafficVerdict {
            outcome: outcome.into(),
            new: Some(AnswerTotals { requests: 999_999, failed: 900_000 }),
            old: Some(AnswerTotals { requests: 9_999_999, failed: 100_000 }),
            ..TrafficVerdict::default()
        });
        let text = description(&CommitStatus { traffic, ..status(result) });
        assert_eq!(text, expected);
        assert!(text.len() <= 140, "{text}");
    }
}

/// The pipelines of one commit, oldest first: the branch or tag, and the state of Shoal's job.
type Pipelines = Arc<Mutex<Vec<(String, String)>>>;

/// Starts a server that selects a pipeline as GitLab's `CreateCommitStatusService` does, for a commit
/// that is on no branch. A pipeline's ID is its index.
async fn gitlab(pipelines: Pipelines) -> String {
    serve(move |request: &Request| {
        let mut pipelines = pipelines.lock();
        match (request.method.as_str(), request.url.path()) {
            ("GET", "/projects/acme%2Fshop") => (200, r#"{"default_branch":"main"}"#.to_owned()),
            ("GET", "/projects/acme%2Fshop/repository/commits/3f2a/statuses") => {
                assert_eq!(request.parameter("name"), "shoal/shop");
                let jobs = pipelines.iter().enumerate().filter(|(_, (_, state))| !state.is_empty());
                let jobs = jobs.map(
                    |(id, (name, state))| json!({"pipeline_id": id, "ref": name, "status": state}),
                );
                (200, Value::from_iter(jobs).to_string())
            }
            _ => {
                let body: Value = serde_json::from_str(&request.body).unwrap();
                let state = body["state"].as_str().unwrap().to_owned();
                let reference = body["ref"].as_str();
                let newest = pipelines.iter().enumerate().rposition(|(id, (name, _))| {
                    reference.is_none_or(|wanted| wanted == name)
                        && body.get("pipeline_id").is_none_or(|wanted| *wanted == id)
                });
                match (newest, reference) {
                    (Some(id), _) => pipelines[id].1 = state,
                    (None, Some(name)) => pipelines.push((name.to_owned(), state)),
                    (None, None) => return (404, String::new()),
                }
                (201, String::new())
            }
        }
    })
    .await
}

#[tokio::test]
async fn gitlab_result_goes_to_the_pipeline_that_is_pending() {
    // The source's reference, the pipelines before and during the deploy, and the outcome.
    for (reference, before, during, expected) in [
        ("", "main", "main", "main=success main="),
        ("main", "main deploy", "v1", "main=success deploy= v1="),
        ("refs/heads/deploy", "main", "", "main= deploy=success"),
        ("refs/tags/v1", "", "", "v1=success"),
    ] {
        let pipelines = Pipelines::default();
        let origin = gitlab(pipelines.clone()).await;
        let reference = reference.to_owned();
        let api = ForgeApi { reference, ..api(GitForgeKind::Gitlab, &origin, "write") };

        for (started, result) in
            [(before, CommitResult::InProgress), (during, CommitResult::Deployed)]
        {
            let started = started.split_whitespace().map(|name| (name.to_owned(), String::new()));
            pipelines.lock().extend(started);
            api.post(&status(result)).await.unwrap();
        }
        let pipelines = pipelines.lock();
        let found: Vec<_> =
            pipelines.iter().map(|(name, state)| format!("{name}={state}")).collect();
        assert_eq!(found.join(" "), expected);
    }
}

#[tokio::test]
async fn refusal_has_advice_and_nothing_of_the_response() {
    let origin = forge("/elsewhere", "success", false).await;
    for (token, expected) in [
        ("wrong", "401 Unauthorized; the status token is wrong"),
        ("read", "403 Forbidden; check that the status token may write"),
        ("write", "404 Not Found; check the forge URL"),
        ("moved", "no redirect is followed"),
    ] {
        let api = api(GitForgeKind::Gitea, &origin, token);
        let error = api.post(&status(CommitResult::Deployed)).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("text of the server"), "{error}");
    }
}

#[test]
fn repository_is_named_without_the_path_of_the_installation() {
    use GitForgeKind::{Gitea, Gitlab};
    for (kind, api_url, url, expected) in [
        (Gitea, "https://x/git/api/v1", "https://x/git/acme/shop/", "repos/acme/shop"),
        (Gitea, "https://x/api/v1", "git@x:acme/shop.git", "repos/acme/shop"),
        (Gitlab, "https://x/api/v4", "https://x/a/b/shop.git", "projects/a%2Fb%2Fshop"),
        (Gitlab, "https://x/lab/api/v4", "https://x/lab/a/shop.git", "projects/a%2Fshop"),
        (Gitlab, "https://x/lab/api/v4", "ssh://git@x/lab/shop.git", "projects/lab%2Fshop"),
    ] {
        let found = repository_url(kind, api_url, &url.parse().unwrap());
        assert_eq!(found, format!("{api_url}/{expected}"));
    }
}
