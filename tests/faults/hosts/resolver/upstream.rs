//! The name server of a company. The first label of a name says how badly it is served.

use std::{
    io::{Read, Write},
    net::{TcpListener, UdpSocket},
    thread,
    time::Duration,
};

/// Serves an address until the test program ends.
pub fn start(address: &str, has_udp: bool) {
    let tcp = TcpListener::bind((address, 53)).unwrap();
    thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            thread::spawn(move || {
                let mut length = [0; 2];
                while stream.read_exact(&mut length).is_ok() {
                    let mut query = vec![0; u16::from_be_bytes(length).into()];
                    if let Some(response) = stream.read_exact(&mut query).ok().and_then(|()| respond(&query))
                    {
                        let _has_gone = stream
                            .write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat());
                    }
                }
            });
        }
    });
    let udp = UdpSocket::bind((address, 53)).unwrap();
    thread::spawn(move || {
        let mut query = [0; 1500];
        while let Ok((length, client)) = udp.recv_from(&mut query) {
            let udp = udp.try_clone().unwrap();
            thread::spawn(move || {
                respond(&query[..length]).filter(|_| has_udp).map(|response| udp.send_to(&response, client))
            });
        }
    });
}

#[allow(clippy::disallowed_methods, reason = "the delay is the behavior of this server")]
fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let end = 12 + query[12..].iter().position(|byte| *byte == 0)? + 5;
    let name = String::from_utf8_lossy(&query[12..end - 5]).to_lowercase();
    match name.get(1..=usize::from(query[12])).unwrap_or_default() {
        "slow" => thread::sleep(Duration::from_millis(400)),
        "very-slow" => thread::sleep(Duration::from_secs(3)),
        "no-edns" if query.len() > end => return None,
        "no-options" if query.len() > end + 11 => return None,
        "no-ad" if query[3] & 0x20 != 0 => return None,
        "dead" => return None,
        _ => {}
    }
    let exists =
        name.ends_with("corp") || name.ends_with("example\x03com") || name.starts_with("\x011\x010\x0298");
    let data: &[u8] = match query[end - 3] {
        1 if exists => &[192, 0, 2, 9],
        12 if exists => b"\x03oak\x04corp\0",
        _ => &[],
    };
    let header = [0x81, if exists { 0x80 } else { 0x83 }, 0, 1, 0, (!data.is_empty()).into(), 0, 0, 0, 0];
    let mut response = [&query[..2], &header, &query[12..end]].concat();
    if !data.is_empty() {
        response.extend([0xc0, 12, 0, query[end - 3], 0, 1, 0, 0, 0, 0, 0, data.len() as u8]);
        response.extend(data);
    }
    Some(response)
}
