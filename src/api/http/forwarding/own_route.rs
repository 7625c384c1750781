//! Handles the requests that this agent sends to one route that it already knows.

use std::sync::Arc;

use bytes::Bytes;

use super::{forward::into_parts, relay};
use crate::http::{
    request::{Api, Call, new_call::call_again},
    response::HttpError,
    routing::Route,
};
use lictor_cluster::{
    Sender,
    requests::own_request::{RequestError, Routes},
};
use lictor_rpc::{HttpRequest, HttpResponse, Pending, Pieces};

/// A route of this agent. With it, a handler calls another one without depending on the table of all routes.
pub struct OwnRoute<'a> {
    pub api: &'a Arc<Api>,
    pub route: &'static Route,
}

impl Routes for OwnRoute<'_> {
    fn answer(
        &self,
        head: HttpRequest,
        body: Bytes,
    ) -> Pending<Result<(HttpResponse, Pieces), RequestError>> {
        let call = call_again(self.api, self.route, &head);
        let work = call.map(|call| relay::handle(self.route, Call { body, ..call }, Sender::Client, || head));
        Box::pin(async move { Ok(into_parts(work?.await?.into_response(false).await)) })
    }
}

impl From<HttpError> for RequestError {
    fn from(HttpError { status, text, kind, .. }: HttpError) -> RequestError {
        RequestError { status, kind, text, is_response: false }
    }
}
