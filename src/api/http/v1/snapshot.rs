//! `/v1/snapshot`: saves and restores the whole catalog as an archive.

use hyper::StatusCode;
use tokio::sync::mpsc;

use crate::http::{
    request::Call,
    response::{Body, HttpError, Outcome, Reply},
    routing::{BodyRule, Enterprise, Requirement::Write, Route},
};
use lictor_catalog::acl::Resource;
use lictor_cluster::Repeat;
use lictor_raft::ArchiveForm;

/// Both methods need the highest right, because an archive contains all secrets.
#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/snapshot", &["GET", "PUT"], Write(Resource::Acl), Write(Resource::Acl), Repeat::Never,
        |call| Box::pin(snapshot(call))).rejects(Enterprise::None).body(BodyRule::STREAM),
];

/// Maximum number of received pieces that are waiting to be read.
const PIECES_MAX: usize = 8;

async fn snapshot(call: Call) -> Outcome {
    if call.is_get() { save(call).await } else { restore(call).await }
}

async fn save(call: Call) -> Outcome {
    call.current_catalog()?;
    // lictor's commands send no `User-Agent`, and the released ones read only the plain form.
    let form = if call.has_user_agent { ArchiveForm::Tar } else { ArchiveForm::Plain };
    let archive = call.api.cluster.require_server()?.save(form)?;
    Ok(Reply::new(StatusCode::OK, Body::Archive(archive.pieces))
        .with("x-consul-index", archive.index.max(1))
        .with_contact(call.api.cluster.contact()))
}

/// Restores an archive. After an error the connection is closed, because a part of the archive may be unread.
async fn restore(mut call: Call) -> Outcome {
    let (body_wait, bytes_max) = {
        let limits = &call.api.settings.load().limits;
        (limits.body_wait, limits.archive_bytes_max)
    };
    let (pieces, received) = mpsc::channel(PIECES_MAX);
    let stream = call.stream.take();
    let receive = async {
        if let Some(stream) = stream {
            stream.send_to(pieces, body_wait).await;
        }
    };
    let server = call.api.cluster.require_server()?;
    let (_, restored) = tokio::join!(receive, server.restore(received, bytes_max));
    Ok(match restored {
        Ok(()) => Reply::empty(),
        Err(failure) => Reply::from(HttpError::from(failure)).last(),
    })
}
