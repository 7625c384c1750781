//! Fuzz targets for the encryption and the files of gossip. `tests/fuzz/shared/gossip.rs` has that for its messages.

use super::{
    Key, Keyring, Seal, SealSettings,
    identity::Id,
    member_journal,
    seal::Direction,
    wire::{packet::Packet, stream},
};

/// Returns whether the input has the form of a packet. Its broadcasts and its coordinate may still be invalid.
pub fn is_packet(input: &[u8]) -> bool {
    Packet::decode(input, &Id { key: 1, address: ([192, 0, 2, 1], 8301).into(), generation: 1 }).is_ok()
}

/// Returns whether the input has the form of a request.
pub fn is_request(input: &[u8]) -> bool {
    stream::decode::<stream::Request>(input).is_ok()
}

/// Checks that only a member with the key can create packets and chunks, and that it can send any content.
pub fn sealed(input: &[u8]) {
    let settings = SealSettings {
        packets: "p".into(),
        streams: "s".into(),
        verify_incoming: true,
        verify_outgoing: true,
    };
    let seal = |start| Seal::new(&settings, start, Keyring::new(Key::from_bytes(vec![7; 16]).ok()));
    let (mut sender, mut receiver, mut packet) = (seal(1), seal(2), Vec::new());
    sender.seal_packet(input, &mut packet);
    let forged = [&packet[..input.len() % packet.len()], input].concat();
    for bytes in [input, &forged].into_iter().filter(|bytes| **bytes != packet) {
        assert!(receiver.open_packet(&mut bytes.to_vec()).is_err());
        assert!(receiver.open_chunk(&mut Direction::request(), true, &mut bytes.to_vec()).is_err());
    }
    assert_eq!(receiver.open_packet(&mut packet.clone()), Ok(input));
    assert!(receiver.open_packet(&mut packet).is_err(), "a packet is accepted only once");
}

/// Reads the input as the journal of members and as a keyring.
pub fn file(input: &[u8]) -> bool {
    let keyring = Keyring::parse(input).inspect(|keyring| {
        assert!(Keyring::parse(keyring.json().as_bytes()).is_ok_and(|again| again.keys() == keyring.keys()));
    });
    let members = member_journal::read(input).inspect(|(saved, former, damaged)| {
        assert!(saved.peers.len() + former.len() + damaged < input.split(|byte| *byte == b'\n').count());
    });
    keyring.is_ok() || members.is_ok()
}
