//! Host name resolution, with a cache. Lookups run independently of the connections that need them.
//!
//! The system resolver tries the next name server only after a timeout (5 seconds, see resolv.conf(5)), which is
//! longer than the connect timeout. A lookup therefore continues after its caller has given up. The result is
//! cached for the next caller, and is reused while the name servers do not respond.
//!
//! Invariant: at most one lookup runs per name, so unresponsive name servers block only one thread per name.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::dial_any::{LastReached, dial_any, open_tcp};
use crate::sys::locks::lock;
use crate::transport::types::unreachable::Unreachable;

/// How long a cached result is used without a new lookup.
const FRESH: Duration = Duration::from_secs(5);

/// The cache size at which stale names are evicted.
const MANY: usize = 1024;

/// The outcome of one look-up, once there is one.
type Outcome = Option<Result<Vec<SocketAddr>, String>>;

#[derive(Default)]
struct Name {
    found: Option<(Instant, Vec<SocketAddr>)>,
    under_way: Option<watch::Receiver<Outcome>>,
    /// The address that last accepted a connection, by port.
    reached: HashMap<u16, LastReached>,
    /// The address that last led to a node that was of no use, by port.
    passed_over: HashMap<u16, SocketAddr>,
}

/// The host names that one node or one client dials, with the addresses that were found.
#[derive(Clone, Default)]
pub struct HostNames {
    cache: Arc<Mutex<HashMap<String, Name>>>,
    /// An address, and the one to dial in its place.
    pub alias: Option<(String, String)>,
}

impl std::fmt::Debug for HostNames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(lock(&self.cache).keys()).finish()
    }
}

impl HostNames {
    /// Returns the address to dial for the node at `addr`.
    pub fn target<'a>(&'a self, addr: &'a str) -> &'a str {
        self.alias.as_ref().filter(|(name, _)| name == addr).map_or(addr, |(_, target)| target)
    }

