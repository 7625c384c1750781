package main

import (
	"encoding/json"
	"time"

	"github.com/hashicorp/consul/api"
)

// Writes an entry of each kind, reads it back, and reads the discovery chain.
func configEntries() {
	five := 5
	headers := &api.HTTPHeaderModifiers{Set: map[string]string{"x-a": "b"}, Remove: []string{"x-c"}}
	all := []api.ConfigEntry{
		&api.ProxyConfigEntry{Kind: api.ProxyDefaults, Name: api.ProxyConfigGlobal, Config: map[string]any{"protocol": "http"},
			TransparentProxy: &api.TransparentProxyConfig{}, AccessLogs: &api.AccessLogsConfig{Enabled: true}},
		&api.MeshConfigEntry{TLS: &api.MeshTLSConfig{Incoming: &api.MeshDirectionalTLSConfig{TLSMinVersion: "TLSv1_2"}}},
		&api.ServiceConfigEntry{Kind: api.ServiceDefaults, Name: "shop", Protocol: "http", Meta: map[string]string{"a": "b"},
			TransparentProxy: &api.TransparentProxyConfig{}, MaxInboundConnections: 9,
			UpstreamConfig: &api.UpstreamConfiguration{Defaults: &api.UpstreamConfig{
				Limits:             &api.UpstreamLimits{MaxConnections: &five},
				PassiveHealthCheck: &api.PassiveHealthCheck{Interval: time.Second, MaxFailures: 2},
			}}},
		&api.ServiceResolverConfigEntry{Kind: api.ServiceResolver, Name: "shop", ConnectTimeout: 90 * time.Second,
			Subsets:  map[string]api.ServiceResolverSubset{"v1": {Filter: "Service.Meta.v == 1"}, "v2": {OnlyPassing: true}},
			Failover: map[string]api.ServiceResolverFailover{"*": {Targets: []api.ServiceResolverFailoverTarget{{Datacenter: "dc2"}}}},
			LoadBalancer: &api.LoadBalancer{Policy: "maglev", HashPolicies: []api.HashPolicy{
				{Field: "cookie", FieldValue: "id", CookieConfig: &api.CookieConfig{TTL: time.Minute}},
			}}},
		&api.ServiceSplitterConfigEntry{Kind: api.ServiceSplitter, Name: "shop", Splits: []api.ServiceSplit{
			{Weight: 66.67, ServiceSubset: "v1", RequestHeaders: headers}, {Weight: 33.33, ServiceSubset: "v2"},
		}},
		&api.ServiceRouterConfigEntry{Kind: api.ServiceRouter, Name: "shop", Routes: []api.ServiceRoute{{
			Match:       &api.ServiceRouteMatch{HTTP: &api.ServiceRouteHTTPMatch{PathPrefix: "/admin", Methods: []string{"GET"}}},
			Destination: &api.ServiceRouteDestination{Service: "admin", RequestTimeout: time.Second, RetryOnStatusCodes: []uint32{503}},
		}}},
		&api.ServiceIntentionsConfigEntry{Kind: api.ServiceIntentions, Name: "shop", Sources: []*api.SourceIntention{
			{Name: "web", Action: api.IntentionActionAllow, Precedence: 9, Type: api.IntentionSourceConsul},
		}},
	}
	entries := client.ConfigEntries()
	for _, entry := range all {
		_, _, err := entries.Set(entry, nil)
		ok(err)
		read, _, err := entries.Get(entry.GetKind(), entry.GetName(), nil)
		ok(err)
		same(content(read), content(entry))
		written, _, err := entries.CAS(read, read.GetModifyIndex(), nil)
		ok(err)
		listed, _, err := entries.List(entry.GetKind(), nil)
		ok(err)
		same([]any{written, len(listed), content(listed[0])}, []any{true, 1, content(entry)})
	}
	response, _, err := client.DiscoveryChain().Get("shop", nil, nil)
	ok(err)
	chain := response.Chain
	splitter := chain.Nodes[chain.Nodes[chain.StartNode].Routes[1].NextNode]
	resolver := chain.Nodes[splitter.Splits[0].NextNode].Resolver
	same([]any{splitter.Splits[0].Weight, splitter.LoadBalancer.Policy}, []any{float32(66.67), "maglev"})
	same([]any{resolver.ConnectTimeout, chain.Targets[resolver.Failover.Targets[0]].Datacenter}, []any{90 * time.Second, "dc2"})
	response, _, err = client.DiscoveryChain().Get("shop", &api.DiscoveryChainOptions{OverrideConnectTimeout: time.Second}, nil)
	ok(err)
	same(response.Chain.Targets[resolver.Target].ConnectTimeout, time.Second)
	for at := len(all) - 1; at >= 0; at-- {
		_, err := entries.Delete(all[at].GetKind(), all[at].GetName(), nil)
		ok(err)
	}
}

// Returns the fields of an entry without those that servers set.
func content(entry api.ConfigEntry) map[string]any {
	text, err := json.Marshal(entry)
	ok(err)
	var fields map[string]any
	ok(json.Unmarshal(text, &fields))
	delete(fields, "CreateIndex")
	delete(fields, "ModifyIndex")
	return fields
}
