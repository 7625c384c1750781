//! Delays the new certificates of a rotation until the new gossip key is in use.
//!
//! A host without that key leaves DNS, while a former certificate still works. Slow servers must therefore hand out the key first.

use tokio::time::{sleep, timeout};

use crate::{
    context::Context,
    host::{credentials::HostCredentials, key_wait::WAIT_MAX},
};
use lictor_catalog::RotationStep;
use lictor_gossip::Kind;
use lictor_io::pace::STEADY;
use lictor_rpc::KeyStep;

/// Returns once this agent may replace a certificate of the former authority.
pub(super) async fn wait_for_turn(context: &Context, credentials: &HostCredentials) {
    if !context.is_in_fleet() || !is_key_spreading(credentials) {
        return;
    }
    let key_is_used = async {
        while is_key_spreading(credentials) {
            sleep(STEADY).await;
        }
    };
    let _servers_may_be_gone = timeout(WAIT_MAX, key_is_used).await;
    sleep(context.cluster.rpc().spread()).await;
}

fn is_key_spreading(credentials: &HostCredentials) -> bool {
    let (keys, step) = credentials.key_progress(Kind::Lan);
    credentials.stored().secrets.as_ref().is_some_and(|secrets| {
        let is_used = keys == secrets.lan_keys && step >= KeyStep::Use;
        secrets.are_managed && secrets.rotation.step == RotationStep::Replace && !is_used
    })
}
