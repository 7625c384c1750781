//! Names the undo file of a write in the response to that write.

use std::time::Duration;

use tokio::time::timeout;

use crate::http::{request::Call, response::Reply};
use lictor_catalog::config_entry::to_json;
use lictor_client::routes::{UndoFile, UndoState};
use lictor_io::{
    net::percent::encode_path,
    pace::{RAPID, poll},
};

/// Time for which a response waits for its undo file. After it, the response says that the file is still being saved.
const FILE_WAIT: Duration = Duration::from_secs(10);

/// Returns the undo file of the write that has led to this index. `None` if that write needs none, or backups are off.
pub fn find(call: &Call, index: u64) -> Option<UndoFile> {
    let state = call.api.agent.undo_state(index)?;
    let identity = call.api.cluster.identity();
    Some(UndoFile {
        server: identity.node_name.to_string(),
        datacenter: identity.datacenter.to_string(),
        index,
        state,
    })
}

/// Adds the undo file of an applied write to its response, if the request has the parameter `undo`.
pub async fn name_file(call: &Call, index: u64, reply: Reply) -> Reply {
    if !call.query.has("undo") {
        return reply;
    }
    let is_over =
        || call.api.stop.is_cancelled() || call.api.agent.undo_state(index) != Some(UndoState::Saving);
    let _state_says_so = timeout(FILE_WAIT, poll(RAPID, is_over)).await;
    match find(call, index) {
        Some(file) => reply.with(UndoFile::HEADER, encode_path(&to_json(&file))),
        None => reply,
    }
}
