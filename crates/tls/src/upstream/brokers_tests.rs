//! Which broker certificates are accepted: signed by a CA, in `ca` themselves, or any.

use crate::testing::{Ca, IN_2027, MemoryFolder, connect, pem, without_extensions};
use crate::upstream::brokers::*;
use crate::upstream::verifier;
use crate::{OutboundSettings, TlsReport};
use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig};
use std::time::Duration;

fn params(names: &[&str]) -> CertificateParams {
    let names = names.iter().copied().map(String::from);
    let mut params = CertificateParams::new(names.collect::<Vec<_>>()).unwrap();
    params.not_before = rcgen::date_time_ymd(2026, 1, 1);
    params.not_after = rcgen::date_time_ymd(2048, 1, 1);
    params
}

fn self_signed(names: &[&str], key: &KeyPair) -> Certificate {
    let mut params = params(names);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.self_signed(key).unwrap()
}

/// The certificate as X.509 v1.
fn as_v1(certificate: &Certificate, key: &KeyPair) -> CertificateDer<'static> {
    without_extensions(certificate.der(), key).into()
}

/// The verifier with this `ca`. `None`: it accepts any certificate.
fn towards(ca: Option<&str>) -> Arc<BrokerVerifier> {
    let mut folder = MemoryFolder::default();
    folder.write("ca.crt", ca.unwrap_or_default());
    let settings = OutboundSettings {
        ca: ca.map(|_| "ca.crt".into()),
        server_name: None,
        pair: None,
        verify: ca.is_some(),
    };
    let provider = aws_lc_rs::default_provider();
    verifier(&settings, &folder.files(), &provider, &mut TlsReport::default()).unwrap()
}

fn verify(
    verifier: &BrokerVerifier,
    certificate: &CertificateDer<'_>,
    name: &'static str,
    seconds: u64,
) -> Result<(), String> {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    let name = ServerName::try_from(name).unwrap();
    let result = verifier.verify_server_cert(certificate, &[], &name, &[], now);
    result.map(drop).map_err(|error| error.to_string())
}

/// A whole handshake with a broker that has this certificate and this key.
fn handshake(
    verifier: &Arc<BrokerVerifier>,
    certificate: &CertificateDer<'static>,
    key: &KeyPair,
) -> Result<(), Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let key = provider.key_provider.load_private_key(key).unwrap();
    let certified = CertifiedKey::new(vec![certificate.clone()], key);
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    let server = Arc::new(server);
    for version in [&TLS12, &TLS13] {
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[version])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::<BrokerVerifier>::clone(verifier))
            .with_no_client_auth();
        connect(&client.into(), &server)?;
    }
    Ok(())
}

