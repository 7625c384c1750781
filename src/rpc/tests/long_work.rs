//! Tests of a call that keeps its task busy.

use tokio::{runtime::Handle, task::block_in_place};

use super::{lanes::wait_for, *};

/// Blocks the calling task until the catalog has a change.
pub fn compute_until_changed(memory: &Memory) {
    let mut catalog = memory.catalog.subscribe();
    let changed = timeout(DEADLINE, catalog.wait_for(|catalog| catalog.node("oak").is_some()));
    assert!(block_in_place(|| Handle::current().block_on(changed).is_ok()), "no other call was answered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_work_does_not_delay_the_other_calls_of_its_connection() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let client = client(&[running.address]);
    let put = |path| client.http(http_request("PUT", path), Body::Whole("a".into()), false, DEADLINE);
    let others = async {
        wait_for(&memory, "PUT /computes for 127.0.0.1 on elm").await;
        assert_eq!(put("/x").await.unwrap().0.status, 202);
        client
            .propose(&register("web", ""), &Secret::default(), Attribution::default())
            .await
            .unwrap()
            .unwrap();
    };
    let (computed, ()) = tokio::join!(put("/computes"), others);
    assert_eq!(computed.unwrap().0.status, 202);
    assert_eq!(running.counters.accepted.get(), 1);
}
