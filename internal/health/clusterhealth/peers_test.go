package clusterhealth

import (
	"slices"
	"testing"
)

func TestPeerFaultNamesTheNodeThatDiffers(t *testing.T) {
	for name, tt := range map[string]struct {
		fault PeerFault
		want  []string
	}{
		"no peer":            {PeerFault{Inbound: true}, nil},
		"the only peer":      {PeerFault{Peers: []string{"n2"}}, []string{"n2"}},
		"two of three peers": {PeerFault{Peers: []string{"n2", "n3"}, Working: 1}, []string{"n2", "n3"}},
		"all peers":          {PeerFault{Peers: []string{"n2", "n3"}}, []string{"n1"}},
		"inbound":            {PeerFault{Peers: []string{"n2"}, Working: 1, Inbound: true}, []string{"n1"}},
	} {
		tt.fault.Kind, tt.fault.Self = TCPBlocked, "n1"
		var got []string
		for _, p := range tt.fault.Problems() {
			got = append(got, p.Node)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: problems name %v, want %v", name, got, tt.want)
		}
	}
}
