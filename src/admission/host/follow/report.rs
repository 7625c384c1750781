//! Reports to the servers that this client agent has completed a step of a rotation.
//!
//! Gossip would carry each report to every host, which would have to verify it. It is therefore used only if a server does not
//! confirm the report.

use std::collections::BTreeSet;

use tokio::{sync::watch, time::sleep};

use crate::{
    decide::progress::{Progress, Stage, TAG},
    host::fetch::Fetcher,
};
use lictor_io::pace::STEADY;

/// Reports each number in `completed`, which is `None` outside a rotation. Returns once its sender is gone.
pub(super) async fn report(fetcher: Fetcher, mut completed: watch::Receiver<Option<u64>>) {
    let mut has_tag = false;
    loop {
        let number = *completed.borrow_and_update();
        match number {
            Some(number) => tokio::select! {
                () = async {
                    report_to_servers(&fetcher, number).await;
                    has_tag = true;
                    set_tag(&fetcher, Some(Progress { number, stage: Stage::Complete })).await;
                } => {}
                Ok(()) = completed.changed() => continue,
            },
            None if std::mem::take(&mut has_tag) => set_tag(&fetcher, None).await,
            None => {}
        }
        if completed.changed().await.is_err() {
            return;
        }
    }
}

/// Reports to each living server, because any of them may lead next. Returns only if one does not confirm the report.
async fn report_to_servers(fetcher: &Fetcher, number: u64) {
    let mut confirmed = BTreeSet::new();
    loop {
        // A server forgets the reports when it restarts.
        let current =
            fetcher.living_servers().filter_map(|server| Some((server.rpc_address()?, server.generation)));
        let current = BTreeSet::from_iter(current);
        let servers = Vec::from_iter(current.difference(&confirmed).map(|(server, _)| *server));
        if !fetcher.report(&servers, number).await {
            return;
        }
        confirmed = current;
        sleep(STEADY).await;
    }
}

/// Sets the tag, as soon as the other tags leave enough space.
async fn set_tag(fetcher: &Fetcher, progress: Option<Progress>) {
    let text = || progress.map(|progress| progress.to_string().into());
    while let Ok(Err(_)) = fetcher.context.pool.set_tag(TAG.into(), text()).await {
        sleep(STEADY).await;
    }
}
