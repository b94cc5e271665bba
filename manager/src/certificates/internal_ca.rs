//! The CA for routes with `tls: internal`. Users install its root in their browsers and deployers
//! choose the names that it signs, so it must not be the CA that authenticates nodes.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use shoal_core::ingress;
use shoal_proto::v1::KeyPairPem;

use super::Issuer;

const DAY: Duration = Duration::from_secs(24 * 3600);
const ROOT_VALIDITY_DAYS: u32 = 20 * 365;
const VALIDITY_DAYS: u32 = 90;

impl Issuer {
    /// Issues a certificate for `host`, and creates the CA on first use.
    pub(super) async fn sign(&self, host: &str) -> Result<KeyPairPem, rcgen::Error> {
        let root = self.commit(|store, context, changes| {
            if let Some(root) = ingress::state(store).and_then(|state| state.internal_ca.clone()) {
                return Ok::<_, rcgen::Error>(root);
            }
            let cluster = store.cluster().map_or("", |cluster| &cluster.state.id);
            let root = create_root(cluster, context.now)?;
            ingress::edit_state(store, context, changes, |state| {
                state.internal_ca = Some(root.clone())
            });
            Ok(root)
        });
        issue(&root.await.0?, host, SystemTime::now())
    }
}

fn params(
    names: Vec<String>,
    now: SystemTime,
    days: u32,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Shoal ingress");
    // Allow for clients whose clock is behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}

pub(super) fn create_root(cluster: &str, now: SystemTime) -> Result<KeyPairPem, rcgen::Error> {
    let mut params = params(Vec::new(), now, ROOT_VALIDITY_DAYS)?;
    // Users install the root, so it must stay valid if this clock is ahead and is later corrected.
    params.not_before = (now - DAY * ROOT_VALIDITY_DAYS).into();
    params.distinguished_name.push(DnType::CommonName, format!("Shoal internal CA {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate()?;
    Ok(KeyPairPem { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

pub(super) fn issue(
    root: &KeyPairPem,
    host: &str,
    now: SystemTime,
) -> Result<KeyPairPem, rcgen::Error> {
    let root = rcgen::Issuer::from_ca_cert_pem(&root.chain, KeyPair::from_pem(&root.key)?)?;
    let mut params = params(vec![host.to_owned()], now, VALIDITY_DAYS)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    Ok(KeyPairPem { chain: params.signed_by(&key, &root)?.pem(), key: key.serialize_pem() })
}
