//! What the agent tells the proxy's process. Both are copies of one program: one of another version is told
//! nothing but to hand its sockets over and to finish.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::published_ports::Choice;
use super::sockets::{Socket, SocketId};

/// All that the process goes by.
#[derive(Default)]
pub(super) struct Config {
    /// Grows with each change; 0 before the first.
    pub(super) number: u64,
    /// [`crate::proxy::dns::Names`], encoded.
    pub(super) names: Arc<[u8]>,
    /// [`Fronts`], encoded.
    pub(super) fronts: Arc<[u8]>,
    pub(super) sockets: Vec<Socket>,
}

/// What clients connect to.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fronts {
    /// All that listen, and what for.
    pub(super) sockets: BTreeMap<SocketId, Role>,
    /// Some lead to containers of other nodes.
    pub(super) leads_elsewhere: bool,
    /// What the names of the devices of this node's containers begin with.
    pub(super) devices: String,
}

/// What a socket is for.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    Names,
    Port(Choice),
}

pub(super) fn encoded(what: &impl Serialize) -> Arc<[u8]> {
    serde_json::to_vec(what).expect("texts, numbers and addresses all have a form in JSON").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_encoded_is_read_and_what_is_unknown_is_refused() {
        let choice = Choice {
            endpoints: vec!["10.0.0.2:80".parse().unwrap()],
            sticky: true,
            proxy_protocol: false,
        };
        let fronts = Fronts {
            sockets: BTreeMap::from([(7, Role::Names), (u64::MAX, Role::Port(choice))]),
            leads_elsewhere: true,
            devices: "sh00".to_owned(),
        };
        assert_eq!(serde_json::from_slice::<Fronts>(&encoded(&fronts)).unwrap(), fronts);
        let text = r#"{"sockets":{},"leads_elsewhere":false,"devices":"","more":1}"#;
        assert!(serde_json::from_str::<Fronts>(text).is_err());
    }
}
