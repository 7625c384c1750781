package main

import (
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/hashicorp/consul/api"
)

// configEntries writes, reads and deletes an entry of each kind, and reads the chain that follows from them.
func configEntries() {
	config := client.ConfigEntries()
	resolver := &api.ServiceResolverConfigEntry{
		Kind: api.ServiceResolver, Name: "shop", ConnectTimeout: 15 * time.Second,
		Subsets:  map[string]api.ServiceResolverSubset{"v1": {Filter: "Service.Meta.v == 1"}, "v2": {OnlyPassing: true}},
		Failover: map[string]api.ServiceResolverFailover{"*": {Datacenters: []string{"dc2"}}},
	}
	sources := []*api.SourceIntention{{Name: "web", Permissions: []*api.IntentionPermission{{
		Action: api.IntentionActionAllow,
		HTTP: &api.IntentionHTTPPermission{
			PathPrefix: "/", Methods: []string{"GET"},
			Header: []api.IntentionHTTPHeaderPermission{{Name: "x-a", Present: true}},
		},
	}}}}
	entries := []api.ConfigEntry{
		&api.MeshConfigEntry{},
		&api.ProxyConfigEntry{Kind: api.ProxyDefaults, Name: api.ProxyConfigGlobal, Config: map[string]any{"protocol": "http"}},
		&api.ServiceConfigEntry{Kind: api.ServiceDefaults, Name: "shop", Protocol: "http", Meta: map[string]string{"a": "b"}},
		resolver,
		&api.ServiceSplitterConfigEntry{Kind: api.ServiceSplitter, Name: "shop", Splits: []api.ServiceSplit{
			{Weight: 90, ServiceSubset: "v1"}, {Weight: 10, ServiceSubset: "v2"},
		}},
		&api.ServiceRouterConfigEntry{Kind: api.ServiceRouter, Name: "shop", Routes: []api.ServiceRoute{{
			Match:       &api.ServiceRouteMatch{HTTP: &api.ServiceRouteHTTPMatch{PathPrefix: "/admin"}},
			Destination: &api.ServiceRouteDestination{Service: "admin", RequestTimeout: 5 * time.Second},
		}}},
		&api.ServiceIntentionsConfigEntry{Kind: api.ServiceIntentions, Name: "shop", Sources: sources},
	}
	for _, entry := range entries {
		done, _, err := config.CAS(entry, 0, nil)
		ok(err)
		same(done, true)
		// A client sends back what it has read.
		stored, _, err := config.Get(entry.GetKind(), entry.GetName(), nil)
		ok(err)
		done, _, err = config.CAS(stored, stored.GetModifyIndex(), nil)
		ok(err)
		same(done, true)
		list, _, err := config.List(entry.GetKind(), nil)
		ok(err)
		same(list, []api.ConfigEntry{stored})
		switch stored := stored.(type) {
		case *api.ServiceResolverConfigEntry:
			same([]any{stored.ConnectTimeout, stored.Subsets}, []any{resolver.ConnectTimeout, resolver.Subsets})
		case *api.ServiceIntentionsConfigEntry:
			same(stored.Sources[0].Permissions, sources[0].Permissions)
		}
	}
	chain, _, err := client.DiscoveryChain().Get("shop", nil, nil)
	ok(err)
	same([]any{chain.Chain.Protocol, chain.Chain.StartNode}, []any{"http", "router:shop.default.default"})
	for at := len(entries) - 1; at >= 0; at-- {
		_, err = config.Delete(entries[at].GetKind(), entries[at].GetName(), nil)
		ok(err)
	}
}

