//! Reports when a node's certificate expires, and warns in the log before it does.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::transport::service::TransportShared;

const DAY_S: u64 = 24 * 60 * 60;
const WARNING_DAYS: u64 = 30;
/// A node that makes no new connections notices renewed files only through this check.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the node stops, and logs at most one warning for each number of days left.
pub(in crate::transport) async fn watch(shared: Arc<TransportShared>) {
    let Some(tls) = &shared.config.tls else { return };
    let mut stop = shared.stop.clone();
    let mut warned = None;
    shared.report_expiry();
    loop {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let warning = tls.expires().and_then(|expires| warning(expires, now));
        if let Some(text) = warning.as_ref().filter(|_| warning != warned) {
            let path = tls.files.cert.display();
            let message = format!("the certificate {path} {text}; renew it, because new connections fail without it");
            shared.say(slog::Level::Warning, message);
        }
        warned = warning;
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => drop(shared.taking().await),
            () = async { drop(stop.wait_for(|stop| *stop).await) } => return,
        }
    }
}

fn warning(expires: u64, now: u64) -> Option<String> {
    match expires.checked_sub(now).map(|left| left.div_ceil(DAY_S)) {
        None => Some("has expired".into()),
        Some(0 | 1) => Some("expires within a day".into()),
        Some(days) => (days <= WARNING_DAYS).then(|| format!("expires within {days} days")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_starts_thirty_days_ahead() {
        let texts = [30 * DAY_S + 1, 30 * DAY_S, DAY_S].map(|left| warning(100 + left, 100));
        assert_eq!(texts, [None, Some("expires within 30 days".into()), Some("expires within a day".into())]);
        assert_eq!(warning(99, 100).as_deref(), Some("has expired"));
    }
}
