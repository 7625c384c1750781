//! Starts and ends agents on the hosts of turmoil. Only the first thread of a scenario may do that.

use std::{
    cell::RefCell,
    future::{pending, poll_fn},
    rc::Rc,
    sync::Arc,
    task::ready,
    time::Duration,
};

use super::{
    STEP, blocking,
    program::{self, Program},
};

/// The agent of a host, with its flags.
type Slot = Rc<RefCell<Option<(Arc<Program>, Vec<String>)>>>;

struct Hosts {
    sim: turmoil::Sim<'static>,
    /// turmoil cannot remove a host, so the next agent gets that of one that has ended.
    slots: Vec<Slot>,
}

thread_local! {
    static HOSTS: RefCell<Option<Hosts>> = const { RefCell::new(None) };
}

fn with_hosts<T>(work: impl FnOnce(&mut Hosts) -> T) -> T {
    HOSTS
        .with_borrow_mut(|hosts| work(hosts.as_mut().expect("only the first thread starts and kills agents")))
}

pub(super) fn begin(seed: u64) {
    let mut builder = turmoil::Builder::new();
    builder.tick_duration(Duration::from_millis(STEP)).enable_random_order().rng_seed(seed);
    HOSTS.set(Some(Hosts { sim: builder.build(), slots: Vec::new() }));
}

pub(super) fn end() {
    program::agents().iter().for_each(kill);
    HOSTS.take();
}

pub(super) fn step() {
    with_hosts(|hosts| {
        hosts.sim.step().expect("no agent fails");
        hosts.remove_ended();
    });
}

/// Starts `lictor agent` with these flags. It runs from the next step.
pub fn start(program: &Arc<Program>, flags: Vec<String>) {
    with_hosts(|Hosts { sim, slots }| {
        let agent = Some((program.clone(), flags));
        if let Some(at) = slots.iter().position(|slot| slot.borrow().is_none()) {
            slots[at].replace(agent);
            return sim.bounce(name(at));
        }
        let slot = Slot::new(RefCell::new(agent));
        slots.push(slot.clone());
        sim.host(name(slots.len() - 1), move || run(slot.borrow().clone().expect("the host has an agent")));
    });
}

async fn run((program, flags): (Arc<Program>, Vec<String>)) -> turmoil::Result {
    program.attach();
    let mut agent = lictor_cli::simulate_agent(flags);
    let code = poll_fn(|cx| {
        ready!(program::poll_running(cx));
        agent.as_mut().poll(cx)
    });
    let code = code.await;
    program.exit_code.get_or_init(|| Some(code.into()));
    // turmoil drops the tasks of a host only if its main future still runs.
    pending().await
}

/// Ends an agent at once. What it has written stays, also if it is not synced.
pub fn kill(program: &Arc<Program>) {
    program.exit_code.get_or_init(|| None);
    with_hosts(Hosts::remove_ended);
}

impl Hosts {
    fn remove_ended(&mut self) {
        for (at, slot) in self.slots.iter().enumerate() {
            let ended = slot.borrow_mut().take_if(|(program, _)| program.exit_code.get().is_some());
            if let Some((program, _)) = ended {
                blocking::end(&program);
                // Destructors may start tasks. These never run.
                let unused = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
                program.enter(|| {
                    let context = unused.enter();
                    self.sim.crash(name(at));
                    drop(context);
                    drop(unused);
                });
                program.set_frozen(false);
                program.detach();
            }
        }
    }
}

fn name(at: usize) -> String {
    format!("host-{at}")
}
