//! When a certificate expires, and when its renewal is due.

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

const HOUR_S: u64 = 60 * 60;
const DAY_S: u64 = 24 * HOUR_S;
const MAX_WARNING_S: u64 = 30 * DAY_S;

/// The end of one certificate's validity, in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    pub expires: u64,
    /// When the warnings begin.
    pub renewal_due: u64,
}

impl Expiry {
    pub fn of(der: &CertificateDer<'_>) -> Option<Expiry> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let validity = certificate.validity();
        let [from, until] =
            [validity.not_before, validity.not_after].map(|time| u64::try_from(time.timestamp()).unwrap_or(0));
        Some(Expiry::new(from, until))
    }

    /// Automatic renewal usually happens with a third of the lifetime left, so a warning at a quarter means that it
    /// has failed.
    fn new(valid_from: u64, expires: u64) -> Expiry {
        Expiry { expires, renewal_due: expires - MAX_WARNING_S.min(expires.saturating_sub(valid_from) / 4) }
    }
}

/// Describes the certificate that expires first, among those whose renewal is due.
pub fn warning(chain: &[Expiry], now: u64) -> Option<String> {
    let due = chain.iter().enumerate().filter(|(_, one)| one.renewal_due <= now);
    let (position, first) = due.min_by_key(|(_, one)| one.expires)?;
    let when = match first.expires.checked_sub(now) {
        None => "has expired".into(),
        Some(0..=HOUR_S) => "expires within an hour".into(),
        Some(left) if left <= DAY_S => "expires within a day".into(),
        Some(left) => format!("expires within {} days", left.div_ceil(DAY_S)),
    };
    Some(if position == 0 { when } else { format!("has an intermediate that {when}") })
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
            let chain = [Expiry::new(0, lifetime)];
            assert_eq!(warning(&chain, lifetime - left - 1), None);
            assert_eq!(warning(&chain, lifetime - left).as_deref(), Some(text));
            assert_eq!(warning(&chain, lifetime + 1).as_deref(), Some("has expired"));
        }
    }

    #[test]
    fn a_fresh_certificate_does_not_hide_an_old_intermediate() {
        let now = 355 * DAY_S;
        let chain = [Expiry::new(now, now + HOUR_S), Expiry::new(0, 365 * DAY_S)];
        assert_eq!(warning(&chain, now).as_deref(), Some("has an intermediate that expires within 10 days"));
    }
}
