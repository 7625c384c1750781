//! Builds requests to an agent.

use std::{
    cell::Cell,
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    Method,
    body::{Body, Frame, SizeHint},
};
use url::form_urlencoded;

/// Timeout of a request that does not set its own.
pub const DEADLINE: Duration = Duration::from_secs(60);
/// Time for the response after the maximum wait of a blocking query. Servers add up to 1/16 to that wait.
const WAIT_MARGIN: Duration = Duration::from_secs(20);

/// Gets the size of each piece of a body that is sent.
type Progress = Box<dyn FnMut(u64) + Send>;

/// Name and value of a query parameter.
pub type Pair = (&'static str, String);

pub struct Request {
    pub method: Method,
    pub path: String,
    query: Vec<Pair>,
    body: Bytes,
    pub deadline: Duration,
    /// Whether the request uses `admin.token`, if this host has it and the user has chosen no token.
    pub is_for_administrator: bool,
    /// Whether a refusal is an ordinary answer, which needs no advice about the token.
    pub expects_refusal: bool,
    progress: Cell<Option<Progress>>,
}

impl Request {
    /// Adds the parameter `force` if `is_forced` is set.
    pub fn forced(self, is_forced: bool) -> Request {
        if is_forced { self.with("force", "1") } else { self }
    }

    pub fn get(path: impl Into<String>) -> Request {
        Request::new(Method::GET, path.into())
    }

    pub fn put(path: impl Into<String>) -> Request {
        Request::new(Method::PUT, path.into())
    }

    pub fn post(path: impl Into<String>) -> Request {
        Request::new(Method::POST, path.into())
    }

    pub fn delete(path: impl Into<String>) -> Request {
        Request::new(Method::DELETE, path.into())
    }

    pub fn new(method: Method, path: String) -> Request {
        Request {
            method,
            path,
            query: Vec::new(),
            body: Bytes::new(),
            deadline: DEADLINE,
            is_for_administrator: false,
            expects_refusal: false,
            progress: Cell::new(None),
        }
    }

    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Request {
        self.query.push((name, value.into()));
        self
    }

    /// Adds a parameter for each value. There may be none.
    pub fn with_any<V: Into<String>>(
        self,
        name: &'static str,
        values: impl IntoIterator<Item = V>,
    ) -> Request {
        values.into_iter().fold(self, |request, value| request.with(name, value))
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Request {
        self.body = body.into();
        self
    }

    /// Calls a function with the size of each piece of the body that is sent.
    pub fn on_progress(self, progress: impl FnMut(u64) + Send + 'static) -> Request {
        self.progress.set(Some(Box::new(progress)));
        self
    }

    pub fn for_administrator(self) -> Request {
        Request { is_for_administrator: true, ..self }
    }

    pub fn expect_refusal(self) -> Request {
        Request { expects_refusal: true, ..self }
    }

    pub fn deadline(mut self, deadline: Duration) -> Request {
        self.deadline = deadline;
        self
    }

    /// Turns the request into a blocking query: the response comes when the data is newer than `index`, or
    /// after `wait`. If `index` is 0, it comes at once.
    pub fn newer_than(self, index: u64, wait: Duration) -> Request {
        if index == 0 {
            return self;
        }
        let deadline = wait + wait / 16 + WAIT_MARGIN;
        let wait = format!("{}ms", wait.as_millis());
        self.with("index", index.to_string()).with("wait", wait).deadline(deadline)
    }

    pub(super) fn upload(&self) -> Upload {
        Upload { rest: self.body.clone(), progress: self.progress.take() }
    }

    /// Returns the query string with the parameters of this request and `common_parameters`. Reads also get
    /// `read_parameters`, unless they must be consistent.
    pub(super) fn query(&self, common_parameters: &[Pair], read_parameters: &[Pair]) -> String {
        // A consistent read must not allow stale data.
        let allows_stale =
            self.method == Method::GET && !self.query.iter().any(|(name, _)| *name == "consistent");
        let read_parameters = read_parameters.iter().filter(|_| allows_stale);
        let mut pairs: Vec<_> = common_parameters.iter().chain(read_parameters).chain(&self.query).collect();
        if pairs.is_empty() {
            return String::new();
        }
        pairs.sort_by_key(|(name, _)| *name);
        let mut query = form_urlencoded::Serializer::for_suffix(String::from("?"), 1);
        pairs.into_iter().for_each(|(name, value)| {
            query.append_pair(name, value);
        });
        query.finish()
    }
}

/// The body of a request. It is sent in pieces, so that the progress can be shown.
pub struct Upload {
    rest: Bytes,
    progress: Option<Progress>,
}

const PIECE_BYTES: usize = 64 * 1024;

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.rest.is_empty() {
            self.progress = None;
            return Poll::Ready(None);
        }
        let length = self.rest.len().min(PIECE_BYTES);
        let piece = self.rest.split_to(length);
        self.progress.iter_mut().for_each(|progress| progress(piece.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
