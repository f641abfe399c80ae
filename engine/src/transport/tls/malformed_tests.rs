//! Damaged chains and keys never cause a panic, and their messages are short and printable.

use std::path::Path;

use proptest::prelude::*;
use proptest::sample::Index;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CidrSubnet, CustomExtension, DnType, DnValue, GeneralSubtree,
    IsCa, KeyPair, NameConstraints, date_time_ymd,
};
use tokio_rustls::rustls::AlertDescription;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};

use super::certificate::Chain;
use super::commands::{Content, conversion};
use super::diagnosis::{diagnose, diagnose_alert};
use super::key::Key;
use super::own_chain::with_command;
use super::trust::{Purpose, Trust};

const MAX_MESSAGE: usize = 8 << 10;

/// Returns the DER of a leaf, its intermediate, their root, and the leaf's key.
fn files(change_leaf: impl FnOnce(&mut CertificateParams)) -> [Vec<u8>; 4] {
    let ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.distinguished_name.push(DnType::CommonName, DnValue::BmpString(name.try_into().unwrap()));
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("a.example".into())],
            excluded_subtrees: vec![GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8))],
        });
        params
    };
    let new_key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(ca("root"), new_key()).unwrap();
    let issuer = CertifiedIssuer::signed_by(ca("issuer"), new_key(), &root).unwrap();

    let mut leaf = CertificateParams::new(vec!["127.0.0.1".into(), "a.example".into()]).unwrap();
    change_leaf(&mut leaf);
    let key = new_key();
    let leaf = leaf.signed_by(&key, &issuer).unwrap();
    [leaf.der().to_vec(), issuer.der().to_vec(), root.der().to_vec(), key.serialize_der()]
}

/// Returns all that would be said about the files.
fn messages([leaf, issuer, root, key]: [Vec<u8>; 4]) -> Vec<String> {
    let mut found = Vec::new();
    for (bytes, wanted) in [(&leaf, Content::Chain), (&key, Content::Key)] {
        found.extend(conversion(Path::new("file"), bytes, wanted));
    }

    let ders = [leaf, issuer].map(CertificateDer::from);
    let key = Key::new(PrivatePkcs8KeyDer::from(key).into());
    if key.certified(&ders).is_none() && !key.is_usable() {
        found.extend(key.kind().map(|kind| kind.to_string()));
    }

    let algorithms = super::loaded::provider().signature_verification_algorithms.all;
    let trust = Trust { cas: vec![root.into()], skipped: None, algorithms };
    let (chain, now) = (Chain::parse(&ders, 1), UnixTime::now());
    let host = ServerName::try_from("b.example").unwrap();
    let purpose = Purpose::Server(&host);
    let faults = [
        diagnose(&trust, &chain, purpose, now),
        diagnose_alert(AlertDescription::CertificateExpired, &chain, purpose, now),
    ];
    found.extend(faults.iter().flatten().map(|fault| with_command(fault, chain.leaf(), Path::new("key"), Some(&host))));
    found.extend(trust.expiry(&ders, purpose, now).and_then(|path| path.warning(u64::MAX)));
    found
}

proptest! {
    #[test]
    fn damaged_files_get_short_and_printable_messages(changes in prop::collection::vec(any::<(Index, Index, u8)>(), 1..5)) {
        let mut files = files(|_| {});
        for (file, position, byte) in changes {
            let file: &mut Vec<u8> = file.get_mut(&mut files);
            *position.get_mut(file) = byte;
        }
        for message in messages(files) {
            prop_assert!(message.len() < MAX_MESSAGE && !message.contains(char::is_control), "{message:?}");
        }
    }
}

#[test]
fn long_names_and_identifiers_are_shortened() {
    let numbers = vec![1; 20_000];
    let in_subject = files(|leaf| {
        leaf.distinguished_name.push(DnType::CustomDnType(numbers.clone()), "\n".repeat(20_000));
        leaf.not_after = date_time_ymd(2020, 1, 1);
    });
    let mut extension = CustomExtension::from_oid_content(&numbers, vec![5, 0]);
    extension.set_criticality(true);
    let in_extension = files(|leaf| leaf.custom_extensions = vec![extension]);

    for (files, reason) in [(in_subject, "has expired"), (in_extension, "critical extension")] {
        let said = messages(files).concat();
        assert!(said.contains(reason), "{said}");
        assert!(said.len() < MAX_MESSAGE && !said.contains(char::is_control), "{said:?}");
    }
}
