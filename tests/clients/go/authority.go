// Changes the certificate authority with Consul's Go client, and connects with Go's TLS during a rotation.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"time"

	"github.com/hashicorp/consul/api"
)

// What a service had at one time in one datacenter.
type meshPeer struct {
	leaf  tls.Certificate
	roots *x509.CertPool
}

// Rotates the root of the primary datacenter. Then each peer connects to each other one, from before and after that.
func authority(secondaryAddress string) {
	config := api.DefaultConfig()
	config.Address = secondaryAddress + ":8500"
	secondary, err := api.NewClient(config)
	ok(err)
	first, _, err := client.Connect().CARoots(nil)
	ok(err)
	peers := []meshPeer{peerOf(client, first.ActiveRootID, 1), peerOf(secondary, first.ActiveRootID, 2)}

	settings, _, err := client.Connect().CAGetConfig(nil)
	ok(err)
	parsed, err := api.ParseConsulCAConfig(settings.Config)
	ok(err)
	same(parsed.LeafCertTTL, 72*time.Hour)
	settings.Config["PrivateKeyType"], settings.Config["PrivateKeyBits"] = "rsa", 2048
	settings.Config["LeafCertTTL"] = 48 * time.Hour
	_, err = client.Connect().CASetConfig(settings, nil)
	ok(err)
	second, _, err := client.Connect().CARoots(nil)
	ok(err)
	same(len(second.Roots), 2)
	peers = append(peers, peerOf(client, second.ActiveRootID, 2), peerOf(secondary, second.ActiveRootID, 3))

	for _, from := range peers {
		for _, to := range peers {
			handshake(from, to)
		}
	}
}

// Waits until an agent has a root, and a leaf whose chain has this length.
func peerOf(agent *api.Client, rootID string, length int) meshPeer {
	for end := time.Now().Add(deadline); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		roots, _, err := agent.Agent().ConnectCARoots(nil)
		if err != nil || roots.ActiveRootID != rootID {
			continue
		}
		leaf, _, err := agent.Agent().ConnectCALeaf("web", nil)
		ok(err)
		peer := meshPeer{roots: x509.NewCertPool()}
		peer.leaf, err = tls.X509KeyPair([]byte(leaf.CertPEM), []byte(leaf.PrivateKeyPEM))
		ok(err)
		for _, root := range roots.Roots {
			same(peer.roots.AppendCertsFromPEM([]byte(root.RootCertPEM)), true)
		}
		if len(peer.leaf.Certificate) == length {
			return peer
		}
	}
	panic("the agent has no leaf of the root " + rootID)
}

// Connects with mutual TLS. A leaf has no host name, so the client verifies the chain itself.
func handshake(from, to meshPeer) {
	near, far := net.Pipe()
	ok(near.SetDeadline(time.Now().Add(deadline)))
	server := tls.Server(far, &tls.Config{
		Certificates:           []tls.Certificate{to.leaf},
		ClientCAs:              to.roots,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		SessionTicketsDisabled: true,
	})
	accepted := make(chan error)
	go func() { accepted <- server.Handshake() }()
	ok(tls.Client(near, &tls.Config{
		Certificates:       []tls.Certificate{from.leaf},
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			options := x509.VerifyOptions{Roots: from.roots, Intermediates: x509.NewCertPool()}
			for _, certificate := range state.PeerCertificates[1:] {
				options.Intermediates.AddCert(certificate)
			}
			_, err := state.PeerCertificates[0].Verify(options)
			return err
		},
	}).Handshake())
	ok(<-accepted)
}
