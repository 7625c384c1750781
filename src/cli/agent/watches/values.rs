//! Runs the handler of a watch with each new value. This covers all types except `status`.

use std::{cell::Cell, time::Duration};

use super::{
    context::{Context, warn_if_hidden},
    handler::{self, Input},
};
use crate::{
    catalog::watch::Changes,
    client::{Client, Visibility},
};
use lictor_client::ClientError;
use lictor_config::Watch;

/// Maximum run time of a program. It is then killed, because its watch cannot report changes while it runs.
const PROGRAM_LIMIT: Duration = Duration::from_secs(600);

/// Never returns.
pub async fn run(context: &Context, watch: &Watch, client: &Client) {
    let was_denied = Cell::new(false);
    let report = |error: &ClientError, failures: u32, _| {
        let is_denied = matches!(error, ClientError::Status(403, _));
        if is_denied && !was_denied.replace(true) {
            tracing::warn!(%error, watch = %watch.target, "access control denies a watch; give the watch a token that may read its value");
        } else if failures == 1 {
            tracing::warn!(%error, watch = %watch.target, "failed to read the value of a watch; retrying");
        }
    };
    let mut changes = Changes::new(client, &watch.target);
    let mut visibility = Visibility::Complete;
    let mut tokens = context.cluster.tokens().subscribe();
    let mut token = context.token(watch);
    loop {
        client.use_token(&token.0);
        let after_read = || {
            was_denied.set(false);
            warn_if_hidden(&watch.target, client.visibility(), &mut visibility);
        };
        let new_token = async { while context.token(watch) == token && tokens.changed().await.is_ok() {} };
        let (value, index) = tokio::select! {
            biased;
            () = new_token => {
                token = context.token(watch);
                changes.read_at_once();
                continue;
            }
            change = changes.next(report, after_read) => change,
        };
        let input = Input { json: value, index, program_limit: PROGRAM_LIMIT, follows_redirects: true };
        match handler::run(&watch.handler, input, &context.trust).await {
            Ok(output) => tracing::debug!(watch = %watch.target, output, "watch handler completed"),
            Err(error) => {
                tracing::error!(watch = %watch.target, error = error.with_output(), "watch handler failed")
            }
        }
    }
}
