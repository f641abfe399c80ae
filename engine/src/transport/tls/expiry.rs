//! When a certificate expires, and when its renewal is due.

use tokio_rustls::rustls::pki_types::CertificateDer;

use super::certificate::Certificate;
use crate::status::CertificatePath;

const HOUR_S: u64 = 60 * 60;
const DAY_S: u64 = 24 * HOUR_S;
const MAX_WARNING_S: u64 = 30 * DAY_S;

/// The end of one certificate's validity, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The certificate's subject, in quotes.
    pub name: String,
    pub expires: u64,
    /// When the warnings begin.
    pub renewal_due: u64,
}

impl Expiry {
    pub fn of(der: &CertificateDer<'_>) -> Option<Expiry> {
        let certificate = Certificate::parse(der)?;
        let validity = certificate.fields.validity();
        let [from, until] =
            [validity.not_before, validity.not_after].map(|time| u64::try_from(time.timestamp()).unwrap_or(0));
        Some(Expiry::new(certificate.name(), from, until))
    }

    /// Automatic renewal usually happens with a third of the lifetime left, so a warning at a quarter means that it
    /// has failed.
    fn new(name: String, valid_from: u64, expires: u64) -> Expiry {
        Expiry { name, expires, renewal_due: expires - MAX_WARNING_S.min(expires.saturating_sub(valid_from) / 4) }
    }

    /// Says when the certificate expires, if its renewal is due.
    pub fn warning(&self, now: u64) -> Option<String> {
        (self.renewal_due <= now).then(|| match self.expires.checked_sub(now) {
            None => "has expired".into(),
            Some(0..=HOUR_S) => "expires within an hour".into(),
            Some(left) if left <= DAY_S => "expires within a day".into(),
            Some(left) => format!("expires within {} days", left.div_ceil(DAY_S)),
        })
    }
}

/// The certificates on the path from a node's own to a CA in `tls_ca`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathExpiry {
    pub own: Expiry,
    pub intermediates: Vec<Expiry>,
    /// Connections do not check a CA's validity, so it counts for neither `expires` nor `renewal_due`.
    pub ca: Option<Expiry>,
}

impl PathExpiry {
    pub fn expires(&self) -> u64 {
        self.intermediates.iter().map(|one| one.expires).fold(self.own.expires, u64::min)
    }

    pub fn renewal_due(&self) -> u64 {
        self.intermediates.iter().map(|one| one.renewal_due).fold(self.own.renewal_due, u64::min)
    }

    /// Describes the certificate that expires first, among those whose renewal is due.
    pub fn warning(&self, now: u64) -> Option<String> {
        match self.urgent_intermediate(now) {
            Some(one) => Some(format!("has an intermediate that {} ({})", one.warning(now)?, one.name)),
            None => self.own.warning(now),
        }
    }

    pub fn status(&self, now: u64) -> CertificatePath {
        CertificatePath {
            intermediate: self.urgent_intermediate(now.max(self.renewal_due())).map(|one| one.name.clone()),
            ca: self.ca.as_ref().map(|ca| ca.name.clone()),
            ca_expires: self.ca.as_ref().map(|ca| ca.expires),
            ca_renewal_due: self.ca.as_ref().map(|ca| ca.renewal_due),
        }
    }

    /// Returns the intermediate whose renewal is due, unless the node's own certificate is more urgent.
    fn urgent_intermediate(&self, now: u64) -> Option<&Expiry> {
        let first = self.intermediates.iter().filter(|one| one.renewal_due <= now).min_by_key(|one| one.expires)?;
        let is_own_first = self.own.renewal_due <= now && self.own.expires < first.expires;
        (!is_own_first).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_starts_with_a_quarter_of_the_lifetime_left_and_at_most_thirty_days_ahead() {
        let cases = [
            (365 * DAY_S, 30 * DAY_S, "expires within 30 days"),
            (4 * DAY_S, DAY_S, "expires within a day"),
            (HOUR_S, HOUR_S / 4, "expires within an hour"),
        ];
        for (lifetime, left, text) in cases {
            let expiry = Expiry::new("node".into(), 0, lifetime);
            assert_eq!(expiry.warning(lifetime - left - 1), None);
            assert_eq!(expiry.warning(lifetime - left).as_deref(), Some(text));
            assert_eq!(expiry.warning(lifetime + 1).as_deref(), Some("has expired"));
        }
    }

    #[test]
    fn a_fresh_certificate_does_not_hide_an_old_intermediate() {
        let now = 355 * DAY_S;
        let path = PathExpiry {
            own: Expiry::new("node".into(), now, now + HOUR_S),
            intermediates: vec![Expiry::new("issuer".into(), 0, 365 * DAY_S)],
            ca: None,
        };
        assert_eq!(path.warning(now).as_deref(), Some("has an intermediate that expires within 10 days (issuer)"));
        assert_eq!(path.warning(now + HOUR_S).as_deref(), Some("expires within an hour"));
    }
}
