package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// etcdCluster is three etcd nodes with peer TLS, data on the local disk and fsync enabled.
type etcdCluster struct {
	env       *env
	endpoints []string
	clients   []*clientv3.Client // one per node
}

// etcdStore starts etcd with additional command-line flags.
func etcdStore(flags ...string) storeFunc {
	return func(e *env) (store, error) {
		if err := writeCerts(e.dir); err != nil {
			return nil, err
		}

		c := &etcdCluster{env: e}
		var peers, initial []string
		for i := range 3 {
			c.endpoints = append(c.endpoints, "http://"+freeAddr())
			peers = append(peers, "https://"+freeAddr())
			initial = append(initial, fmt.Sprintf("e%d=%s", i, peers[i]))
		}

		for i, endpoint := range c.endpoints {
			name := fmt.Sprintf("e%d", i)
			cmd := exec.Command("etcd", "--name", name, "--data-dir", e.path(name),
				"--listen-client-urls", endpoint, "--advertise-client-urls", endpoint,
				"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i], "--initial-cluster", strings.Join(initial, ","),
				"--log-level", "error", "--logger", "zap", "--peer-client-cert-auth", "--peer-trusted-ca-file", e.path("ca.pem"),
				"--peer-cert-file", e.path("node.pem"), "--peer-key-file", e.path("node.key"))
			cmd.Args = append(cmd.Args, flags...)
			if err := e.start(cmd); err != nil {
				return nil, err
			}
		}

		for i := range c.endpoints {
			client, err := c.dial(i)
			if err != nil {
				return nil, err
			}
			c.clients = append(c.clients, client)
			if err := e.await(func(ctx context.Context) error { return c.write(ctx, i) }); err != nil {
				return nil, err
			}
		}
		return c, nil
	}
}

func (c *etcdCluster) dial(node int) (*clientv3.Client, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: c.endpoints[node : node+1], Logger: zap.NewNop()})
	if err == nil {
		c.env.onClose(func() { client.Close() })
	}
	return client, err
}

func (c *etcdCluster) connect(node int) (writeFunc, error) {
	client, err := c.dial(node)
	return func(ctx context.Context, key string) error {
		_, err := client.Put(ctx, key, "12345678")
		return err
	}, err
}

func (c *etcdCluster) write(ctx context.Context, node int) error {
	_, err := c.clients[node].Put(ctx, "key", "12345678")
	return err
}

func (c *etcdCluster) leader(ctx context.Context) (int, error) {
	for i, client := range c.clients {
		s, err := client.Status(ctx, c.endpoints[i])
		if err != nil || s.Leader == s.Header.MemberId {
			return i, err
		}
	}
	return 0, errors.New("etcd has no leader")
}

// writeCerts writes a CA and one certificate that all three nodes share.
func writeCerts(dir string) error {
	caKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}

	ca := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "bench"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour), KeyUsage: x509.KeyUsageCertSign,
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}

	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "node"}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}

	caDER, err := x509.CreateCertificate(rand.Reader, ca, ca, &caKey.PublicKey, caKey)
	if err != nil {
		return err
	}

	leafDER, err := x509.CreateCertificate(rand.Reader, leaf, ca, &key.PublicKey, caKey)
	if err != nil {
		return err
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}

	for _, f := range []struct {
		name, kind string
		der        []byte
	}{{"ca.pem", "CERTIFICATE", caDER}, {"node.pem", "CERTIFICATE", leafDER}, {"node.key", "PRIVATE KEY", keyDER}} {
		if err := os.WriteFile(filepath.Join(dir, f.name), pem.EncodeToMemory(&pem.Block{Type: f.kind, Bytes: f.der}), 0o600); err != nil {
			return err
		}
	}
	return nil
}
