package protocol

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cohortd/cohort/daemons/vip"
)

func TestVIPListMatchesGolden(t *testing.T) {
	m := Message{Kind: KindAssign}
	without, _ := AppendFrame(nil, &m)
	m.Assignment.Spec.VIPs = []vip.Address{{Prefix: netip.MustParsePrefix("192.0.2.10/24"), Interface: "eth0"}}
	with, err := AppendFrame(nil, &m)
	if err != nil {
		t.Fatal(err)
	}
	if want := string(without[frameHeaderSize:len(without)-1]) + "\x01\x12192.0.2.10/24 eth0"; string(with[frameHeaderSize:]) != want {
		t.Errorf("frame = %q, want %q", with[frameHeaderSize:], want)
	}
	if got, err := parseMessage(with[frameHeaderSize:]); err != nil || !slices.Equal(got.Assignment.Spec.VIPs, m.Assignment.Spec.VIPs) {
		t.Errorf("decoded %v, %v, want %v", got.Assignment.Spec.VIPs, err, m.Assignment.Spec.VIPs)
	}
}
