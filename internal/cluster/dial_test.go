package cluster

import (
	"strings"
	"testing"
)

// Addresses move from node to node: whoever answers at one is asked who it is.
func TestAnotherNodeAtAnAddress(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	d := dialler{net: machine{}, cluster: func() string { return "" }}
	var err error
	if d.tls, err = testKeys().tlsConfig(newUUID()); err != nil {
		t.Fatal(err)
	}
	missing := newUUID()
	if c, err := d.dial(t.Context(), a.Self().Addr, kindFrames, missing); err == nil || !strings.Contains(err.Error(), a.Self().ID+" answers there") {
		t.Errorf("dial of %s at the address of %s = %v, %v; want an error that says who is there", missing, a.Self().ID, c, err)
	}
	c, err := d.dial(t.Context(), a.Self().Addr, kindFrames, a.Self().ID)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}
