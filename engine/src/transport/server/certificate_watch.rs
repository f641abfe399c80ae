//! Notices changed certificate and secret files. Reports when a node's certificate expires, and warns before it does.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::config::TlsFiles;
use crate::transport::state::shared::TransportShared;
use crate::transport::tls::LOOK;
use crate::transport::tls::expiry::PathExpiry;

/// A node that makes no new connections notices renewed files only through this check.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the node stops, and logs at most one warning for each number of days left.
pub async fn watch(shared: Arc<TransportShared>) {
    let Some(tls) = &shared.config.tls else { return };
    let mut stop = shared.stop.clone();
    // A removed secret must close its connections promptly.
    let interval = if tls.has_credential_file() { LOOK } else { CHECK_INTERVAL };
    let mut warned = Vec::new();
    loop {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let expiry = shared.report_expiry().zip(tls.files());
        let due = expiry.map(|(path, files)| warnings(&path, files, now)).unwrap_or_default();
        for message in due.iter().filter(|message| !warned.contains(*message)) {
            shared.log(slog::Level::Warning, message.clone());
        }
        warned = due;
        tokio::select! {
            () = tokio::time::sleep(interval) => drop(shared.accepting().await),
            () = async { drop(stop.wait_for(|stop| *stop).await) } => return,
        }
    }
}

fn warnings(path: &PathExpiry, files: &TlsFiles, now: u64) -> Vec<String> {
    let of_chain = path.warning(now).map(|text| {
        format!("the certificate {} {text}; renew it, because new connections fail without it", files.cert.display())
    });
    let of_ca = path.ca.as_ref().and_then(|ca| {
        Some(format!(
            "the certificate of the CA {} in {} {}; connections between nodes and clients do not check that, but other \
             tools do, so replace the CA",
            ca.name,
            files.ca.display(),
            ca.warning(now)?
        ))
    });
    of_chain.into_iter().chain(of_ca).collect()
}
