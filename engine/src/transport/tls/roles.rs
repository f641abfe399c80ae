//! Decides which role a certificate has, from its URIs and the settings (S32, roles).

use std::collections::BTreeMap;
use std::fmt;

use crate::config::TlsFiles;
use crate::error::{Error, Result};

/// The scheme of the subject alternative name that carries a role, as in `raftify-role:admin`.
pub const ROLE_SCHEME: &str = "raftify-role";

/// Each role has all rights of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    ReadOnly,
    Client,
    Admin,
    Node,
}

impl Role {
    pub const ALL: [Role; 4] = [Role::ReadOnly, Role::Client, Role::Admin, Role::Node];

    pub fn name(self) -> &'static str {
        match self {
            Role::ReadOnly => "read-only",
            Role::Client => "client",
            Role::Admin => "admin",
            Role::Node => "node",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The settings that give certificates their roles.
#[derive(Debug, Default)]
pub struct Roles {
    required: bool,
    by_spiffe_id: BTreeMap<String, Role>,
    /// Whether this node's own certificate names its role.
    pub node_has_role: bool,
    /// Whether the certificates are issued from a secret.
    pub are_tokens: bool,
}

impl Roles {
    pub fn of_tokens() -> Roles {
        Roles { required: true, are_tokens: true, ..Roles::default() }
    }

    /// Errors: `InvalidConfig` if `tls_roles` is malformed.
    pub fn new(files: &TlsFiles) -> Result<Roles> {
        let mut by_spiffe_id = BTreeMap::new();
        for item in files.roles.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let invalid = |why: &str| Error::config("tls_roles", format!("{:?} {why}", shortened(item)));
            let (id, role) = item.split_once('=').unwrap_or((item, ""));
            let id = spiffe_id(id.trim()).ok_or_else(|| {
                invalid("does not name a SPIFFE ID; give the whole ID, such as spiffe://example.org/web")
            })?;
            let role = Role::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(role.trim()));
            let role = role.ok_or_else(|| invalid("has no known role; use node, admin, client or read-only"))?;
            if by_spiffe_id.insert(id, role).is_some_and(|earlier| earlier != role) {
                return Err(invalid("gives a second role to this ID; remove one"));
            }
        }
        Ok(Roles { required: files.require_role, by_spiffe_id, ..Roles::default() })
    }

    /// Returns the role of a certificate with these URIs, `None` if it needs none, or the reason why it has no rights.
    /// The reason completes the phrase "the certificate".
    ///
    /// A misspelt role must not count as a missing one, which may have all rights. So any URI that resembles a role has
    /// to be a valid one, and once SPIFFE IDs are listed, an unlisted one has no rights.
    pub fn of(&self, uris: &[&str]) -> Result<Option<Role>, String> {
        // The SPIFFE standard allows a certificate only one URI.
        let id = if let [uri] = uris { spiffe_id(uri) } else { None };
        if let Some(role) = id.as_ref().and_then(|id| self.by_spiffe_id.get(id)) {
            return Ok(Some(*role));
        }
        let mut named = uris.iter().map(|uri| uri.trim().to_ascii_lowercase()).filter(|uri| resembles_role(uri));
        let fix = || format!("issue one with exactly one URI such as {ROLE_SCHEME}:client (or node, admin, read-only)");
        match (named.next(), named.next()) {
            (Some(_), Some(_)) => Err(format!("has several roles; {}", fix())),
            (Some(uri), None) => {
                let role = Role::ALL.into_iter().find(|role| uri == format!("{ROLE_SCHEME}:{role}"));
                role.map(Some).ok_or_else(|| format!("has the unknown role {:?}; {}", shortened(&uri), fix()))
            }
            _ if self.by_spiffe_id.is_empty() && !self.required => Ok(None),
            _ => Err(match id {
                Some(id) => format!("has no role; add its SPIFFE ID {:?} to tls_roles", shortened(&id)),
                None if self.required => format!("has no role, and tls_require_role is set; {}", fix()),
                None => format!("has no role, and no single SPIFFE ID for tls_roles to match; {}", fix()),
            }),
        }
    }
}

