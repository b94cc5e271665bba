//! The listings of users and sessions.

use shoal_docker::object;
use shoal_proto::v1::{LoginMethod, LoginSession, UserAccount};

use crate::command::token::expiry;
use crate::ui::listing::{Row, Table};
use crate::ui::time;

pub(super) const USERS: Table<'_> = Table {
    headers: &[
        ("Name", "NAME"),
        ("Login", "LOGIN"),
        ("Role", "ROLE"),
        ("Stacks", "STACKS"),
        ("Grants", "GRANTS"),
        ("Status", "STATUS"),
        ("Expires", "EXPIRES"),
        ("InvitedBy", "INVITED BY"),
        ("Subject", "SUBJECT"),
    ],
    shown: &["Name", "Login", "Role", "Stacks", "Grants", "Status", "Expires"],
};

pub(super) const SESSIONS: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("User", "USER"),
        ("Device", "DEVICE"),
        ("Address", "ADDRESS"),
        ("CreatedAt", "CREATED"),
        ("UsedAt", "USED"),
        ("Expires", "EXPIRES"),
        ("Current", "CURRENT"),
    ],
    shown: &["ID", "User", "Device", "Address", "UsedAt", "Expires"],
};

pub(super) fn user(user: &UserAccount) -> Row {
    let access = user.access.clone().unwrap_or_default();
    let status = match (user.sessions, &user.link_expires_at) {
        (0, Some(expiry)) => format!("Link expires {}", time::relative(expiry)),
        (0, None) => "Logged out".to_owned(),
        (1, _) => "1 session".to_owned(),
        (count, _) => format!("{count} sessions"),
    };
    let login = if user.method() == LoginMethod::Oidc { "oidc" } else { "invitation" };
    let fields = object! {
        "Name": &user.name,
        "Login": login,
        "Role": access.role().to_string(),
        "Stacks": access.stacks.join(", "),
        "Grants": access.grants.join(", "),
        "Status": status,
        "Expires": expiry(user.expires_at.as_ref()),
        "InvitedBy": &user.invited_by,
        "Subject": &user.subject,
    };
    Row::new(&user.name, fields)
}

pub(super) fn session(session: &LoginSession) -> Row {
    let fields = object! {
        "ID": &session.id,
        "User": &session.user,
        "Device": &session.device,
        "Address": &session.address,
        "CreatedAt": time::ago(session.created_at.as_ref()),
        "UsedAt": time::ago(session.used_at.as_ref()),
        "Expires": time::relative(&session.expires_at.unwrap_or_default()),
        "Current": session.current,
    };
    Row::new(&session.id, fields)
}
