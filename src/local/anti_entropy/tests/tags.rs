//! Tests of services with `enable_tag_override` whose writes fail.

use super::*;
use crate::registry::persisted::PersistedEntry;

fn tagged(tag: &str) -> ServiceDefinition {
    let tags = Some(vec![tag.into()]);
    ServiceSpec { enable_tag_override: Some(true), tags, ..service("pg", &[]) }.build().unwrap()
}

impl World {
    /// Returns a world whose catalog has the service with the tag `replica`.
    fn with_replica(source: Source) -> World {
        let mut world = World::new();
        world.define("replica", source);
        assert_eq!(world.settled_tag(), "replica");
        world
    }

    fn define(&mut self, tag: &str, source: Source) {
        match source {
            Source::Api => self.register(tagged(tag)),
            _ => self.local.reload(vec![tagged(tag)], vec![]),
        }
    }

    /// Lets the writes of the local changes fail, and returns them.
    fn fail(&mut self) -> Vec<Write> {
        let writes = self.difference(Scope::Changed);
        for service in writes.iter().filter_map(Write::written_service) {
            self.local.tags_failed(&"pg".into(), service, self.now);
        }
        writes
    }

    /// Starts the agent again. `in_file` is the tag in the configuration file, if that defines the service.
    fn restart(&mut self, in_file: Option<&str>) {
        let saved = self.local.service_entry(&"pg".into());
        self.local = Local::default();
        self.local.reload(in_file.map(tagged).into_iter().collect(), vec![]);
        self.local.restore(saved.into_iter().collect());
    }

    /// Compares everything, and returns the tag that the agent and the catalog then have.
    fn settled_tag(&mut self) -> String {
        self.sync(Scope::Everything);
        assert!(self.sync(Scope::Everything).is_empty());
        let stored = &self.catalog.node("oak").unwrap().instance("pg").unwrap().service;
        assert_eq!(stored.tags, self.local.service("pg").unwrap().tags);
        stored.tags.join(" ")
    }
}

#[test]
fn tags_that_were_never_written_win() {
    for (source, restarts) in [Source::Api, Source::File].into_iter().flat_map(|at| [(at, false), (at, true)])
    {
        let in_file = (source == Source::File).then_some("primary");
        let mut world = World::with_replica(source);
        world.define("primary", source);
        world.fail();
        // Clients repeat their registration.
        world.define("primary", source);
        if restarts {
            world.restart(in_file);
        }
        assert_eq!(world.settled_tag(), "primary", "{source:?}, {restarts}");
        world.write(Some(tagged("outside").service), vec![]);
        if restarts {
            world.restart(in_file);
        }
        assert_eq!(world.settled_tag(), "outside", "a later change by another client wins");
        world.restart(in_file);
        assert_eq!(world.settled_tag(), "outside", "adopted tags stay after a restart");
    }
}

#[test]
fn tags_that_were_edited_while_the_agent_was_stopped_win() {
    let mut world = World::with_replica(Source::File);
    world.restart(Some("primary"));
    assert_eq!(world.settled_tag(), "primary");
}

#[test]
fn service_that_was_removed_and_registered_again_has_its_new_tags() {
    let mut world = World::with_replica(Source::Api);
    world.local.deregister_service("pg").unwrap();
    world.fail();
    world.restart(None);
    world.define("primary", Source::Api);
    assert_eq!(world.settled_tag(), "primary");
}

#[test]
fn failed_write_that_is_applied_later_does_not_win() {
    let mut world = World::with_replica(Source::Api);
    world.define("primary", Source::Api);
    let late = world.fail().remove(0).command;
    world.define("replica", Source::Api);
    assert_eq!(world.settled_tag(), "replica");
    world.apply(late.clone());
    assert_eq!(world.settled_tag(), "replica");
    world.now += Duration::from_secs(600);
    world.apply(late);
    assert_eq!(world.settled_tag(), "primary", "by now, this is a write of another client");
}

#[test]
fn tags_of_an_older_catalog_do_not_win() {
    let mut world = World::with_replica(Source::Api);
    let older = world.catalog.clone();
    for tag in ["starting", "promoted", "primary"] {
        world.define(tag, Source::Api);
        assert_eq!(world.settled_tag(), tag);
    }
    world.catalog = older;
    assert_eq!(world.settled_tag(), "primary");
    world.write(Some(tagged("outside").service), vec![]);
    assert_eq!(world.settled_tag(), "outside");
}

#[test]
fn tags_in_the_catalog_stay_after_an_upgrade() {
    let mut world = World::with_replica(Source::Api);
    world.write(Some(tagged("outside").service), vec![]);
    let mut saved = world.local.service_entry(&"pg".into()).unwrap();
    if let PersistedEntry::Service { tags, .. } = &mut saved {
        *tags = None;
    }
    world.local = Local::default();
    world.local.restore(vec![saved]);
    assert_eq!(world.settled_tag(), "outside");
}
