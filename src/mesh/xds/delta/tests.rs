//! Tests of the delta protocol.

use super::{Completeness::*, *};
use crate::xds::{resources::Resource, wire::ErrorDetail};

/// Returns the resource for a word such as `Cdb=1`: the first letter of its type, its name and its content.
fn resource(word: &str) -> Arc<Encoded> {
    let (name, content) = word[1..].split_once('=').unwrap_or((&word[1..], "1"));
    let kind = ORDER.into_iter().find(|kind| format!("{kind:?}").starts_with(&word[..1])).unwrap();
    let endpoints = (kind == Cluster).then(|| name.into());
    Arc::new(Encoded::new(Resource { kind, name: name.into(), bytes: content.to_string().into(), endpoints }))
}

impl Delta {
    /// Returns the state after an Envoy with these resources has sent its first requests.
    fn with_envoy(inherited: &str) -> Delta {
        let (mut delta, inherited) =
            (Delta::default(), Vec::from_iter(inherited.split_whitespace().map(resource)));
        for kind in ORDER {
            let own = inherited.iter().filter(|resource| resource.kind == kind);
            let initial_versions: BTreeMap<_, _> =
                own.map(|it| (it.name.to_string(), format!("{:x}", it.version))).collect();
            let subscribe = initial_versions.keys().cloned().collect();
            delta.request(kind, Request { subscribe, initial_versions, ..Request::default() });
        }
        delta
    }

    /// Returns the state after Envoy has accepted these resources.
    fn settled(words: &str) -> Delta {
        let mut delta = Delta::with_envoy(words);
        delta.want(words, Current);
        delta.answer(Endpoints, None);
        assert!(delta.is_accepted());
        delta
    }

    fn request(&mut self, kind: ResourceType, request: Request) -> String {
        self.receive(Request { type_url: kind.url().into(), ..request }).unwrap();
        self.sent()
    }

    /// Returns all responses that are due, with a `-` before each removed name.
    fn sent(&mut self) -> String {
        let describe = |Response { kind, resources, removed, .. }: &Response| {
            let names = resources.iter().map(|it| format!(" {}", it.name));
            format!(
                "{kind:?}{}",
                String::from_iter(names.chain(removed.iter().map(|name| format!(" -{name}"))))
            )
        };
        std::iter::from_fn(|| self.next().map(describe)).collect::<Vec<_>>().join(", ")
    }

    fn want(&mut self, words: &str, completeness: Completeness) -> String {
        let wanted = |word| Wanted { resource: resource(word), is_confirmed: completeness != Stale };
        self.configure(Config { resources: words.split_whitespace().map(wanted).collect(), completeness });
        self.sent()
    }

    fn subscribe(&mut self, kind: ResourceType, name: &str) -> String {
        self.request(kind, Request { subscribe: vec![name.into()], ..Request::default() })
    }

    /// Accepts the unanswered response of a type, or rejects it for a reason.
    fn answer(&mut self, kind: ResourceType, reason: Option<&'static str>) -> String {
        let nonce = self.channel(kind).unanswered.as_ref().map_or(0, |response| response.nonce).to_string();
        let error = reason.map(|reason| ErrorDetail { message: reason.into() });
        self.request(kind, Request { nonce, error, ..Request::default() })
    }
}

#[test]
fn resources_are_added_before_their_use_and_removed_after_it() {
    let mut delta = Delta::with_envoy("");
    assert_eq!(delta.want("Cdb Edb Lout Rout", Current), "Cluster db");
    assert_eq!(delta.subscribe(Endpoints, "db"), "Endpoints db");
    assert_eq!(delta.answer(Cluster, None), "Listener out");
    assert_eq!(delta.subscribe(Route, "out"), "Route out");
    assert_eq!([Endpoints, Listener, Route].map(|kind| delta.answer(kind, None)), [""; 3]);
    assert!(delta.is_accepted());

    assert_eq!(delta.want("Cv2 Ev2 Lout Rout=2", Current), "Cluster v2");
    assert_eq!(delta.subscribe(Endpoints, "v2"), "Endpoints v2");
    assert_eq!(delta.answer(Cluster, None), "Route out");
    assert_eq!(delta.answer(Route, None), "Cluster -db");
    assert_eq!(delta.want("Cv2 Ev2 Lrenamed", Current), "");
    assert_eq!(delta.answer(Cluster, None), "Listener renamed -out");
}

#[test]
fn changed_cluster_gets_its_endpoints_again_and_does_not_delay_intentions() {
    let mut delta = Delta::settled("Cdb Edb Lout Lpublic_listener:a");
    let sent = delta.want("Cdb=2 Edb Lout=2 Lpublic_listener:a=2", Current);
    assert_eq!(sent, "Cluster db, Endpoints db, Listener public_listener:a");
    assert_eq!([Listener, Cluster].map(|kind| delta.answer(kind, None)), ["", "Listener out"]);
}

