//! `lictor keygen`: prints a new encryption key for gossip.

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::rand::{SecureRandom, SystemRandom};

use crate::{
    failure::{Failure, Outcome},
    output::print,
};

const KEY_BYTES: usize = 32;

pub fn keygen() -> Outcome {
    print(new_key().map_err(Failure::new)?)
}

fn new_key() -> Result<String, &'static str> {
    let mut key = [0; KEY_BYTES];
    SystemRandom::new().fill(&mut key).map_err(|_| "Error reading random data: the system gives none")?;
    Ok(BASE64_STANDARD.encode(key))
}
