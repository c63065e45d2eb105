package cluster

import (
	"strings"
	"testing"
)

// An address can be reassigned to another node, so a dial must verify the peer's ID.
func TestDialRejectsUnexpectedNodeID(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	d := peerDialer{net: systemNetwork{}, cluster: func() string { return "" }}
	var err error
	if d.tls, err = testKeys().tlsConfig(newUUID()); err != nil {
		t.Fatal(err)
	}

	missing := newUUID()
	if c, err := d.dial(t.Context(), a.Self().Addr, kindFrames, missing); err == nil || !strings.Contains(err.Error(), "peer is node "+a.Self().ID) {
		t.Errorf("dial of %s at the address of %s = %v, %v; want an error that names the actual peer", missing, a.Self().ID, c, err)
	}

	c, err := d.dial(t.Context(), a.Self().Addr, kindFrames, a.Self().ID)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}
