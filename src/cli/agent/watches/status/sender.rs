//! Selects the server that sends the messages of a status watch.
//!
//! Servers announce their watches by gossip, because the leader may lack a watch or be too old for it.

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};

use super::tracker::Duty;
use lictor_client::status::Status;
use lictor_cluster::{Cluster, problems::Code};
use lictor_config::{Handler, Watch};

/// Name of the gossip tag with the IDs of a server's status watches.
pub const TAG: &str = "lictor_watch";
/// Maximum number of status watches for which the servers agree on a sender. Each server sends the messages of further ones.
const ANNOUNCED_MAX: usize = 4;
/// Length of an ID. It is too short to reveal a URL.
const ID_BYTES: usize = 3;

/// Returns the ID of a watch, which is equal on all servers that have the same URL or the same command.
pub(super) fn id(handler: &Handler) -> String {
    let receiver = match handler {
        Handler::Program(arguments) => &arguments.join("\0"),
        Handler::Http { url, .. } => url,
    };
    HEXLOWER.encode(&digest(&SHA256, receiver.as_bytes()).as_ref()[..ID_BYTES])
}

/// Returns the value of [`TAG`]. `None` if there is no status watch.
pub fn tag(watches: &[Watch]) -> Option<String> {
    let announced = watches.iter().filter(|watch| watch.target.is_status()).take(ANNOUNCED_MAX);
    let ids = Vec::from_iter(announced.map(|watch| id(&watch.handler)));
    (!ids.is_empty()).then(|| ids.join(","))
}

/// Returns the duty of this server. The sender is the leader if it has the watch, and otherwise the first server by name that
/// has it. Without a leader each server sends, because it cannot know whether another one does.
pub(super) fn duty(cluster: &Cluster, id: &str, status: Option<&Status>) -> Duty {
    let Some(leader) = cluster.leader() else { return Duty::Sends };
    let own_name = &cluster.identity().node_name;
    let members = cluster.members().borrow().clone();
    let servers = members.values().filter(|member| member.is_server() && member.status.is_present());
    let candidates = servers.filter(|server| {
        server.name == *own_name || server.tag_or_empty(TAG).split(',').any(|announced| announced == id)
    });
    let sender = candidates.min_by_key(|server| (server.rpc_address() != Some(leader), &server.name));
    let Some(sender) = sender.filter(|sender| sender.name != *own_name) else { return Duty::Sends };

    let delivers = status.is_some_and(|status| {
        let mut problems = status.problems.iter().filter(|problem| problem.node == *sender.name);
        !problems.any(|problem| problem.code == Code::NotificationFailed.row().name)
    });
    if delivers { Duty::OtherDelivers } else { Duty::OtherMayFail }
}
