package cluster

import (
	"context"
	"fmt"
	"sync"
)

// PeerClient is a frame connection to one node, for a program that has the cluster secret but is not a member.
type PeerClient struct {
	client   *frameClient
	id       string
	counters portCounters
	wg       sync.WaitGroup
}

// DialPeer connects to the node at addr. id must be a UUID; the node's handlers see it as the caller's ID.
func DialPeer(ctx context.Context, addr string, keys *Keys, id string) (*PeerClient, error) {
	return dialPeer(ctx, systemNetwork{}, addr, keys, id)
}

func dialPeer(ctx context.Context, network Network, addr string, keys *Keys, id string) (*PeerClient, error) {
	tls, err := keys.tlsConfig(id)
	if err != nil {
		return nil, err
	}
	d := peerDialer{net: network, tls: tls, protocol: Protocol, cluster: func() string { return "" }}
	conn, err := d.dial(ctx, addr, kindFrames, "")
	if err != nil {
		return nil, fmt.Errorf("connect to node: %w", err)
	}
	return newPeer(conn), nil
}

func newPeer(conn *peerConn) *PeerClient {
	p := &PeerClient{id: conn.id}
	p.client = newFrameClient(conn, &p.counters)
	p.wg.Go(p.client.writeLoop)
	p.wg.Go(p.client.readLoop)
	return p
}

// ID returns the ID of the remote node.
func (p *PeerClient) ID() string { return p.id }

// Call sends a request to the node, like Cluster.Call. It is safe for concurrent use.
func (p *PeerClient) Call(ctx context.Context, kind FrameKind, payload []byte) ([]byte, error) {
	if len(payload) > MaxFramePayload {
		return nil, ErrTooLong
	}
	return p.client.call(ctx, kind, payload)
}

// Close closes the connection. Pending calls return ErrConnectionLost.
func (p *PeerClient) Close() error {
	p.client.fail(ErrConnectionLost)
	p.wg.Wait()
	return nil
}
