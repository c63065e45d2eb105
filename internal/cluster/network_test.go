package cluster

import (
	"testing"
	"time"
)

func TestKernelReportsRoundTripOfNewConnection(t *testing.T) {
	var network systemNetwork
	l, err := network.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	start := time.Now()
	conn, err := network.Dial(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if got, dial := network.RoundTrip(conn), time.Since(start); got <= 0 || got > dial {
		t.Errorf("the round trip is %v, want more than 0 and at most the %v of the dial", got, dial)
	}
}
