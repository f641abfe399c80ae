//! A channel whose responses cannot make tonic panic. tonic assumes that one header holds valid base64, but a
//! server can put anything there, so that header is removed.

use std::future::Future;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

const DETAILS: &str = "grpc-status-details-bin";

/// The channel of every connection that this library opens.
#[derive(Clone)]
pub struct SanitizedChannel {
    pub(in crate::transport) channel: Channel,
    /// The liveness of its only socket.
    pub(in crate::transport) socket: Weak<()>,
}

impl SanitizedChannel {
    /// Whether the connection is open, as far as is known. A channel never reconnects.
    pub fn is_connected(&self) -> bool {
        self.socket.strong_count() > 0
    }
}

impl Service<http::Request<Body>> for SanitizedChannel {
    type Response = http::Response<SanitizedBody>;
    type Error = tonic::transport::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answer = self.channel.call(request);
        Box::pin(async move {
            let mut answer = answer.await?;
            answer.headers_mut().remove(DETAILS);
            Ok(answer.map(SanitizedBody))
        })
    }
}

pub struct SanitizedBody(Body);

impl http_body::Body for SanitizedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.0).poll_frame(cx).map(|frame| {
            frame.map(|frame| {
                frame.map(|mut frame| {
                    if let Some(trailers) = frame.trailers_mut() {
                        trailers.remove(DETAILS);
                    }
                    frame
                })
            })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
