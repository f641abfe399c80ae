//! Asks which process answers at an address (S50, running copies).

use bytes::Bytes;
use prost::Message;
use tokio::time::timeout;

use super::dial;
use crate::transport::connection::connect::{DialTimeouts, connect};
use crate::transport::protocol::limits;
use crate::transport::protocol::methods::PEER;
use crate::transport::state::shared::TransportShared;
use crate::wire::{Hello, PROTOCOL_VERSION, Welcome};

/// Returns the `Hello` of the node at `addr`, or `None` if no node responds in time.
///
/// The handshake is addressed to no node. The node rejects it with its own `Hello`, and acts on nothing in it.
pub async fn identify(shared: &TransportShared, addr: &str) -> Option<Hello> {
    let config = &shared.config;
    let ask = async {
        let channel = connect(addr, &shared.names, DialTimeouts::from(config), shared.dialling().await).await.ok()?;
        let hello = Hello { version: PROTOCOL_VERSION, node_id: config.node_id, to: 0, ..Hello::default() };
        let body = tokio_stream::once(Bytes::from(hello.encode_to_vec()));
        let mut answers = dial::open(channel, PEER, body, config.hello_timeout).await.ok()?;
        let welcome = answers.message().await.ok()??;
        limits::decode::<Welcome>(&welcome).ok()?.hello
    };
    timeout(config.hello_timeout, ask).await.ok()?
}
