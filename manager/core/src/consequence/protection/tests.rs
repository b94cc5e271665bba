//! Tests of the findings about backup policies.

use shoal_proto::v1::BackupPolicy;

use super::*;
use crate::consequence::data::tests::{Site, app, asked, request};
use crate::rules::origin::Origin;

#[test]
fn removed_backup_policy_needs_consent() {
    let plain = request(&app(&["app_data:/data"]));
    let mut site = Site::new().deployed(&plain);
    assert!(site.review_deploy(Origin::Deploy, &plain).warnings.is_empty());

    let mut stack = Stack::clone(site.cluster.store.stack_by_name("app").unwrap());
    std::sync::Arc::make_mut(&mut stack.spec).volumes[0].backup = Some(BackupPolicy::default());
    site.cluster.put(stack);

    assert_eq!(asked(site.review_deploy(Origin::Deploy, &plain)), "backup-removal");
    assert_eq!(asked(site.review_deploy(Origin::GitSync, &plain)), "backup-removal");
}
