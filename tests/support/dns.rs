//! Sends DNS queries.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};

use super::{
    system::{TcpStream, UdpSocket},
    wait::DEADLINE,
};

pub fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

/// Returns a query with EDNS, as most resolvers send it.
pub fn query_with_edns(name: &str, kind: RecordType) -> Message {
    let (mut query, mut edns) = (query(name, kind), Edns::new());
    edns.set_max_payload(1232);
    query.set_edns(edns);
    query
}

/// Returns the bytes of a query for a name without a final dot. It is much faster than [`query`].
pub fn query_packet(id: u16, name: &str, kind: u16) -> Vec<u8> {
    let mut packet = [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in name.split('.') {
        packet.push(label.len() as u8);
        packet.extend_from_slice(label.as_bytes());
    }
    packet.push(0);
    packet.extend_from_slice(&kind.to_be_bytes());
    packet.extend_from_slice(&[0, 1]);
    packet
}

/// Returns a message with its length, as it is sent over TCP.
pub fn framed(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u16).to_be_bytes(), message].concat()
}

/// Sends a DNS query over UDP and returns the response.
pub fn ask(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    exchange_udp(server, &query(name, kind), DEADLINE).unwrap()
}

pub fn ask_with_edns(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    exchange_udp(server, &query_with_edns(name, kind), DEADLINE).unwrap()
}

/// Like [`ask`], for a server that may be killed before it responds.
pub fn try_ask(server: SocketAddr, name: &str, kind: RecordType) -> io::Result<Message> {
    exchange_udp(server, &query(name, kind), Duration::from_secs(5))
}

pub fn ask_tcp(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    exchange_tcp(server, &query(name, kind).to_vec().unwrap(), DEADLINE).unwrap()
}

pub fn exchange_udp(server: SocketAddr, query: &Message, wait: Duration) -> io::Result<Message> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(wait))?;
    socket.connect(server)?;
    socket.send(&query.to_vec().unwrap())?;
    let mut packet = vec![0; 65535];
    let length = socket.recv(&mut packet)?;
    Ok(Message::from_vec(&packet[..length]).unwrap())
}

pub fn exchange_tcp(server: SocketAddr, packet: &[u8], wait: Duration) -> io::Result<Message> {
    let mut stream = TcpStream::connect_timeout(&server, wait)?;
    stream.set_read_timeout(Some(wait))?;
    stream.write_all(&framed(packet))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(Message::from_vec(&response).unwrap())
}

/// Returns whether a response has the extended error "Stale Answer" or "Stale NXDOMAIN Answer".
pub fn is_stale(message: &Message) -> bool {
    let options = message.edns.iter().flat_map(|edns| edns.options().as_ref());
    let mut errors = options.filter(|(code, _)| u16::from(*code) == 15);
    errors.any(|(_, option)| Vec::<u8>::try_from(option).is_ok_and(|ede| matches!(ede[..2], [0, 3 | 19])))
}
