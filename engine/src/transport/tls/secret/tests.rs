//! Tests of secrets and tokens: their text, their precedence, and real connections.

use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::authority::Authority;
use super::choice::{Chosen, check_beside_certificates, is_insecure};
use super::keyring::Keyring;
use super::{new_secret, new_tokens, text};
use crate::config::Config;
use crate::credentials::Credentials;
use crate::error::ErrorCode;
use crate::key_text;
use crate::transport::connection::connect::{DialTimeouts, connect};
use crate::transport::connection::host_names::HostNames;
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::tests::{Host, run, settings};
use crate::transport::tls::Tls;
use crate::transport::tls::identity::Identity;
use crate::transport::tls::loaded::provider;
use crate::transport::tls::roles::{Role, Roles};
use crate::transport::tls::security::of_client;
use crate::transport::tls::tests::{told, with};
use crate::transport::{TlsFiles, Unreachable};

type Pairs<'a> = &'a [(&'a str, &'a str)];

fn credentials(settings: Pairs<'_>) -> Credentials {
    let mut config = Config::default();
    settings.iter().for_each(|(name, value)| config.set(name, value).unwrap());
    config.credentials
}

fn tls(settings: Pairs<'_>) -> Option<Arc<Tls>> {
    of_client(&TlsFiles::default(), &credentials(&[&[("insecure", "false")], settings].concat())).unwrap()
}

fn token(secret: &str, role: &str) -> String {
    new_tokens(&credentials(&[("secret", secret)]), role).unwrap()
}

async fn node(settings: Pairs<'_>) -> Host {
    Host::start(with(1, tls(settings))).await
}

async fn dial(addr: &str, tls: Option<&Arc<Tls>>) -> Result<SanitizedChannel, Unreachable> {
    let dialling = match tls {
        Some(tls) => Some(tls.dialling().await.0),
        None => None,
    };
    connect(addr, &HostNames::default(), DialTimeouts::from(&settings(7, "")), dialling).await
}

