//! Real Gitea with PostgreSQL, from a catalog to HTTPS, a backup and a restore in Chromium. The steps
//! are in agent/dashboard/web/browser/steps/catalog.ts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use shoal_tests::{
    Agent, BrowserLab, GitServer, Output, images_missing, serial_guard, skip, test_artifact,
};

/// Names a checkout of Dokploy/templates, to use instead of this test's own catalog.
const CHECKOUT_VARIABLE: &str = "SHOAL_TEST_CATALOG";

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/dashboard/catalog").join(name)
}

fn must(command: &mut Command) {
    let output = Output::of(command);
    assert_eq!(output.code, 0, "{command:?}: {output:#?}");
}

/// Returns the directory of a catalog with Gitea, an entry with labels, and a broken entry.
pub(super) fn own_catalog() -> PathBuf {
    fixture("repository")
}

/// Makes the entries in `catalog` the cluster's catalog, for as long as the returned server lives.
pub(super) fn serve(lab: &BrowserLab, catalog: &Path) -> GitServer {
    let server = GitServer::start(&lab.cluster.switch);
    let repository = server.repository("catalog");
    must(Command::new("cp").arg("-r").arg(catalog.join("blueprints")).arg(&repository.dir));
    repository.commit("Add the templates", &[]);

    lab.cluster.managers[0].must(&["cluster", "update", "--template-catalog", &repository.url]);
    server
}

/// Imports stand-ins for the official images, under the names that the catalog's entry uses.
fn import_images(agent: &Agent, catalog: &Path) {
    let dir = tempfile::tempdir().unwrap();
    must(Command::new(fixture("pack.sh")).arg(test_artifact("")).arg(dir.path()));

    let compose = catalog.join("blueprints/gitea-postgres/docker-compose.yml");
    let compose = fs::read_to_string(compose).unwrap();
    for image in compose.lines().filter_map(|line| line.trim().strip_prefix("image: ")) {
        let archive = if image.contains("postgres") { "postgres.tar" } else { "gitea.tar" };
        let archive = dir.path().join(archive).display().to_string();
        agent.must(&["image", "import", &archive, image, "--entrypoint", r#"["/start"]"#]);
    }
}

#[test]
#[ignore = "make acceptance"]
fn gitea_goes_from_the_catalog_to_https_a_backup_and_a_restore() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres"]) {
        return;
    }
    let Some(lab) = BrowserLab::start(0) else { return };
    let catalog = std::env::var_os(CHECKOUT_VARIABLE).map_or_else(own_catalog, PathBuf::from);

    import_images(&lab.cluster.managers[0], &catalog);
    let _server = serve(&lab, &catalog);
    lab.run("control_panel.ts", &["catalog"]);
}
