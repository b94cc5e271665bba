//! Converts a route's `backend_tls:`.

use shoal_proto::v1::{BackendTls, PayloadKind, PayloadReference};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;
use crate::syntax_tree::Node;
use crate::value_error::ValueError;

const KEY: &str = "backend_tls";

/// Reads the key from `parent`, which is the section of `node`.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    parent: &mut Section<'_>,
    node: &Node,
    log: &mut Log,
) -> Option<BackendTls> {
    if node.get(KEY).and_then(Node::as_map).is_none() {
        return parent.flag(KEY)?.then(BackendTls::default);
    }
    let mut section = parent.subsection(KEY)?;
    let secret = section.parsed("ca_secret", log, |key: &str| super::secret(names, key));
    if secret.is_some() {
        section.reject("ca_config", "set only one of ca_secret and ca_config", log);
    }
    let tls = BackendTls {
        ca: secret.or_else(|| section.parsed("ca_config", log, |key: &str| config(names, key))),
        unverified: section.flag("verify") == Some(false),
        server_name: section.text("server_name").unwrap_or_default().to_ascii_lowercase(),
    };
    section.finish(log);
    Some(tls)
}

fn config(names: &ProjectIndex<'_>, key: &str) -> Result<PayloadReference, ValueError> {
    let expected = "the name of a config that is declared under the top-level configs";
    let name = names.payload(PayloadKind::Config, key);
    Ok(PayloadReference {
        kind: PayloadKind::Config.into(),
        name: name.ok_or_else(|| ValueError::invalid("config", key, expected))?.to_owned(),
        payload_id: key.to_owned(),
        ..PayloadReference::default()
    })
}