#[test]
fn roots_come_before_the_leaf() {
    let mut delta = Delta::settled("Sleaf:web Sroots");
    assert_eq!(delta.want("Sleaf:web=2 Sroots=2", Current), "Secret roots leaf:web");
}

#[test]
fn changes_replace_each_other_while_envoy_does_not_answer() {
    let mut delta = Delta::settled("Cdb Edb");
    let versions: Vec<_> = (2..1000).map(|content| resource(&format!("Edb={content}"))).collect();
    for resource in &versions {
        delta.replace(Wanted { resource: resource.clone(), is_confirmed: true });
        delta.sent();
    }
    assert_eq!(versions.iter().filter(|version| Arc::strong_count(version) > 1).count(), 2);
    let outdated = Request { nonce: "1".into(), ..Request::default() };
    assert_eq!((delta.request(Endpoints, outdated), delta.is_accepted()), (String::new(), false));
    assert_eq!([0; 2].map(|_| delta.answer(Endpoints, None)), ["Endpoints db", ""]);
}

#[test]
fn only_the_rejected_resource_is_reported_and_waits_for_its_change() {
    let mut delta = Delta::settled("Cold Lold");
    assert_eq!(delta.want("Lbad Lgood", Current), "Listener bad good -old");
    assert_eq!(delta.answer(Listener, Some("one is wrong")), "Listener -old");
    assert_eq!(delta.answer(Listener, None), "Listener bad");
    assert_eq!(delta.answer(Listener, Some("cannot bind")), "Listener good");
    assert_eq!(delta.answer(Listener, None), "", "a former listener may still need the cluster");
    assert_eq!(
        delta.rejections(),
        [Rejection { kind: Listener, name: "bad".into(), reason: "cannot bind".into() }]
    );
    assert_eq!(delta.want("Lbad Lgood=2", Current), "Listener good");
    delta.answer(Listener, None);
    assert_eq!(delta.want("Lbad=2 Lgood=2", Current), "Listener bad");
    assert_eq!((delta.answer(Listener, None), delta.rejections()), ("Cluster -old".into(), Vec::new()));
}

#[test]
fn incomplete_configuration_starts_no_envoy_and_takes_nothing_from_one() {
    let mut new = Delta::with_envoy("");
    assert_eq!([Waiting, Partial].map(|it| new.want("Lin", it)), ["", "Listener in"]);
    for completeness in [Waiting, Partial] {
        let mut running = Delta::with_envoy("Cdb Edb Lin Lout");
        assert_eq!(running.want("Lin=2", completeness), "Listener in");
        assert_eq!(running.answer(Listener, None), "");
    }
}

#[test]
fn former_ways_to_the_service_are_removed_while_an_upstream_is_missing() {
    let (before, after) = ("Sroots Lexposed_path:a Lout Lpublic_listener:a", "Sroots Lpublic_listener:b");
    for completeness in [Waiting, Partial] {
        for mut delta in [Delta::settled(before), Delta::with_envoy(before)] {
            let sent = delta.want(after, completeness);
            assert_eq!(sent, "Listener public_listener:b -exposed_path:a -public_listener:a");
        }
        let mut delta = Delta::with_envoy(before);
        let resources = vec![Wanted { resource: resource("Sroots"), is_confirmed: false }];
        delta.configure(Config { resources, completeness });
        assert_eq!(delta.sent(), "", "what Envoy has may be newer");
    }
}

#[test]
fn unconfirmed_data_does_not_replace_that_of_an_earlier_stream() {
    let mut delta = Delta::with_envoy("Cdb Edb=2 Lin=2 Lnewer Lout");
    assert_eq!(delta.want("Cdb Edb Lin Lmissing Lout", Stale), "Listener missing");
    delta.answer(Listener, None);
    assert_eq!(
        delta.want("Cdb Edb Lin Lmissing Lout=2", Stale),
        "Listener out",
        "the registration has changed"
    );
    delta.answer(Listener, None);
    assert_eq!(delta.want("Cdb Edb Lin Lmissing Lout=2", Current), "Endpoints db, Listener in -newer");
}

#[test]
fn names_that_only_envoy_knows_are_limited() {
    let mut delta = Delta::default();
    let mut subscribe = |names: std::ops::Range<u32>| {
        let subscribe = names.map(|name| format!("{name:1000}")).collect();
        delta.receive(Request { type_url: Route.url().into(), subscribe, ..Request::default() }).is_ok()
    };
    assert_eq!([subscribe(0..1500), subscribe(0..1500), subscribe(1500..3000)], [true, true, false]);
}
