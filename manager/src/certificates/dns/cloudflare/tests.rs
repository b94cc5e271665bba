//! Tests the client against responses that other clients have reported. Sources are GitHub issues.

use super::*;
use crate::alerts::webhook::stand_in;

const NAME: &str = "_acme-challenge.shop.example.com";

type Response = (u16, String);

fn success(result: &Value) -> Response {
    (200, json!({ "result": result, "success": true, "errors": [] }).to_string())
}

fn failure(status: u16, code: u64, message: &str) -> Response {
    let errors = json!([{ "code": code, "message": message }]);
    (status, json!({ "result": null, "success": false, "errors": errors }).to_string())
}

/// Returns a list of zones, each with an ID and a status.
fn zones(all: &[(&str, &str)]) -> Response {
    // The name is not the Punycode of the query (cloudflare/python-cloudflare#22).
    let zone = |(id, status): &(&str, &str)| json!({ "id": id, "name": "ü.de", "status": status });
    success(&all.iter().map(zone).collect())
}

#[tokio::test]
async fn zone_is_found_in_each_reported_setup() {
    let (none, active) = (zones(&[]), zones(&[("right", "active")]));
    let denied = failure(403, 0, "requires permission 'com.cloudflare.api.account.zone.list'");
    let moving = zones(&[("old", "moved"), ("right", "active"), ("new", "pending")]);
    let pending = zones(&[("new", "pending")]);
    let malformed = failure(400, 6003, "Invalid request headers");

    // The responses are for the record's name, for shop.example.com and for example.com.
    for (case, responses, expected) in [
        ("token for all zones", [&none, &none, &active], "right"),
        ("token for one zone, certbot/certbot#7583", [&denied, &denied, &active], "right"),
        ("zone of the challenge record", [&active, &none, &pending], "right"),
        ("zone in several accounts", [&none, &none, &moving], "right"),
        ("subdomain that is not delegated yet", [&none, &pending, &active], "right"),
        ("new zone", [&none, &none, &pending], "new"),
        ("no zone", [&none; 3], "no zone that contains"),
        ("no permission", [&denied; 3], "Zone:Read"),
        ("Global API Key", [&malformed; 3], "not the Global API Key"),
    ] {
        let responses = responses.map(Response::clone);
        let url = stand_in::serve(move |request| match request.parameter("name").as_str() {
            NAME => responses[0].clone(),
            "shop.example.com" => responses[1].clone(),
            _ => responses[2].clone(),
        });
        let api = Cloudflare { url: url.await, token: "hunter2".to_owned() };

        let found = api.zone_id(&webhook::client().unwrap(), NAME).await;
        let found = found.unwrap_or_else(|error| error.to_string());
        assert!(found.contains(expected), "{case}: {found}");
    }
}

/// The codes are from certbot/certbot#10725 and zanjie1999/cloudflare-api-v4-ddns#5.
#[tokio::test]
async fn change_succeeds_if_the_record_is_already_as_wanted() {
    use Action::{Create, Delete};
    let quota = failure(400, 81_045, "Record quota exceeded.");
    for (action, listed, response, expected) in [
        (Create, "other", failure(400, 81_057, "Record already exists."), ""),
        (Create, "other", failure(400, 81_058, "An identical record already exists."), ""),
        (Create, "other", quota.clone(), "quota exceeded"),
        (Create, "other", failure(403, 10_000, "Authentication error"), "DNS:Edit"),
        (Create, "value", quota.clone(), ""),
        (Create, "\"value\"", quota.clone(), ""),
        (Delete, "\"value\"", failure(404, 81_044, "Record does not exist."), ""),
        (Delete, "value", failure(429, 971, "Please wait"), "429"),
        (Delete, "other", quota, ""),
    ] {
        let url = stand_in::serve(move |request| match (&*request.method, request.url.path()) {
            ("GET", "/zones") => zones(&[("z", "active")]),
            ("GET", _) => success(&json!([{ "id": "r", "content": listed }])),
            _ => response.clone(),
        });
        let api = Cloudflare { url: url.await, token: "hunter2".to_owned() };

        let error = api.apply(action, NAME, "value").await.err();
        let error = error.map(|error| error.to_string()).unwrap_or_default();
        assert_eq!(error.is_empty(), expected.is_empty(), "{action:?} {listed}: {error}");
        assert!(error.contains(expected), "{action:?} {listed}: {error}");
    }
}
