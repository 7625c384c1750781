//! Reads the whole body of a response.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// Reason why a body was not read to its end.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("length limit exceeded")]
    TooLarge,
    #[error(transparent)]
    Hyper(#[from] hyper::Error),
}

/// Returns the data of a body that has at most `bytes_max` bytes. The caller limits the time.
pub fn read_body(mut body: Incoming, bytes_max: usize) -> BoxFuture<'static, Result<Bytes, BodyError>> {
    Box::pin(async move {
        let mut data = Vec::new();
        while let Some(frame) = body.frame().await {
            let piece = frame?.into_data().unwrap_or_default();
            if piece.len() > bytes_max - data.len() {
                return Err(BodyError::TooLarge);
            }
            data.extend_from_slice(&piece);
        }
        Ok(data.into())
    })
}
