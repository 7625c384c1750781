//! Loopback addresses for agents. Each agent has its own, so that all of them can use the default ports.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    sync::Mutex,
};

/// Returns a loopback address that no other running test uses.
pub fn fresh_address() -> Ipv4Addr {
    static UNUSED: Mutex<Vec<Ipv4Addr>> = Mutex::new(Vec::new());
    let mut unused = UNUSED.lock().unwrap();
    if unused.is_empty() {
        let [first, second, third] = fresh_network();
        unused.extend((2..=251).rev().map(|host| Ipv4Addr::new(first, second, third, host)));
    }
    unused.pop().unwrap()
}

/// Returns the first three numbers of loopback addresses that no other running test uses. A socket in that network
/// reserves it until this process ends.
pub fn fresh_network() -> [u8; 3] {
    static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    loop {
        let (second, third) = (fastrand::u8(16..255), fastrand::u8(..));
        match UdpSocket::bind((Ipv4Addr::new(127, second, third, 254), 8599)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
            // A new network namespace has no addresses yet, and needs no reservation.
            socket => RESERVED.lock().unwrap().extend(socket),
        }
        return [127, second, third];
    }
}
