//! Describes the listeners and the certificates of this agent for `/v1/agent/listeners`.

use std::{net::SocketAddr, path::PathBuf};

use chrono::{DateTime, SecondsFormat};

use crate::shared::Shared;
use lictor_client::routes::{CertificateStatus, Listener, Listeners, Protection};
use lictor_cluster::pki::CertificateInfo;
use lictor_io::{
    clock,
    net::tls::{AuthorityFiles, ConnectionSettings, Tls},
    task::spawn_blocking,
};

impl Shared {
    pub(crate) async fn describe_listeners(&self) -> Listeners {
        let (tls, loaded) = (self.tls.clone(), self.tls.current());
        let rpc = &loaded.settings().internal_rpc;
        Listeners {
            listeners: self.list_listeners(),
            verifies_servers: rpc.verify_outgoing,
            verifies_server_names: rpc.verify_server_hostname,
            certificates: spawn_blocking(move || certificates(&tls)).await.unwrap_or_default(),
        }
    }

    fn list_listeners(&self) -> Vec<Listener> {
        let (addresses, identity, tls) = (&self.addresses, self.cluster.identity(), self.tls.current());
        let settings = tls.settings();
        let with_tls = |settings: &ConnectionSettings| {
            if settings.verify_incoming { Protection::MutualTls } else { Protection::Tls }
        };
        let rpc = match tls.internal_rpc.server {
            None => Protection::None,
            Some(_) if settings.internal_rpc.verify_incoming => Protection::MutualTls,
            Some(_) => Protection::OptionalTls,
        };
        let gossip = |is_encrypted: bool| if is_encrypted { Protection::GossipKey } else { Protection::None };
        let inet = |all: &[SocketAddr]| all.iter().map(SocketAddr::to_string).collect::<Vec<_>>();
        let unix = |all: &[PathBuf]| all.iter().map(|path| format!("unix://{}", path.display())).collect();
        let server_address = identity.server.then_some((addresses.rpc, identity.server_port).into());
        let wan_address =
            self.wan.as_ref().and(identity.serf_wan_port).map(|port| (addresses.rpc, port).into());
        let groups = [
            ("DNS", inet(&addresses.dns), Protection::None),
            ("DNS over TLS", inet(&addresses.dns_tls), Protection::Tls),
            ("HTTP", inet(&addresses.http), Protection::None),
            ("HTTP", unix(&addresses.http_sockets), Protection::None),
            ("HTTPS", inet(&addresses.https), with_tls(&settings.https)),
            ("gRPC", inet(&addresses.grpc), Protection::None),
            ("gRPC", unix(&addresses.grpc_sockets), Protection::None),
            ("gRPC", inet(&addresses.grpc_tls), with_tls(&settings.grpc)),
            ("RPC", inet(server_address.as_slice()), rpc),
            (
                "Gossip",
                inet(&[(addresses.gossip, identity.serf_lan_port).into()]),
                gossip(self.membership.pool.is_encrypted()),
            ),
            (
                "Gossip between datacenters",
                inet(wan_address.as_slice()),
                gossip(self.wan.as_ref().is_some_and(|wan| wan.pool.is_encrypted())),
            ),
        ];
        let listeners = groups.into_iter().flat_map(|(protocol, addresses, protection)| {
            addresses.into_iter().map(move |address| Listener {
                protocol: protocol.into(),
                address,
                protection,
            })
        });
        listeners.collect()
    }
}

/// Returns the certificates that the connections use, each once, and then those of the authorities. This reads files.
fn certificates(tls: &Tls) -> Vec<CertificateStatus> {
    let (loaded, automatic) = (tls.current(), tls.automatic());
    let (settings, now_secs) = (loaded.settings(), clock::utc().timestamp());
    let auto_encrypt = &settings.auto_encrypt;
    let is_automatic_for_rpc = auto_encrypt.requests || auto_encrypt.is_invited;
    let mut all: Vec<CertificateStatus> = Vec::new();
    let mut add = |used_for: &str, is_authority, file: Option<&PathBuf>, end_secs: Option<i64>, error| {
        let file = file.map(|file| file.display().to_string());
        // The two certificates of an invited agent have no file.
        let may_share = file.is_some() || !auto_encrypt.is_for_https;
        if let Some(known) =
            all.iter_mut().find(|it| may_share && it.file == file && it.is_authority == is_authority)
        {
            return known.used_for.push(used_for.into());
        }
        let end = end_secs.and_then(|secs| DateTime::from_timestamp(secs, 0));
        let expires = end.map(|end| end.to_rfc3339_opts(SecondsFormat::Secs, true));
        let seconds_left = end_secs.map(|secs| secs - now_secs);
        all.push(CertificateStatus {
            used_for: vec![used_for.into()],
            is_authority,
            file,
            expires,
            seconds_left,
            error,
        });
    };
    let kinds = [
        ("HTTPS", &loaded.https, &settings.https, auto_encrypt.is_for_https),
        ("gRPC", &loaded.grpc, &settings.grpc, false),
        ("RPC", &loaded.internal_rpc, &settings.internal_rpc, is_automatic_for_rpc),
    ];
    for (used_for, connections, _, is_automatic) in kinds {
        let file = connections.certificate.as_ref().filter(|_| !is_automatic).map(|it| &it.file);
        if connections.key.is_some() || is_automatic {
            // Others also reject a certificate if an intermediate one in its chain has expired.
            let end_secs =
                connections.key.iter().flat_map(|key| &key.cert).filter_map(|der| end_of(der)).min();
            let is_for_https = used_for == "HTTPS" && is_automatic;
            let problem = if is_for_https { &automatic.https_problem } else { &automatic.problem };
            add(used_for, false, file, end_secs, problem.clone().filter(|_| file.is_none()));
        }
    }
    for (used_for, _, settings, _) in kinds {
        let Some(files) = &settings.authorities else { continue };
        let (AuthorityFiles::File(path) | AuthorityFiles::Directory(path)) = files;
        // While an authority is replaced, the files have the old and the new one.
        let last = files.certificates().map(|all| all.iter().filter_map(|der| end_of(der)).max());
        add(used_for, true, Some(path), last.clone().ok().flatten(), last.err());
    }
    all
}

fn end_of(der: &[u8]) -> Option<i64> {
    Some(CertificateInfo::from_der(der).ok()?.not_after)
}