    /// The addresses of `host`, with port 0. `patience` bounds the wait, not the look-up.
    pub async fn look_up(&self, host: &str, patience: Duration) -> Result<Vec<SocketAddr>, String> {
        let host = host.trim_matches(['[', ']']);
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, 0)]);
        }
        let mut answer = match self.ask(host) {
            Ok(found) => return Ok(found),
            Err(answer) => answer,
        };
        let outcome = match timeout(patience, answer.wait_for(Option::is_some)).await {
            Ok(Ok(outcome)) => outcome.clone().unwrap_or_else(|| Err("the lookup was cancelled".into())),
            Ok(Err(_)) => Err("the lookup was cancelled".into()),
            Err(_) => Err(format!("no response from the name servers within {patience:?}; the lookup continues")),
        };
        outcome.or_else(|why| {
            let before =
                lock(&self.cache).get(host).and_then(|name| name.found.as_ref().map(|(_, found)| found.clone()));
            before.ok_or(why)
        })
    }

    /// Connects to `port` at one of the addresses that were `found` for `host`.
    pub async fn dial(
        &self,
        (host, port): (&str, u16),
        mut found: Vec<SocketAddr>,
        patience: Duration,
    ) -> Result<TcpStream, Unreachable> {
        found.iter_mut().for_each(|addr| addr.set_port(port));
        let before = lock(&self.cache).get(host).and_then(|name| name.reached.get(&port).copied());
        let passed_over = lock(&self.cache).get(host).and_then(|name| name.passed_over.get(&port).copied());
        if let Some(passed_over) = passed_over {
            // Name servers may shuffle the records, but each must get its turn.
            found.sort_by_key(|addr| (*addr <= passed_over, *addr));
        }
        let mut last = before;
        let result = dial_any(found, &mut last, patience, open_tcp).await;
        // An attempt that has learned nothing must not overwrite what a concurrent one has.
        if let (Some(last), Some(name)) = (last.filter(|_| last != before), lock(&self.cache).get_mut(host)) {
            name.reached.insert(port, last);
        }
        result
    }

    /// Makes the next connection to `addr` start with another of its host's addresses than the last one did.
    pub fn prefer_next_record(&self, addr: &str) {
        let Some((host, port)) = self.target(addr).rsplit_once(':') else { return };
        let mut names = lock(&self.cache);
        let (Some(name), Ok(port)) = (names.get_mut(host), port.parse::<u16>()) else { return };
        if let Some(last) = name.reached.remove(&port) {
            name.passed_over.insert(port, last.addr);
        }
    }

    /// Makes `host` resolve to these addresses for longer than a test runs.
    #[cfg(test)]
    pub fn preset(&self, host: &str, addrs: &[IpAddr]) {
        let found = addrs.iter().map(|ip| SocketAddr::new(*ip, 0)).collect();
        lock(&self.cache).entry(host.into()).or_default().found = Some((Instant::now() + FRESH * 100, found));
    }

    /// Returns a fresh cached result, or else the lookup in progress, starting one if necessary.
    fn ask(&self, host: &str) -> Result<Vec<SocketAddr>, watch::Receiver<Outcome>> {
        let mut names = lock(&self.cache);
        if names.len() >= MANY {
            // The names come from the network, so an unbounded cache would let the cluster exhaust this node's
            // memory.
            names.retain(|_, name| name.found.as_ref().is_some_and(|(at, _)| at.elapsed() < FRESH));
        }
        let name = names.entry(host.to_owned()).or_default();
        if let Some((_, found)) = name.found.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return Ok(found.clone());
        }
        // A look-up whose sender is gone has ended, so it is not waited for.
        if let Some(answer) = name.under_way.as_ref().filter(|answer| answer.has_changed().is_ok()) {
            return Err(answer.clone());
        }
        let (tell, answer) = watch::channel(None);
        name.under_way = Some(answer.clone());
        let (names, host) = (self.clone(), host.to_owned());
        tokio::spawn(async move {
            let outcome = match lookup_host((host.as_str(), 0)).await {
                Ok(found) => Ok(found.collect::<Vec<_>>()),
                Err(e) => Err(e.to_string()),
            };
            if let (Ok(found), Some(name)) = (&outcome, lock(&names.cache).get_mut(&host)) {
                name.found = Some((Instant::now(), found.clone()));
            }
            tell.send_replace(Some(outcome));
        });
        Err(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), 0)
    }

    #[tokio::test]
    async fn a_name_is_looked_up_and_an_address_is_not() {
        let names = HostNames::default();
        let found = names.look_up("localhost", Duration::from_secs(60)).await.unwrap();
        assert!(!found.is_empty() && found.iter().all(|addr| addr.ip().is_loopback()), "{found:?}");
        assert_eq!(names.look_up("[::1]", Duration::ZERO).await, Ok(vec![addr("::1")]));
        assert!(names.look_up("no-such-host.invalid", Duration::from_secs(60)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_up_outlives_the_patience_of_who_asked_and_stands_in_while_name_servers_are_silent() {
        let names = HostNames::default();
        let (tell, answer) = watch::channel(None);
        lock(&names.cache).insert("node-1".into(), Name { under_way: Some(answer), ..Name::default() });
        let patience = Duration::from_millis(20);
        let gave_up = names.look_up("node-1", patience).await.unwrap_err();
        assert!(gave_up.contains("lookup continues"), "{gave_up}");
        tell.send_replace(Some(Ok(vec![addr("10.0.0.1")])));
        assert_eq!(names.look_up("node-1", patience).await, Ok(vec![addr("10.0.0.1")]));
        // Long after that, while no name server answers.
        let (_silent, answer) = watch::channel(None);
        let long_ago = Instant::now().checked_sub(FRESH * 2).unwrap();
        let found = Some((long_ago, vec![addr("10.0.0.1")]));
        lock(&names.cache).insert("node-1".into(), Name { found, under_way: Some(answer), ..Name::default() });
        assert_eq!(names.look_up("node-1", patience).await, Ok(vec![addr("10.0.0.1")]));
    }
}
