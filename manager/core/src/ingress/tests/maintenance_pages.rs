use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{MaintenancePage, SetMaintenanceRequest};

use super::*;

const SHOP: &[(&str, &str, &str)] = &[("web", "a.org", "/"), ("api", "b.org", "/")];

fn shop() -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    deploy(&mut cluster, stack("shop", SHOP));
    cluster
}

/// Returns the URLs that show a page.
fn shown(cluster: &Cluster) -> String {
    let routes = list_routes(&cluster.store, None).into_iter().filter(|route| route.maintenance);
    routes.map(|route| route.url.replace("https://", "")).collect::<Vec<_>>().join(" ")
}

/// Returns the URLs that show a page afterward, or the error.
fn turn(cluster: &mut Cluster, is_on: bool, stack: &str, host: &str) -> String {
    let page = is_on.then(MaintenancePage::default);
    let request = SetMaintenanceRequest { stack: stack.to_owned(), host: host.to_owned(), page };
    let result =
        cluster.commit(|store, at, changes| maintenance::set(store, &request, at, changes));
    result.map_or_else(|error| error.to_string(), |_| shown(cluster))
}

#[test]
fn the_last_command_for_a_host_or_its_stack_wins() {
    let cluster = &mut shop();
    assert_eq!(turn(cluster, true, "", "a.org"), "a.org");
    assert_eq!(turn(cluster, false, "shop", ""), "");
    assert_eq!(turn(cluster, true, "shop", ""), "a.org b.org");
    assert_eq!(turn(cluster, false, "", "a.org"), "b.org");
    assert!(maintenance::notes(&cluster.store)[0].contains("on for b.org;"));
    assert_eq!(turn(cluster, false, "", "b.org"), "");
    assert!(cluster.store.stack_by_name("shop").unwrap().maintenance.is_empty());
    assert!(turn(cluster, true, "", "c.org").starts_with("no route"));
    assert!(turn(cluster, true, "", "").starts_with("invalid host"));
}

#[test]
fn page_follows_the_host_within_its_stack_only() {
    let cluster = &mut shop();
    turn(cluster, true, "", "a.org");
    deploy(cluster, stack("shop", &[("api", "a.org", "/")]));
    let guests = ["blog".to_owned()];
    cluster.commit(|store, at, changes| share(store, "a.org", &guests, at, changes)).unwrap();
    deploy(cluster, stack("blog", &[("web", "a.org", "/blog")]));
    cluster.store = Store::restore(cluster.store.snapshot()).unwrap();
    assert_eq!(shown(cluster), "a.org");
    assert!(turn(cluster, true, "", "a.org").contains("blog, shop share"));
    assert_eq!(turn(cluster, true, "blog", "a.org"), "a.org a.org/blog");
}