async fn until_closed(channel: &SanitizedChannel) {
    while channel.socket.strong_count() > 0 {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

fn replace(path: &Path, text: &str) {
    std::fs::write(path.with_extension("new"), text).unwrap();
    std::fs::rename(path.with_extension("new"), path).unwrap();
}

#[test]
fn a_token_of_the_first_release_stays_valid() {
    let secret = "raftify-secret-BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwdnr-9j";
    let issued = include_str!("first_release.token");
    run(async {
        let host = node(&[("secret", secret)]).await;
        dial(&host.transport.local_addr(), tls(&[("token", issued)]).as_ref()).await.unwrap();
    });
    assert_eq!(text::to_secret(secret), Ok([7; 32]));
}

#[test]
fn a_token_has_its_role_and_nothing_of_the_secret() {
    let secret = new_secret().unwrap();
    let bytes = text::to_secret(&secret).unwrap();
    for role in [Role::ReadOnly, Role::Client, Role::Admin] {
        let written = token(&secret, role.name());
        let issued = text::to_token(&written).unwrap();
        let chain = [CertificateDer::from(issued.certificate.clone())];

        assert!(written.starts_with(&format!("raftify-token-{role}-")) && key_text::has_credential(&written));
        assert_eq!(Identity::of(Some(&chain), &Roles::of_tokens()).role, Ok(role));
        assert_ne!(text::to_token(&token(&secret, role.name())).unwrap().key, issued.key);
        assert!(![issued.key, issued.certificate, issued.ca].concat().windows(32).any(|part| part == bytes));
    }
    for role in ["node", "root", &secret] {
        let error = new_tokens(&credentials(&[("secret", &secret)]), role).unwrap_err();
        assert!(error.code == ErrorCode::InvalidArgument && !error.message.contains(&secret));
    }
}

proptest! {
    #[test]
    fn a_changed_secret_is_rejected(bytes: [u8; 32], position in 0..63usize, letter in "[A-Za-z0-9_-]?") {
        let secret = text::of_secret(&bytes);
        prop_assert_eq!(text::to_secret(&secret), Ok(bytes));
        prop_assert!(key_text::has_credential(&secret));

        let mut changed = secret.clone();
        changed.replace_range(position..=position, &letter);
        prop_assert_eq!(text::to_secret(&changed).is_ok(), changed == secret);
    }
}

#[test]
fn an_unusable_credential_is_explained_without_being_shown() {
    let secret = new_secret().unwrap();
    let token = token(&secret, "client");
    let cases = [
        ("secret", "correct-horse-battery-staple".into(), "is not a generated secret"),
        ("secret", secret[..50].into(), "damaged or incomplete"),
        ("secret", token.clone(), "is a token, not a secret"),
        ("secret", format!("{secret},hunter2"), "at position 2"),
        ("secret", [secret.as_str(); 17].join(","), "more than 16"),
        ("secret", " \n".into(), "is empty"),
        ("token", secret.clone(), "is a secret, not a token"),
        ("token", token.replace("-client-", "-admin-"), "damaged or incomplete"),
        ("secret_file", secret.clone(), "not a path"),
        ("token_file", token.clone(), "not a path"),
    ];
    for (name, value, expected) in cases {
        let given = credentials(&[(name, &value)]);
        let error = of_client(&TlsFiles::default(), &given).unwrap_err();
        assert_eq!((error.code, error.field.as_deref()), (ErrorCode::InvalidConfig, Some(name)));
        assert!(error.message.contains(expected) && !format!("{error:?}").contains(&value), "{error}");
    }

    let mut config = Config::default();
    config.set("secret", &secret).unwrap();
    assert!(!format!("{config:?} {:?}", tls(&[("secret", &secret)])).contains(&secret));
    assert!(!config.change("secret", "hunter2").unwrap_err().message.contains("hunter2"));
    config.set("log_dir", &secret).unwrap();
    assert!(config.validate_without_tls().unwrap_err().message.contains("not shown"));
    assert!(!key_text::has_credential("/run/raftify-secret-of-the-production-cluster-in-the-second-region/secret"));
}

#[test]
fn a_file_may_have_a_byte_order_mark_quotes_and_any_line_ends() {
    let secrets = [[1; 32], [2; 32]];
    let [first, second] = secrets.each_ref().map(text::of_secret);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    let chosen = Chosen::secret(&credentials(&[("secret_file", path.to_str().unwrap())]), &|_| None).unwrap().unwrap();

    assert!(chosen.read(text::to_secret).unwrap_err().message.contains("cannot be read"));
    for list in [format!("\u{feff}{first}\r\n\r\n{second}\r\n"), format!("\"{first}\", '{second}'")] {
        replace(&path, &list);
        assert_eq!(chosen.read(text::to_secret), Ok(secrets.into()));
    }
}

#[test]
fn settings_come_before_variables_and_a_token_before_a_secret() {
    let all = &["RAFTIFY_ACCESS_TOKEN", "RAFTIFY_SECRET"][..];
    // Each case: the settings, the variables that are set, and what a client and a node use.
    let cases: [(Pairs<'_>, &[&str], _, _); 8] = [
        (&[], &[], None, None),
        (&[], all, Some("RAFTIFY_ACCESS_TOKEN"), Some("RAFTIFY_SECRET")),
        (&[], &["RAFTIFY_ACCESS_TOKEN_FILE"], Some("RAFTIFY_ACCESS_TOKEN_FILE"), None),
        (&[("secret_file", "x")], all, Some("secret_file"), Some("secret_file")),
        (&[("token", "x"), ("secret", "x")], all, Some("token"), Some("secret")),
        (&[("token", "x")], all, Some("token"), Some("RAFTIFY_SECRET")),
        (&[("token", "")], all, Some("RAFTIFY_SECRET"), Some("RAFTIFY_SECRET")),
        (&[("token", ""), ("secret", "")], all, None, None),
    ];
    for (settings, set, for_client, for_node) in cases {
        let (given, variables) = (credentials(settings), |name: &str| set.contains(&name).then(|| "x".to_owned()));
        assert_eq!(Chosen::token_or_secret(&given, &variables).unwrap().map(|chosen| chosen.name), for_client);
        assert_eq!(Chosen::secret(&given, &variables).unwrap().map(|chosen| chosen.name), for_node);
    }

    let both = Chosen::secret(&Credentials::default(), &|_| Some("x".into())).unwrap_err();
    assert!(both.message.starts_with("RAFTIFY_SECRET: RAFTIFY_SECRET_FILE is set too"));
    assert_eq!(is_insecure(&Credentials::default(), &|_| Some("True".into())), Ok(true));
    assert_eq!(is_insecure(&credentials(&[("insecure", "false")]), &|_| Some("1".into())), Ok(false));
    assert!(is_insecure(&Credentials::default(), &|_| Some("maybe".into())).is_err());
    for setting in [("secret", "x"), ("token_file", "x"), ("insecure", "true")] {
        assert_eq!(check_beside_certificates(&credentials(&[setting])).unwrap_err().field.as_deref(), Some(setting.0));
    }
    assert_eq!(check_beside_certificates(&credentials(&[("token", ""), ("insecure", "false")])), Ok(()));
}

#[test]
fn two_sides_connect_exactly_if_they_have_a_secret_in_common() {
    let secrets = [(); 3].map(|()| new_secret().unwrap());
    let lists: [&[usize]; 6] = [&[0], &[1], &[0, 1], &[1, 0], &[2, 1], &[2]];
    let joined = |list: &[usize]| list.iter().map(|n| secrets[*n].as_str()).collect::<Vec<_>>().join(",");
    run(async {
        for of_node in lists {
            let host = node(&[("secret", &joined(of_node))]).await;
            for of_caller in lists {
                let list = joined(of_caller);
                for caller in [tls(&[("secret", &list)]), tls(&[("token", &token(&list, "client"))])] {
                    match dial(&host.transport.local_addr(), caller.as_ref()).await {
                        Ok(_) => assert!(of_node.iter().any(|n| of_caller.contains(n))),
                        Err(why) => {
                            assert!(!of_node.iter().any(|n| of_caller.contains(n)), "{why:?}");
                            assert!(why.code == ErrorCode::Tls && why.reason.contains("another secret"), "{why:?}");
                        }
                    }
                }
            }
        }
    });
}

#[test]
fn a_token_cannot_accept_connections() {
    let secret = new_secret().unwrap();
    run(async {
        let impostor = tls(&[("token", &token(&secret, "admin"))]).unwrap().current().await.0;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let accepted = async { TlsAcceptor::from(impostor.server).accept(listener.accept().await.unwrap().0).await };
        let caller = tls(&[("secret", &secret), ("insecure", "true")]);

        let (accepted, dialled) = tokio::join!(accepted, dial(&addr, caller.as_ref()));
        assert!(accepted.is_err());
        assert_eq!(dialled.err().unwrap().code, ErrorCode::Tls);
    });
}

#[test]
fn plaintext_needs_insecure_and_never_follows_a_rejected_certificate() {
    let (secret, other) = (new_secret().unwrap(), new_secret().unwrap());
    let plain: Pairs<'_> = &[("secret", ""), ("token", "")];
    let strict: Pairs<'_> = &[("secret", &secret)];
    let both: Pairs<'_> = &[("secret", &secret), ("insecure", "true")];
    let stranger: Pairs<'_> = &[("secret", &other), ("insecure", "true")];
    // Each case: the node, the caller, and what the two are told.
    let cases = [
        (plain, both, None),
        (both, plain, None),
        (both, strict, None),
        (strict, both, None),
        (strict, plain, Some(("RAFTIFY_ACCESS_TOKEN or RAFTIFY_SECRET", Some("it does not use TLS")))),
        (plain, strict, Some(("the server does not use TLS", None))),
        (both, stranger, Some(("another secret", Some("neither this node's secret")))),
    ];
    run(async {
        for (of_node, of_caller, expected) in cases {
            let mut host = node(of_node).await;
            let dialled = dial(&host.transport.local_addr(), tls(of_caller).as_ref()).await;
            let Some((to_caller, to_node)) = expected else {
                dialled.unwrap();
                continue;
            };
            let why = dialled.err().unwrap();
            assert!(why.code == ErrorCode::Tls && why.reason.contains(to_caller), "{why:?}");
            if let Some(to_node) = to_node {
                assert!(told(&mut host).await.contains(to_node));
            }
        }
    });
}

#[test]
fn removing_a_secret_from_the_file_closes_only_its_connections() {
    let (old, new) = (new_secret().unwrap(), new_secret().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    replace(&path, &format!("{old}\n{new}\n"));
    run(async {
        let own = tls(&[("secret_file", path.to_str().unwrap())]);
        let mut host = Host::start(with(1, own.clone())).await;
        let addr = host.transport.local_addr();
        let [with_old, with_new] = [&old, &new].map(|secret| tls(&[("token", &token(secret, "client"))]));
        let accepted_old = dial(&addr, with_old.as_ref()).await.unwrap();
        let accepted_new = dial(&addr, with_new.as_ref()).await.unwrap();
        let old_peer = node(&[("secret", &old)]).await;
        let dialled_old = dial(&old_peer.transport.local_addr(), own.as_ref()).await.unwrap();

        replace(&path, "");
        assert!(told(&mut host).await.contains("the previous secrets stay in use"));
        assert!(accepted_old.socket.strong_count() > 0);

        replace(&path, &new);
        until_closed(&accepted_old).await;
        until_closed(&dialled_old).await;
        assert!(dial(&addr, with_old.as_ref()).await.is_err());
        assert!(accepted_new.socket.strong_count() > 0);
    });
}

#[test]
fn a_chain_with_a_removed_issuer_anywhere_counts_as_removed() {
    let [old, new] = [[1; 32], [2; 32]].map(|secret| Authority::derive(&secret).unwrap());
    let keyring = Keyring::new(vec![new.issue(Role::Node).unwrap()], &provider()).unwrap();
    let [of_old, of_new] = [old, new].map(|ca| CertificateDer::from(ca.issue(Role::Client).unwrap().certificate));

    assert!(keyring.has_issuers_of(std::slice::from_ref(&of_new)));
    assert!(!keyring.has_issuers_of(&[of_new, of_old]));
}