#[test]
fn a_broker_whose_own_certificate_is_in_ca_is_verified_by_name_and_date() {
    let [known, unknown] =
        [(); 2].map(|()| self_signed(&["broker.test"], &KeyPair::generate().unwrap()));
    let verifier = towards(Some(&known.pem()));
    verify(&verifier, known.der(), "broker.test", IN_2027).unwrap();
    for (certificate, name, now, expected) in [
        (&known, "other.test", IN_2027, "not valid for name"),
        (&known, "broker.test", 1_700_000_000, "not valid yet"),
        (&known, "broker.test", 2_900_000_000, "expired"),
        (&unknown, "broker.test", IN_2027, "put it into the CA file itself"),
    ] {
        let error = verify(&verifier, certificate.der(), name, now).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_certificate_that_is_in_ca_needs_neither_names_nor_extensions() {
    let [key, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let nameless = self_signed(&[], &key);
    let certificates = [nameless.der().clone(), as_v1(&nameless, &key)];
    for certificate in certificates {
        let verifier = towards(Some(&pem("CERTIFICATE", &certificate)));
        verify(&verifier, &certificate, "broker.test", IN_2027).unwrap();
        handshake(&verifier, &certificate, &key).unwrap();
        // A certificate without its key does not identify the broker.
        let error = handshake(&verifier, &certificate, &other).unwrap_err();
        assert!(error.to_string().contains("Signature"), "{error}");
    }
}

#[test]
fn any_certificate_is_accepted_without_verify() {
    let key = KeyPair::generate().unwrap();
    let certificate = self_signed(&[], &key);
    let verifier = towards(None);
    for certificate in [certificate.der().clone(), as_v1(&certificate, &key)] {
        handshake(&verifier, &certificate, &key).unwrap();
    }
}

#[test]
fn a_broker_is_accepted_however_its_certificate_spells_its_issuer() {
    let ca = Ca::new("Broker CA");
    let verifier = towards(Some(&ca.pem()));
    let own_key = KeyPair::generate().unwrap();
    let issuer = ca.renamed("BROKER  ca").issuer;
    let certificate = params(&["broker.test"]).signed_by(&own_key, &issuer).unwrap();
    verify(&verifier, certificate.der(), "broker.test", IN_2027).unwrap();
    let error = verify(&verifier, certificate.der(), "other.test", IN_2027).unwrap_err();
    assert!(error.contains("not valid for name"), "{error}");
    let as_v1 = as_v1(&certificate, ca.issuer.key());
    let error = verify(&verifier, &as_v1, "broker.test", IN_2027).unwrap_err();
    assert!(error.contains("X.509 v1"), "{error}");
}

#[test]
fn a_brokers_own_certificate_in_ca_signs_for_no_other_name() {
    let key = KeyPair::generate().unwrap();
    let own = params(&["broker-1"]);
    let listed = own.self_signed(&key).unwrap();
    let forged = params(&["broker-2"]).signed_by(&key, &rcgen::Issuer::new(own, &key)).unwrap();
    let verifier = towards(Some(&listed.pem()));
    assert_eq!(verify(&verifier, listed.der(), "broker-1", IN_2027), Ok(()));
    assert!(verify(&verifier, forged.der(), "broker-2", IN_2027).is_err());
}

#[test]
fn the_limits_of_a_ca_in_the_file_apply_to_its_brokers() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    type Limit = fn(&mut CertificateParams);
    let limits: [(Limit, Option<&str>); 5] = [
        (|root| root.extended_key_usages = vec![ServerAuth], None),
        (|root| root.not_after = rcgen::date_time_ymd(2026, 6, 1), Some("expired on")),
        (|root| root.extended_key_usages = vec![ClientAuth], Some("without serverAuth")),
        (|root| root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), Some("pathlen")),
        (
            |root| {
                let permitted_subtrees = vec![rcgen::GeneralSubtree::DnsName("other".into())];
                let excluded_subtrees = Vec::new();
                root.name_constraints =
                    Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees });
            },
            Some("nameConstraints"),
        ),
    ];
    for (limit, refusal) in limits {
        let root = Ca::new("root");
        let mut limited = crate::testing::params("root");
        limited.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        limit(&mut limited);
        let limited = limited.self_signed(root.issuer.key()).unwrap();
        let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
        let key = KeyPair::generate().unwrap();
        let broker = params(&["emqx"]).signed_by(&key, &issuing.issuer).unwrap();
        let verifier = towards(Some(&(limited.pem() + &issuing.pem())));
        match (verify(&verifier, broker.der(), "emqx", IN_2027), refusal) {
            (Err(error), Some(cause)) => assert!(error.contains(cause), "{error}"),
            (outcome, _) => assert_eq!(outcome.err().as_deref(), refusal),
        }
    }
}

#[test]
fn a_file_without_a_valid_certificate_locks_all_brokers_out() {
    let [expired, current] = [2026, 2040].map(|year| Ca::until(year, &year.to_string(), None));
    let below_expired = Ca::until(2040, "issuing", Some((&expired, 1)));
    let now = std::time::UNIX_EPOCH + Duration::from_secs(IN_2027);
    let mut for_clients = Ca::new("clients");
    let mut limited = crate::testing::params("clients");
    limited.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    limited.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    for_clients.certificate = limited.self_signed(for_clients.issuer.key()).unwrap();
    for (cas, lockouts, warnings) in [
        (&[&expired][..], 1, 0),
        (&[&expired, &below_expired], 1, 0),
        (&[&expired, &current], 0, 0),
        (&[&for_clients], 1, 1),
        (&[&for_clients, &expired], 1, 1),
        (&[&for_clients, &current], 0, 1),
    ] {
        let mut folder = MemoryFolder::default();
        folder.write("ca.crt", &cas.iter().map(|ca| ca.pem()).collect::<String>());
        let ca = Some("ca.crt".into());
        let settings = OutboundSettings { ca, server_name: None, pair: None, verify: true };
        let (_, report) = crate::check_outbound(&settings, &folder.files(), now);
        assert_eq!((report.lockouts.len(), report.warnings.len()), (lockouts, warnings));
    }
}
