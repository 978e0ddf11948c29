//! A minimal gRPC client. It shares the machine with the servers, so it does as little as possible.

use bytes::{BufMut as _, Bytes};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::http::{HeaderMap, HeaderValue, Request, Uri, header};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::Result;

/// The bytes before a message: whether it is compressed, and its length.
const HEAD_LEN: usize = 5;
const WINDOW_LEN: u32 = 4 << 20;

/// A method with its encoded request.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    path: &'static str,
    body: Bytes,
}

impl Call {
    pub(crate) fn new(path: &'static str, request: &impl Message) -> Self {
        let message = request.encode_to_vec();
        let mut body = Vec::with_capacity(HEAD_LEN + message.len());
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put_slice(&message);
        Self { path, body: body.into() }
    }

    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Connection(h2::client::SendRequest<Bytes>);

impl Connection {
    pub(crate) async fn open(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Self> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_LEN).initial_connection_window_size(WINDOW_LEN);
        let (sender, connection) = builder.handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Returns the encoded answer. Any status but OK is an error.
    pub(crate) async fn send(&self, Call { path, body }: Call) -> Result<Bytes> {
        let uri = Uri::builder().scheme(Scheme::HTTPS).authority(Authority::from_static("localhost"));
        let request = Request::post(uri.path_and_query(PathAndQuery::from_static(path)).build()?)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"));
        let (response, mut stream) = self.0.clone().ready().await?.send_request(request.body(())?, false)?;
        stream.send_data(body, true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut answer = Vec::new();
        while let Some(part) = body.data().await.transpose()? {
            body.flow_control().release_capacity(part.len())?;
            answer.extend_from_slice(&part);
        }
        check_status(path, &body.trailers().await?.unwrap_or(head.headers))?;
        Ok(Bytes::from(answer).slice(HEAD_LEN..))
    }

    pub(crate) async fn call<T: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<T> {
        Ok(T::decode(self.send(Call::new(path, request)).await?)?)
    }
}

fn check_status(path: &str, headers: &HeaderMap) -> Result<()> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status") {
        "0" => Ok(()),
        code => Err(format!("{path}: status {code}: {}", text("grpc-message").replace("%20", " ")).into()),
    }
}

pub(crate) async fn tcp(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
