//! A webhook that records the messages of watches. It works with real agents and in the simulator.

use std::{
    fmt,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::Value;

use super::{
    poll,
    system::{TcpListener, TcpStream, thread},
};

/// The secret in the path of the URL.
pub const SECRET: &str = "k3y-of-the-hook";
/// Longest wait for a message. A host that was shut down is reported only after five minutes.
const MESSAGE_DEADLINE: Duration = Duration::from_secs(8 * 60);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The receiver. It stops when this is dropped.
pub struct Webhook {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    thread: Option<thread::JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    messages: Vec<Value>,
    refusal: Option<u16>,
    /// The status for a body above a size.
    size_limit: Option<(usize, u16)>,
    has_ended: bool,
}

impl Webhook {
    pub fn start() -> Webhook {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let thread = thread::spawn(move || {
            while !shared.lock().unwrap().has_ended {
                let (stream, _) = listener.accept().unwrap();
                let _sender_may_have_died = serve(stream, &shared);
            }
        });
        Webhook { address, state, thread: Some(thread) }
    }

    pub fn url(&self) -> String {
        format!("http://{}/hooks/{SECRET}", self.address)
    }

    /// Returns the HCL for a status watch that posts to this webhook.
    pub fn status_watch(&self) -> String {
        self.watch(r#"type = "status""#)
    }

    /// Returns the HCL for a watch with these keys that posts to this webhook.
    pub fn watch(&self, keys: &str) -> String {
        let url = self.url();
        format!(
            r#"watches = [{{ {keys}, handler_type = "http", http_handler_config {{ path = "{url}" }} }}]"#
        )
    }

    /// Refuses messages with this HTTP status from now on. `None` accepts them again.
    pub fn refuse_with(&self, status: Option<u16>) {
        self.state.lock().unwrap().refusal = status;
    }

    /// Refuses each body of more than `bytes_max` with this HTTP status from now on.
    pub fn refuse_above(&self, bytes_max: usize, status: u16) {
        self.state.lock().unwrap().size_limit = Some((bytes_max, status));
    }

    /// Returns the accepted messages.
    pub fn messages(&self) -> Vec<Value> {
        self.state.lock().unwrap().messages.clone()
    }

    /// Returns the changes in all accepted messages, such as `+down web` for a start and `-node ash` for an end.
    pub fn changes(&self) -> Vec<String> {
        self.messages().iter().flat_map(changes_of).collect()
    }

    /// Returns how often a change has arrived.
    pub fn count(&self, change: &str) -> usize {
        self.changes().iter().filter(|found| *found == change).count()
    }

    /// Waits for the first message with this change, and returns it.
    #[track_caller]
    pub fn wait_for(&self, change: &str) -> Value {
        let find =
            || self.messages().into_iter().find(|message| changes_of(message).contains(&change.into()));
        assert!(poll(MESSAGE_DEADLINE, &mut || find().is_some()), "no message has {change}: {self:?}");
        find().unwrap()
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_list().entries(self.messages().iter().map(|message| message["text"].as_str())).finish()
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.state.lock().unwrap().has_ended = true;
        // A connection wakes the thread.
        drop(TcpStream::connect(self.address));
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}

fn changes_of(message: &Value) -> Vec<String> {
    let mut changes = Vec::new();
    for (sign, list) in [('+', "Failing"), ('-', "Resolved")] {
        for item in message[list].as_array().into_iter().flatten() {
            let kind = if item["Kind"] == "problem" { "Code" } else { "Kind" };
            let mut words = Vec::from([kind, "Service", "Node"].map(|key| item[key].as_str().unwrap()));
            words.retain(|word| !word.is_empty());
            changes.push(format!("{sign}{}", words.join(" ")));
        }
    }
    changes
}

/// Answers one request. The response repeats the secret, as the error page of a real receiver may.
fn serve(stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length =
        head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;

    // Any other path has a sign-in page, to which redirects lead.
    let mut status = 200;
    // A request to a proxy has the whole URL.
    if head
        .first()
        .is_some_and(|line| line.starts_with("POST ") && line.contains(&format!("/hooks/{SECRET} ")))
    {
        let mut state = state.lock().unwrap();
        let too_large = state.size_limit.filter(|(bytes_max, _)| body.len() > *bytes_max);
        match state.refusal.or(too_large.map(|(_, status)| status)) {
            Some(refusal) => status = refusal,
            None => state.messages.push(serde_json::from_slice(&body)?),
        }
    }
    let length = SECRET.len();
    let response =
        format!("HTTP/1.1 {status} Done\r\nLocation: /sign-in\r\nContent-Length: {length}\r\n\r\n{SECRET}");
    reader.get_mut().write_all(response.as_bytes())
}
