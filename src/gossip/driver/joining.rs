//! Join requests to several addresses. The caller gets one reply when all of them have responded.

use std::{collections::HashMap, net::SocketAddr};

use crate::driver::interface::JoinOutcome;
use tokio::sync::oneshot;

/// Join requests that wait for their outcome.
#[derive(Default)]
pub struct Joining {
    /// Batch to which each request belongs and its position in the batch, by request ID.
    requests: HashMap<u64, (u64, usize)>,
    batches: HashMap<u64, Batch>,
    next_id: u64,
}

struct Batch {
    left: usize,
    outcomes: Vec<JoinOutcome>,
    reply: oneshot::Sender<Vec<JoinOutcome>>,
}

impl Joining {
    /// Starts a batch, and returns a request ID for each address.
    pub fn start(
        &mut self,
        addresses: Vec<SocketAddr>,
        reply: oneshot::Sender<Vec<JoinOutcome>>,
    ) -> Vec<(u64, SocketAddr)> {
        let outcomes: Vec<JoinOutcome> = addresses.iter().map(|to| (*to, Err(String::new()))).collect();
        if outcomes.is_empty() {
            let _caller_gone = reply.send(outcomes);
            return Vec::new();
        }
        let batch = self.next_id;
        self.batches.insert(batch, Batch { left: outcomes.len(), outcomes, reply });
        let number = |(place, to)| {
            let id = self.next_id;
            self.next_id += 1;
            self.requests.insert(id, (batch, place));
            (id, to)
        };
        addresses.into_iter().enumerate().map(number).collect()
    }

    pub fn finish(&mut self, id: u64, outcome: Result<usize, String>) {
        let Some((batch, place)) = self.requests.remove(&id) else { return };
        let Some(waiting) = self.batches.get_mut(&batch) else { return };
        waiting.outcomes[place].1 = outcome;
        waiting.left -= 1;
        if waiting.left == 0
            && let Some(Batch { outcomes, reply, .. }) = self.batches.remove(&batch)
        {
            let _caller_gone = reply.send(outcomes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_gets_one_reply_after_all_responses() {
        let mut joining = Joining::default();
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let (reply, mut answer) = oneshot::channel();
        let requests = joining.start(vec![address(1), address(2)], reply);
        let (other, mut later) = oneshot::channel();
        let others = joining.start(vec![address(1)], other);
        joining.finish(requests[1].0, Ok(3));
        joining.finish(requests[1].0, Ok(4));
        assert!(answer.try_recv().is_err());
        joining.finish(requests[0].0, Err("no".into()));
        assert_eq!(answer.try_recv().unwrap(), [(address(1), Err("no".into())), (address(2), Ok(3))]);
        joining.finish(others[0].0, Ok(1));
        assert_eq!(later.try_recv().unwrap(), [(address(1), Ok(1))]);
        assert!(joining.requests.is_empty() && joining.batches.is_empty());
    }
}
