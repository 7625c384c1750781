//! `/v1/snapshot`: saves and restores the whole catalog as an archive.

use std::io::Read;

use hyper::StatusCode;
use tokio::sync::{mpsc, oneshot};

use crate::http::{
    request::Call,
    response::{Body, HttpError, Outcome, Reply},
    routing::{BodyRule, Enterprise, Requirement::Write, Route},
    v1::{decoders::DECODERS, undo},
};
use lictor_catalog::{Subscribe, acl::Resource};
use lictor_client::routes::RestoreResult;
use lictor_cluster::{
    Repeat,
    restore::{Order, Report},
};
use lictor_consul::snapshot::{Destination, Omission, Snapshot};
use lictor_raft::{ArchiveForm, detect_consul_archive, read_archive};

/// All methods need the highest right, because an archive contains all secrets. The dry run has a route of its own, because a
/// server that ignores a parameter would restore the archive.
#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/snapshot", &["GET", "PUT"], Write(Resource::Acl), Write(Resource::Acl), Repeat::Never,
        |call| Box::pin(snapshot(call))).rejects(Enterprise::None).body(BodyRule::STREAM),
    Route::put("/v1/snapshot/dry-run", Write(Resource::Acl), Repeat::Never,
        |call| Box::pin(restore(call, true))).rejects(Enterprise::None).body(BodyRule::STREAM),
];

/// Maximum number of received pieces that are waiting to be read.
const PIECES_MAX: usize = 8;
/// Maximum number of omissions in an error. It counts the others.
const NAMED_MAX: usize = 10;

async fn snapshot(call: Call) -> Outcome {
    if call.is_get() {
        return save(call).await;
    }
    if call.query.has("dry-run") {
        return Err(HttpError::bad("nothing was restored; for a dry run, use /v1/snapshot/dry-run"));
    }
    restore(call, false).await
}

async fn save(call: Call) -> Outcome {
    call.current_catalog()?;
    // Consul's commands expect a tar file. Those of lictor send no `User-Agent`.
    let form = if call.has_user_agent { ArchiveForm::Tar } else { ArchiveForm::Plain };
    let archive = call.api.cluster.require_server()?.save(form)?;
    Ok(Reply::new(StatusCode::OK, Body::Archive(archive.pieces))
        .with_secrets(call.api.cluster.acls().is_some())
        .with("x-consul-index", archive.index.max(1))
        .with_contact(call.api.cluster.contact()))
}

/// Restores an archive of lictor or of Consul. After an error the connection is closed, because a part of the archive may be unread.
async fn restore(mut call: Call, is_dry_run: bool) -> Outcome {
    let (body_wait, bytes_max) = {
        let limits = &call.api.settings.load().limits;
        (limits.body_wait, limits.archive_bytes_max)
    };
    let accepts_loss = call.flag("accept-loss")?;
    let wants_report = is_dry_run || call.flag("report")?;
    let order = Order {
        wants_all: call.flag("all")?,
        wants_acls: call.flag("acls")?,
        is_forced: call.flag("force")?,
        is_dry_run,
        datacenter: call.api.datacenter().clone(),
        is_secondary: call.api.cluster.token_resolver().primary_datacenter() != *call.api.datacenter(),
        caller: call.authorization.as_ref().map(|authorization| authorization.token().clone()),
    };
    let (pieces, received) = mpsc::channel(PIECES_MAX);
    let stream = call.stream.take();
    let receive = async {
        if let Some(stream) = stream {
            stream.send_to(pieces, body_wait).await;
        }
    };
    let server = call.api.cluster.require_server()?;
    let (raft, datacenter) = (server.raft().clone(), call.api.datacenter().clone());
    let (has_acls, (report, reported)) = (call.api.cluster.acls().is_some(), oneshot::channel());
    let read = move |from: &mut dyn Read| {
        let (is_consul, mut from) = detect_consul_archive(from);
        if !is_consul {
            return read_archive(from, bytes_max).map_err(|error| error.to_string());
        }
        let snapshot = Snapshot::read(&mut from, bytes_max, &DECODERS).map_err(|error| error.to_string())?;
        let (head, to) = (
            snapshot.head.clone(),
            Destination { datacenter: &datacenter, has_acls, catalog: &raft.catalog() },
        );
        let (catalog, omissions) = snapshot.convert(Some(&to)).map_err(|error| error.to_string())?;
        if !accepts_loss {
            check_loss(&omissions)?;
        }
        let _client_is_gone = report.send(omissions);
        Ok((head, catalog))
    };
    let (_, restored) =
        tokio::join!(receive, server.restore_as_ordered(received, Box::new(read), order, call.actor()));
    Ok(match restored {
        Ok(report) => {
            let omissions = reported.await.ok();
            if !is_dry_run {
                log_omissions(omissions.as_deref().unwrap_or_default());
            }
            let reply = respond(omissions, report.filter(|_| wants_report));
            let index = server.raft().catalog().indexes().restore;
            if is_dry_run { reply } else { undo::name_file(&call, index, reply).await }
        }
        Err(failure) => Reply::from(HttpError::from(failure)).last(),
    })
}

/// Fails if something that restricts access would be left out.
fn check_loss(omissions: &[Omission]) -> Result<(), String> {
    let mut restricting = omissions.iter().filter(|it| it.restricts_access);
    let mut lines: Vec<String> = restricting.by_ref().take(NAMED_MAX).map(|it| format!("- {it}\n")).collect();
    if lines.is_empty() {
        return Ok(());
    }
    lines.extend(restricting.next().map(|_| "- more, which `lictor snapshot inspect` lists\n".into()));
    Err(format!(
        "nothing was restored, because these parts of the snapshot restrict access and would be left out:\n{}correct that, or run `lictor snapshot restore -accept-loss`",
        lines.concat()
    ))
}

/// Logs what was left out of a snapshot of Consul, because Consul's clients ignore the response.
fn log_omissions(omissions: &[Omission]) {
    for Omission { object, reason, restricts_access } in omissions {
        tracing::warn!(object, reason, restricts_access, "left out a part of a snapshot of Consul");
    }
}

/// Returns the response to a restore. As in Consul, it has no body if there is nothing to say.
fn respond(left_out: Option<Vec<Omission>>, report: Option<Report>) -> Reply {
    if left_out.is_none() && report.is_none() {
        return Reply::empty();
    }
    Reply::json(|json| json.serialized(&RestoreResult { left_out, report }))
}
