//! Writes changes in transactions: as many nodes at once as a transaction may have. An instance is always written together
//! with its checks.

use std::collections::BTreeMap;

use serde_json::Value;

use super::steps::Steps;
use crate::client::Client;
use lictor_client::{ClientError, Request};
use lictor_consul::import::plan::{BYTES_MAX, NodeChange, OPERATIONS_MAX};
use lictor_rpc::ErrorKind;

/// Result of writing changes.
#[derive(Debug, Default, PartialEq)]
pub struct WriteResult {
    /// Names of the nodes that were not written because lictor has newer data than the comparison.
    pub outdated: Vec<String>,
    /// What lictor has rejected, with the first error: a node by its name, and an instance as `ID on NODE`.
    pub rejected: BTreeMap<String, String>,
    /// Whether a part of the changes of a node was written, because they were too many for one transaction.
    pub has_more: bool,
}

/// The first error of a transaction that lictor has rejected.
pub struct Rejection {
    pub text: String,
    /// Whether a record has changed since it was read.
    pub is_outdated: bool,
}

/// Writes the changes in their order.
///
/// # Errors
/// lictor did not respond. Some changes may have been written.
pub async fn write(client: &Client, changes: &[NodeChange]) -> Result<WriteResult, ClientError> {
    let mut written = WriteResult::default();
    let mut steps = Steps::new("nodes", changes.len());
    let mut rest = changes;
    while !rest.is_empty() {
        let (batch, after) = rest.split_at(batch_length(rest.iter().map(|change| &*change.operations)));
        rest = after;
        if commit(client, batch.iter().flat_map(|change| &change.operations)).await?.is_none() {
            written.has_more |= batch.iter().any(|change| change.is_partial);
        } else {
            // A rejected transaction changes nothing. Its other nodes must not wait for the one that caused the error.
            for change in batch {
                written.write_node(client, change).await?;
            }
        }
        steps.add(batch.len());
    }
    Ok(written)
}

impl WriteResult {
    /// Writes one node. If lictor rejects it, each instance is written by itself.
    async fn write_node(&mut self, client: &Client, change: &NodeChange) -> Result<(), ClientError> {
        let NodeChange { node, operations, instances, is_partial, .. } = change;
        let mut error = commit(client, operations).await?;
        if error.is_none() {
            self.has_more |= is_partial;
            return Ok(());
        }
        if let Some((_, first)) = instances.first() {
            error = commit(client, &operations[..first.start]).await?;
        }
        if let Some(error) = error {
            self.add_error(node, node.clone(), error);
            return Ok(());
        }
        for (id, range) in instances {
            // The first operation checks that the node is still a copy.
            match commit(client, operations[..1].iter().chain(&operations[range.clone()])).await? {
                None => self.has_more |= is_partial,
                Some(error) if error.is_outdated => {
                    self.add_error(node, node.clone(), error);
                    break;
                }
                Some(error) => self.add_error(node, format!("{id} on {node}"), error),
            }
        }
        Ok(())
    }

    fn add_error(&mut self, node: &str, object: String, error: Rejection) {
        if error.is_outdated {
            self.outdated.push(node.into());
        } else {
            self.rejected.insert(object, error.text);
        }
    }
}

/// Returns how many of these groups of operations fit into one transaction. This is at least one.
pub fn batch_length<'a>(groups: impl Iterator<Item = &'a [String]>) -> usize {
    let (mut operations, mut bytes) = (0, 0);
    let fits = |group: &&[String]| {
        operations += group.len();
        bytes += group.iter().map(String::len).sum::<usize>();
        operations <= OPERATIONS_MAX && bytes <= BYTES_MAX
    };
    groups.take_while(fits).count().max(1)
}

/// Runs a transaction. Returns the first error if lictor rejects it.
pub async fn commit<'a>(
    client: &Client,
    operations: impl IntoIterator<Item = &'a String>,
) -> Result<Option<Rejection>, ClientError> {
    let operations: Vec<&str> = operations.into_iter().map(String::as_str).collect();
    let body = format!("[{}]", operations.join(","));
    let response = client.send(Request::put("/v1/txn").body(body)).await?;
    match response.code {
        200 => Ok(None),
        409 => {
            let body: Value = response.read().unwrap_or_default();
            let text = body["Errors"][0]["What"].as_str().map_or_else(|| response.text(), String::from);
            let kind = ErrorKind::received(response.error_kind.as_deref());
            Ok(Some(Rejection { text, is_outdated: kind == ErrorKind::StaleIndex }))
        }
        // An object that lictor cannot store.
        code @ 400..500 => {
            Ok(Some(Rejection { text: format!("{} (status {code})", response.text()), is_outdated: false }))
        }
        code => Err(ClientError::Status(code, response.text())),
    }
}