// intentions uses the routes by name, and the deprecated ones by ID as Terraform's resource consul_intention does.
func intentions() {
	connect := client.Connect()
	roots, _, err := client.Agent().ConnectCARoots(nil)
	ok(err)
	authorized := func() bool {
		result, err := client.Agent().ConnectAuthorize(&api.AgentAuthorizeParams{
			Target: "db", ClientCertURI: "spiffe://" + roots.TrustDomain + "/ns/default/dc/dc1/svc/web", ClientCertSerial: "01",
		})
		ok(err)
		return result.Authorized
	}
	_, err = connect.IntentionUpsert(&api.Intention{SourceName: "web", DestinationName: "db", Action: api.IntentionActionDeny}, nil)
	ok(err)
	same(authorized(), false)
	allowed, _, err := connect.IntentionCheck(&api.IntentionCheck{Source: "web", Destination: "db", SourceType: api.IntentionSourceConsul}, nil)
	ok(err)
	same(allowed, false)
	exact, _, err := connect.IntentionGetExact("web", "db", nil)
	ok(err)
	same([]any{exact.String(), exact.Precedence}, []any{"web => db (deny)", 9})
	matches, _, err := connect.IntentionMatch(&api.IntentionMatch{By: api.IntentionMatchDestination, Names: []string{"db", "none"}}, nil)
	ok(err)
	same(matches, map[string][]*api.Intention{"db": {exact}, "none": nil})
	_, meta, err := connect.Intentions(nil)
	ok(err)
	exact.Action = api.IntentionActionAllow
	_, err = connect.IntentionUpsert(exact, nil)
	ok(err)
	list, _, err := connect.Intentions(&api.QueryOptions{WaitIndex: meta.LastIndex})
	ok(err)
	same([]any{len(list), list[0].Action}, []any{1, api.IntentionActionAllow})
	for end := time.Now().Add(deadline); !authorized(); {
		same(time.Now().Before(end), true)
	}
	_, err = connect.IntentionDeleteExact("web", "db", nil)
	ok(err)
	exact, _, err = connect.IntentionGetExact("web", "db", nil)
	ok(err)
	same(exact == nil, true)

	id, _, err := connect.IntentionCreate(&api.Intention{
		SourceNS: "default", SourceName: "web", DestinationNS: "default", DestinationName: "db",
		Action: api.IntentionActionAllow, Meta: map[string]string{"a": "b"},
	}, nil)
	ok(err)
	created, _, err := connect.IntentionGet(id, nil)
	ok(err)
	created.Description = "changed"
	_, err = connect.IntentionUpdate(created, nil)
	ok(err)
	updated, _, err := connect.IntentionGet(id, nil)
	ok(err)
	same([]any{updated.ID, updated.Description, updated.Meta, updated.CreatedAt}, []any{id, "changed", created.Meta, created.CreatedAt})
	entry, _, err := client.ConfigEntries().Get(api.ServiceIntentions, "db", nil)
	ok(err)
	same(entry.(*api.ServiceIntentionsConfigEntry).Sources[0].LegacyID, id)
	_, err = connect.IntentionDelete(id, nil)
	ok(err)
	deleted, _, err := connect.IntentionGet(id, nil)
	ok(err)
	same(deleted == nil, true)
}

// certificates checks that Go accepts a leaf with its key, and after a rotation with the old root and with the new one.
func certificates() {
	agent := client.Agent()
	verify := func(roots *api.CARootList) {
		leaf, _, err := agent.ConnectCALeaf("web", nil)
		ok(err)
		pair, err := tls.X509KeyPair([]byte(leaf.CertPEM), []byte(leaf.PrivateKeyPEM))
		ok(err)
		certificate, err := x509.ParseCertificate(pair.Certificate[0])
		ok(err)
		same([]any{certificate.URIs[0].String(), certificate.NotAfter.Unix()}, []any{leaf.ServiceURI, leaf.ValidBefore.Unix()})
		options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
		options.Intermediates.AppendCertsFromPEM([]byte(leaf.CertPEM))
		for _, root := range roots.Roots {
			if root.Active {
				options.Roots.AppendCertsFromPEM([]byte(root.RootCertPEM))
			}
		}
		for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth} {
			options.KeyUsages = []x509.ExtKeyUsage{usage}
			_, err = certificate.Verify(options)
			ok(err)
		}
	}
	old, meta, err := agent.ConnectCARoots(nil)
	ok(err)
	verify(old)
	ofServers, _, err := client.Connect().CARoots(nil)
	ok(err)
	same(ofServers, old)
	first, _, err := agent.ConnectCALeaf("web", nil)
	ok(err)
	settings, _, err := client.Connect().CAGetConfig(nil)
	ok(err)
	settings.Config["PrivateKeyBits"] = 384
	_, err = client.Connect().CASetConfig(settings, nil)
	ok(err)
	rotated, _, err := agent.ConnectCARoots(&api.QueryOptions{WaitIndex: meta.LastIndex})
	ok(err)
	same(len(rotated.Roots), 2)
	second, _, err := agent.ConnectCALeaf("web", nil)
	ok(err)
	same(second.SerialNumber == first.SerialNumber, false)
	verify(old)
	verify(rotated)
}
