package connlimit

import (
	"slices"
	"testing"
	"time"
)

func TestClosingOrderHoldsAcrossPeersAndWithinProxy(t *testing.T) {
	const size = ordinaryPeerBytes / 2
	for _, peers := range []int{1, 6} {
		conns := []connUsage{ // newest first
			{starting: true},
			{},
			{starting: true, waited: time.Second},
			{inactive: true},
			{},
			{inactive: true, waited: time.Minute},
		}
		for i := range conns {
			conns[i].account = new(Account)
			conns[i].peer = peerPrefix(peerAddr(i % peers))
			conns[i].bytes = size
		}
		conns = append(conns, connUsage{account: new(Account), peer: peerPrefix(peerAddr(100)), bytes: 10 * size})

		var got []int
		for _, c := range closingOrder(conns) {
			got = append(got, slices.Index(conns, c))
		}
		if want := []int{6, 5, 3, 2, 0, 1, 4}; !slices.Equal(got, want) {
			t.Errorf("%d peers: order = %v, want %v", peers, got, want)
		}
	}
}

func TestFirstRoundClosesOnlyLikelyCause(t *testing.T) {
	for name, cause := range map[string]connUsage{"heavy": {bytes: mib}, "inactive": {bytes: 40 << 10, inactive: true}} {
		cause.account = new(Account)
		conns := []connUsage{cause}
		for i := range 1000 {
			conns = append(conns, connUsage{account: new(Account), peer: peerPrefix(peerAddr(i)), bytes: 40 << 10})
		}

		for _, first := range []bool{true, false} {
			d := decision{stage: StageClosing, excess: 0.5, available: testLimit, firstRound: first}
			victims := chooseVictims([]serverUsage{{role: RoleGateway, conns: conns}}, d)
			if onlyCause := slices.Equal(victims, []*Account{cause.account}); onlyCause != first {
				t.Errorf("%s, first round %v: %d victims", name, first, len(victims))
			}
		}
	}
}
