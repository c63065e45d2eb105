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

func TestMultiplexedShortRequestsAreSparedWithinQuota(t *testing.T) {
	const streams = 2000 // 78 MiB
	for name, tt := range map[string]struct {
		conn        connUsage // of peer 0
		streamPeers int
		wantClosed  bool
	}{
		"streams through the same proxy":   {conn: connUsage{short: true, bytes: 8 * mib}, streamPeers: 1},
		"streams from other addresses":     {conn: connUsage{short: true, bytes: 4 * mib}, streamPeers: streams},
		"over the quota":                   {conn: connUsage{short: true, bytes: 12 * mib}, streamPeers: 1, wantClosed: true},
		"heavy peer beside ordinary peers": {conn: connUsage{short: true, bytes: 8 * mib}, streamPeers: streams, wantClosed: true},
		"no short request":                 {conn: connUsage{bytes: mib}, streamPeers: 1, wantClosed: true},
		"unfinished headers":               {conn: connUsage{starting: true, bytes: mib}, streamPeers: 1, wantClosed: true},
	} {
		var conns []connUsage
		for i := range streams {
			conns = append(conns, connUsage{account: new(Account), peer: peerPrefix(peerAddr(i % tt.streamPeers)), bytes: 40 << 10})
		}
		tt.conn.account = new(Account)
		tt.conn.peer = peerPrefix(peerAddr(0))
		conns = append(conns, tt.conn)

		d := decision{stage: StageClosing, excess: 0.125, available: testLimit, firstRound: true}
		victims := chooseVictims([]serverUsage{{role: RoleGateway, conns: conns}}, d)
		if closed := slices.Contains(victims, tt.conn.account); closed != tt.wantClosed || len(victims) == 0 {
			t.Errorf("%s: closed = %v among %d victims, want %v", name, closed, len(victims), tt.wantClosed)
		}
	}
}

func TestConnectionOverQuotaDoesNotExposeOtherShortRequests(t *testing.T) {
	conns := []connUsage{{short: true, bytes: 40 << 10}, {short: true, bytes: 2 * mib}} // newest first
	spareShortRequests(conns, mib)
	if !conns[0].spared || conns[1].spared {
		t.Errorf("spared: small %v, large %v; want only the small one", conns[0].spared, conns[1].spared)
	}
}
