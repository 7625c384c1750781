package main

import (
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/hashicorp/consul/api"
)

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
