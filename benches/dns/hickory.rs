//! A minimal handler on hickory-server. It looks up prepared records, so every real handler would cost more.

use std::{collections::HashMap, io, net::Ipv4Addr, pin::Pin, thread};

use hickory_proto::{
    op::{Header, HeaderCounts, Message, Metadata},
    rr::{LowerName, RecordType},
};
use hickory_server::{
    net::runtime::Time,
    server::{Request, RequestHandler, ResponseHandler, ResponseInfo},
    zone_handler::MessageResponseBuilder,
};
use lictor_dns::{CatalogState, Responder, Settings, StaticZones, View};

use crate::{
    cases::{CASES, CLIENT, catalog},
    support::Outcome,
};

/// The responses of lictor, by the name, the type, and whether the query has EDNS.
struct Handler(HashMap<(LowerName, RecordType, bool), Message, ahash::RandomState>);

/// Answers all cases on one thread until the process is killed.
pub fn serve(arguments: &[&str]) -> Outcome<()> {
    let [port] = arguments else { return Err("hickory PORT".into()) };
    let port: u16 = port.parse()?;
    let (catalog, settings, zones) = (catalog(), Settings::default(), StaticZones::default());
    let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
    let (mut handler, mut responder) = (Handler(HashMap::default()), Responder::new(7));
    for packet in CASES.iter().filter(|case| !case.stale).flat_map(|case| case.questions()) {
        let mut response = Vec::new();
        responder.respond(&view, &CLIENT, &packet, &mut response);
        let response = Message::from_vec(&response)?;
        let query = &response.queries[0];
        let key = (LowerName::new(query.name()), query.query_type(), response.edns.is_some());
        handler.0.insert(key, response);
    }
    let run = move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let mut server = hickory_server::Server::new(handler);
            server.register_socket(tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).await?);
            server.block_until_done().await.map_err(io::Error::other)
        })
    };
    // `benches/dns.sh` measures the threads with such a name.
    let thread = thread::Builder::new().name("dns-hickory".into()).spawn(run)?;
    Ok(thread.join().map_err(|_| "the server has panicked")??)
}

impl RequestHandler for Handler {
    /// This is the signature that `async_trait` gives the method.
    fn handle_request<'handler, 'request, 'future, R, T>(
        &'handler self,
        request: &'request Request,
        mut responses: R,
    ) -> Pin<Box<dyn Future<Output = ResponseInfo> + Send + 'future>>
    where
        R: ResponseHandler + 'future,
        T: Time + 'future,
        'handler: 'future,
        'request: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let mut metadata = Metadata::response_from_request(&request.metadata);
            metadata.authoritative = true;
            let unanswered = ResponseInfo::from(Header { metadata, counts: HeaderCounts::default() });
            let Ok(info) = request.request_info() else { return unanswered };
            let key = (info.query.name().clone(), info.query.query_type(), request.edns.is_some());
            let Some(Message { answers, additionals, edns, .. }) = self.0.get(&key) else {
                return unanswered;
            };
            let builder = MessageResponseBuilder::new(&request.queries, edns.as_ref());
            let response = builder.build(metadata, answers, [], [], additionals);
            responses.send_response(response).await.unwrap_or(unanswered)
        })
    }
}
