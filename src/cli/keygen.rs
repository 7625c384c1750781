//! `lictor keygen`: prints a new encryption key for gossip.

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::rand::{SecureRandom, SystemRandom};

use super::{
    failure::{Failure, Outcome},
    output::print,
};

const KEY_BYTES: usize = 32;

pub fn keygen() -> Outcome {
    let mut key = [0; KEY_BYTES];
    let drawn = SystemRandom::new().fill(&mut key);
    drawn.map_err(|_| Failure::new("Error reading random data: the system gives none"))?;
    print(BASE64_STANDARD.encode(key))
}