/// Returns the URI in its canonical form, if it is a SPIFFE ID. Only its path is case-sensitive.
fn spiffe_id(uri: &str) -> Option<String> {
    let (scheme, rest) = uri.split_once("://")?;
    let (domain, path) = rest.split_once('/')?;
    let is_segment =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    (scheme.eq_ignore_ascii_case("spiffe") && rest.split('/').all(is_segment))
        .then(|| format!("spiffe://{}/{path}", domain.to_ascii_lowercase()))
}

pub(super) fn resembles_role(uri: &str) -> bool {
    let letters: String = uri.chars().filter(char::is_ascii_alphabetic).collect();
    letters.strip_prefix("urn").unwrap_or(&letters).starts_with("raftifyrole")
}

/// The longest text from a certificate that is shown in a message, in characters.
const MAX_SHOWN: usize = 128;

pub(super) fn shortened(text: &str) -> String {
    text.chars().take(MAX_SHOWN).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roles(listed: &str, require_role: bool) -> Result<Roles> {
        Roles::new(&TlsFiles { roles: listed.into(), require_role, ..TlsFiles::default() })
    }

    #[test]
    fn a_role_is_read_in_any_case_and_among_other_names() {
        let strict = roles("", true).unwrap();
        assert_eq!(strict.of(&["spiffe://shop/web", "Raftify-Role:READ-ONLY"]), Ok(Some(Role::ReadOnly)));
        assert_eq!(Roles::default().of(&["spiffe://shop/raftify-role"]), Ok(None));
        assert!(strict.of(&["spiffe://shop/web"]).unwrap_err().contains("has no role"));
    }

    #[test]
    fn a_misspelt_role_grants_nothing() {
        let misspelt = ["raftify-role:readonly", "raftify_role:client", "raftify://role/client", "urn:raftify:role:x"];
        for uri in misspelt {
            assert!(Roles::default().of(&[uri]).unwrap_err().contains("unknown role"), "{uri}");
        }
        let both = ["raftify-role:client", "raftify-role:admin"];
        assert!(Roles::default().of(&both).unwrap_err().contains("several roles"));
    }

    #[test]
    fn only_the_exact_spiffe_id_gets_the_listed_role() {
        let listed = roles(" SPIFFE://Shop/web = Client, spiffe://shop/raft=node,", false).unwrap();
        assert_eq!(listed.of(&["spiffe://shop/web"]), Ok(Some(Role::Client)));
        assert_eq!(listed.of(&["spiffe://SHOP/raft"]), Ok(Some(Role::Node)));
        assert_eq!(listed.of(&["raftify-role:admin"]), Ok(Some(Role::Admin)));
        assert_eq!(listed.of(&["spiffe://shop/raft", "raftify-role:read-only"]), Ok(Some(Role::ReadOnly)));
        let unlisted: [&[&str]; 7] = [
            &[],
            &["spiffe://shop/Web"],
            &["spiffe://shop/web/x"],
            &["spiffe://shop/web/"],
            &["spiffe://other/web"],
            &["https://shop/web"],
            &["spiffe://shop/web", "spiffe://shop/raft"],
        ];
        for uris in unlisted {
            assert!(listed.of(uris).unwrap_err().contains("has no role"), "{uris:?}");
        }
    }

    #[test]
    fn a_malformed_list_is_rejected() {
        let cases = [
            ("web=client", "does not name a SPIFFE ID"),
            ("spiffe://shop/*=client", "does not name a SPIFFE ID"),
            ("spiffe://shop=client", "does not name a SPIFFE ID"),
            ("spiffe://shop/web", "has no known role"),
            ("spiffe://shop/web=root", "has no known role"),
            ("spiffe://shop/web=client,spiffe://SHOP/web=admin", "a second role"),
        ];
        for (listed, why) in cases {
            assert!(roles(listed, false).unwrap_err().message.contains(why), "{listed}");
        }
    }
}
