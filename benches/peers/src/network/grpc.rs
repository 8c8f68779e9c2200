//! Unary gRPC calls directly on HTTP/2.
//!
//! A full gRPC stack would take more of the CPU time that the generator shares with etcd.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request, Uri, header};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::tls::Tls;

/// A message follows a flag for compression and its length.
const PREFIX_BYTES: usize = 5;

/// The receive window, large enough that flow control never delays an answer.
const WINDOW_BYTES: u32 = 16 << 20;

/// One HTTP/2 connection.
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    authority: Authority,
}

impl Channel {
    pub(crate) async fn connect(address: SocketAddr, tls: Option<&Tls>) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, scheme) = match tls {
            Some(tls) => {
                let stream = tls.connector.connect(address.ip().into(), stream).await?;
                (handshake(stream).await?, Scheme::HTTPS)
            }
            None => (handshake(stream).await?, Scheme::HTTP),
        };
        Ok(Self { sender, scheme, authority: address.to_string().parse()? })
    }

    pub(super) async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        message: impl Message,
    ) -> Result<R> {
        let uri = Uri::builder()
            .scheme(self.scheme.clone())
            .authority(self.authority.clone())
            .path_and_query(PathAndQuery::from_static(method));
        let request = Request::post(uri.build()?)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        let mut body = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        body.put_u8(0);
        body.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut body)?;
        let (response, mut stream) =
            self.sender.clone().ready().await?.send_request(request, false)?;
        stream.send_data(body.freeze(), true)?;

        let (head, mut stream) = response.await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(data) = stream.data().await.transpose()? {
            stream.flow_control().release_capacity(data.len())?;
            body.put(data);
        }
        // An error without a message has its status in the headers.
        check_status(&stream.trailers().await?.unwrap_or(head.headers))?;
        ensure!(body.len() >= PREFIX_BYTES, "the answer to {method} has no message");
        Ok(R::decode(body.freeze().split_off(PREFIX_BYTES))?)
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Bytes>> {
    let (sender, connection) = h2::client::Builder::new()
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_window_size(WINDOW_BYTES)
        .handshake(stream)
        .await?;
    // An error of the connection also fails its calls.
    tokio::spawn(connection);
    Ok(sender)
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let status = headers.get("grpc-status").context("the answer has no gRPC status")?;
    if status != "0" {
        let message = headers.get("grpc-message").and_then(|message| message.to_str().ok());
        bail!("gRPC status {status:?}: {}", message.unwrap_or_default());
    }
    Ok(())
}
