//! Reads the status from an agent, or computes it if the agent does not serve it.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;

use crate::client::Client;
use lictor_client::{
    ClientError, Request,
    status::{Fetched, GatherError, ITEMS, Problem, Source, Status, gather},
};

/// Why there is no status.
pub enum ReadError {
    /// Too few servers have met to create the datacenter.
    NoDatacenter { expected: usize, found: usize },
    /// A request has failed. The problems of the agent may be the reason.
    Unreadable { cause: ClientError, problems: Vec<Problem> },
}

/// Timeout of the request for the problems of an agent that has no status. It may need a server to check the token.
const PROBLEMS_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn read(client: &Client) -> Result<Status, ReadError> {
    let result = match client.read(Request::get("/v1/agent/status")).await {
        // The route is blocked, or there is no datacenter yet.
        Err(ClientError::Status(403 | 404 | 503, _)) => {
            Box::pin(gather(client, ITEMS)).await.map(Status::judge)
        }
        result => result.map_err(GatherError::Unreadable),
    };
    match result {
        Ok(status) => Ok(status),
        Err(GatherError::NoDatacenter { expected, found }) => {
            Err(ReadError::NoDatacenter { expected, found })
        }
        Err(GatherError::Unreadable(cause @ ClientError::Failed(_))) => Err(cause.into()),
        Err(GatherError::Unreadable(cause)) => {
            let request = Request::get("/v1/agent/problems").deadline(PROBLEMS_TIMEOUT);
            Err(ReadError::Unreadable { cause, problems: client.read(request).await.unwrap_or_default() })
        }
    }
}

impl From<ClientError> for ReadError {
    fn from(cause: ClientError) -> ReadError {
        ReadError::Unreadable { cause, problems: Vec::new() }
    }
}

impl Source for Client {
    type Error = ClientError;

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        parameters: &[(&'static str, &str)],
        body: String,
        time_limit: Duration,
    ) -> Result<Fetched<T>, ClientError> {
        let request = Request::new(method, path.into()).body(body);
        let request = parameters.iter().fold(request, |request, (name, value)| request.with(name, *value));
        let mut response = Box::pin(self.ok(request.deadline(time_limit))).await?;
        if response.body.is_empty() {
            response.body = "null".into();
        }
        Ok(Fetched { value: response.read()?, is_filtered: response.is_filtered })
    }

    fn status(error: &ClientError) -> StatusCode {
        let code =
            if let ClientError::Status(code, _) = error { StatusCode::from_u16(*code).ok() } else { None };
        code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}
