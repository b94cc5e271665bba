//! Checks routing properties over all short paths that consist of troublesome pieces.

use percent_encoding::percent_decode_str;

use super::*;
use crate::proxy::Redirect;

const HOST: &str = "a.example.com";
const WILDCARD: &str = "*.example.com";

fn open(path: &str) -> Route {
    Route { path: path.to_owned(), service: "web".to_owned(), ..Route::default() }
}

fn protected(path: &str) -> Route {
    Route { allow: vec!["192.0.2.0/24".parse().unwrap()], ..open(path) }
}

fn table(exact: &[Route], wildcard: &[Route]) -> RouteTable {
    let mut table = RouteTable::default();
    table.set(HOST.to_owned(), exact.to_vec()).unwrap();
    table.set(WILDCARD.to_owned(), wildcard.to_vec()).unwrap();
    table
}

fn find<'a>(table: &'a RouteTable, path: &str) -> Result<&'a str, Rejection> {
    table.find(HOST, path).map(|found| found.route.config.path.as_str())
}

fn paths() -> Vec<String> {
    let pieces = [
        "/", "/x", "/admin", "/%61dmin", "/..", "/%2e.", "/.", "%2F", "%2F..", "\\..", ";", "%23",
        "%2500",
    ];
    let mut paths = Vec::from(["", "/x"].map(str::to_owned));
    for _ in 0..3 {
        paths =
            paths.iter().flat_map(|path| pieces.map(|piece| format!("{path}{piece}"))).collect();
    }
    paths.retain(|path| path.starts_with('/'));
    paths
}

/// Returns the first segment of `path` according to models of nginx, Tomcat and Node.js.
fn first_segments(path: &str) -> [String; 3] {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let resolve = |text: &str, merges_slashes: bool| {
        let mut stack = Vec::new();
        for segment in text.split('/').skip(1) {
            match segment {
                "" if merges_slashes => {}
                "." => {}
                ".." => stack.truncate(stack.len().saturating_sub(1)),
                name => stack.push(name.to_owned()),
            }
        }
        stack.into_iter().next().unwrap_or_default()
    };
    let bare =
        Vec::from_iter(path.split('/').filter_map(|segment| segment.split(';').next())).join("/");
    let url = path.replace('\\', "/").replace("%2e", ".");
    [resolve(&decode(path), true), resolve(&decode(&bare), true), decode(&resolve(&url, false))]
}

#[test]
fn added_route_changes_nothing_for_other_requests() {
    let redirect = Some(Redirect::default());
    let other = Route { service: "other".to_owned(), tls: true, ..open("/admin") };
    let (paths, root) = (paths(), open("/"));
    for added in [other, Route { redirect, ..open("/admin") }, protected("/private")] {
        let both = [added, root.clone()];
        for table in [table(&both, &[]), table(&both[..1], &both[1..])] {
            for path in paths.iter().filter(|path| !path::has_prefix(path, &both[0].path)) {
                assert_eq!(find(&table, path), Ok("/"), "{path}");
            }
        }
    }
}

#[test]
fn no_server_reads_an_admitted_path_as_a_protected_one() {
    let table = table(&[open("/x")], &[open("/"), protected("/admin")]);
    for path in
        paths().iter().filter(|path| first_segments(path).iter().any(|segment| segment == "admin"))
    {
        let found = find(&table, path);
        assert!(matches!(found, Ok("/admin") | Err(Rejection::AmbiguousPath)), "{path}");
    }
}

#[test]
fn unusual_file_names_pass_beside_and_below_a_protected_route() {
    let table = table(&[open("/"), open("/api"), protected("/admin")], &[]);
    for (directory, route) in [("/dav", "/"), ("/api", "/api"), ("/admin", "/admin")] {
        for name in
            [".%23notes.txt", "100%2500.txt", "a%2Fb", "./admin", "a/../admin", "%20.", "a..b;c%00"]
        {
            assert_eq!(find(&table, &format!("{directory}/{name}")), Ok(route), "{name}");
        }
    }
}

#[test]
fn path_may_leave_its_prefix_only_for_a_published_path_of_the_same_target() {
    let other = Route { service: "other".to_owned(), ..open("/") };
    for (root, expected) in [
        (vec![], Err(Rejection::AmbiguousPath)),
        (vec![other], Err(Rejection::AmbiguousPath)),
        (vec![protected("/")], Err(Rejection::AmbiguousPath)),
        (vec![open("/")], Ok("/api")),
    ] {
        assert_eq!(find(&table(&[open("/api")], &root), "/api/%2e%2e/metrics"), expected);
    }
}

#[test]
fn stripped_path_is_read_as_the_task_receives_it() {
    let api = Route { strip_prefix: true, ..open("/api") };
    let table = table(&[api, protected("/api/admin")], &[]);
    assert_eq!(find(&table, "/api/../admin"), Err(Rejection::AmbiguousPath));
    assert_eq!(find(&table, "/api/../x"), Ok("/api"));
}

#[test]
fn only_a_difference_in_protection_refuses_a_path() {
    let same = table(&[protected("/"), protected("/admin")], &[]);
    let different = table(&[open("/"), protected("/admin")], &[]);
    for path in [
        "//ADMIN",
        "/ad%09min",
        "/ad%00min",
        "/x/.%0A./admin",
        "/%252561dmin",
        "/adm%C4%B1n",
        &format!("/{}/../admin", "x".repeat(20_000)),
    ] {
        assert_eq!(find(&same, path), Ok("/"));
        assert_eq!(find(&different, path), Err(Rejection::AmbiguousPath));
    }
}
