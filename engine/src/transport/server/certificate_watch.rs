//! Reports when a node's certificate expires, and warns in the log before it does.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::transport::state::shared::TransportShared;
use crate::transport::tls::expiry::warning;

/// A node that makes no new connections notices renewed files only through this check.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the node stops, and logs at most one warning for each number of days left.
pub async fn watch(shared: Arc<TransportShared>) {
    let Some(tls) = &shared.config.tls else { return };
    let mut stop = shared.stop.clone();
    let mut warned = None;
    shared.report_expiry();
    loop {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let warning = warning(&tls.expiries(), now);
        if let Some(text) = warning.as_ref().filter(|_| warning != warned) {
            let path = tls.cert_path().display();
            let message = format!("the certificate {path} {text}; renew it, because new connections fail without it");
            shared.log(slog::Level::Warning, message);
        }
        warned = warning;
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => drop(shared.server_config().await),
            () = async { drop(stop.wait_for(|stop| *stop).await) } => return,
        }
    }
}
