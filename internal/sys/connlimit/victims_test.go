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

func TestShortRequestsAreSparedWithinQuota(t *testing.T) {
	const conns = 1000
	for name, tt := range map[string]struct {
		short, shortPeers int // the newest connections have short requests; the others are streams
		wantShort         int // of the 125 victims
	}{
		"few":            {short: 100, shortPeers: 100, wantShort: 0},
		"over the quota": {short: 200, shortPeers: 200, wantShort: 75},
		"flood":          {short: 700, shortPeers: 700, wantShort: 125},
		"one heavy peer": {short: 100, shortPeers: 1, wantShort: 88},
	} {
		var usage []connUsage
		isShort := map[*Account]bool{}
		for i := range conns {
			c := connUsage{account: new(Account), peer: peerPrefix(peerAddr(i)), bytes: 40 << 10, short: i < tt.short}
			if c.short {
				c.peer = peerPrefix(peerAddr(i % tt.shortPeers))
			}
			usage = append(usage, c)
			isShort[c.account] = c.short
		}

		d := decision{stage: StageClosing, excess: 0.125, available: testLimit}
		victims := chooseVictims([]serverUsage{{role: RoleGateway, conns: usage}}, d)
		short := slices.DeleteFunc(victims, func(a *Account) bool { return !isShort[a] })
		if len(short) != tt.wantShort {
			t.Errorf("%s: %d short requests are closed, want %d", name, len(short), tt.wantShort)
		}
	}
}
