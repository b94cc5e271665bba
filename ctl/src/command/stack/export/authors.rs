//! Finds out whether the files of an export may come from a user who is not an admin.

use std::collections::BTreeSet;

use shoal_proto::v1::{
    Access, ListStackRevisionsRequest, ListTokensRequest, ListUsersRequest, UserRole,
};

use crate::client::Client;

/// Returns the authors of the stack's revisions who are not known to be admins. Earlier revisions
/// count, because a rollback or an edit in the dashboard keeps their files.
pub(super) async fn other_than_admins(
    client: &mut Client,
    stack: &str,
) -> anyhow::Result<Vec<String>> {
    let request = ListStackRevisionsRequest { stack: stack.to_owned(), limit: u32::MAX };
    let revisions = client.stacks.list_stack_revisions(request).await?.into_inner().revisions;

    // The local users of a node are admins. All other names have a prefix, such as `token:`.
    let authors: BTreeSet<String> = revisions
        .into_iter()
        .filter_map(|revision| Some(revision.author?.user))
        .filter(|user| user.contains(':'))
        .collect();
    if authors.is_empty() {
        return Ok(Vec::new());
    }

    let admins = admins(client).await;
    Ok(authors.difference(&admins).cloned().collect())
}

/// Returns the tokens and users with the admin role, or none if the caller may not list them.
async fn admins(client: &Client) -> BTreeSet<String> {
    let is_admin = |access: &Option<Access>| {
        access.as_ref().is_some_and(|access| access.role() == UserRole::Admin)
    };
    let mut names = BTreeSet::new();

    let tokens = client.tokens.clone().list_tokens(ListTokensRequest {}).await;
    for token in tokens.map(|response| response.into_inner().tokens).unwrap_or_default() {
        if is_admin(&token.access) {
            names.insert(format!("token:{}", token.name));
        }
    }

    let users = client.users.clone().list_users(ListUsersRequest {}).await;
    for user in users.map(|response| response.into_inner().users).unwrap_or_default() {
        if is_admin(&user.access) {
            names.insert(format!("user:{}", user.name));
        }
    }
    names
}
