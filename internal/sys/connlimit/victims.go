package connlimit

import (
	"cmp"
	"net/netip"
	"slices"
)

// ordinaryPeerBytes is the estimated memory of a visitor with a few connections and requests.
const ordinaryPeerBytes = 512 << 10

// connUsage is the estimated memory of one open connection.
type connUsage struct {
	account *Account
	peer    netip.Prefix
	bytes   int64
}

// serverUsage lists the open connections of one server, oldest first.
type serverUsage struct {
	role  Role
	conns []connUsage
}

func totalBytes(conns []connUsage) (total int64) {
	for _, c := range conns {
		total += c.bytes
	}
	return total
}

// chooseVictims returns the connections to close for d. The estimates may be far too low, so they only determine the
// order, and how the measured excess is divided.
func chooseVictims(servers []serverUsage, d decision) []*Account {
	var gateway, largestService []connUsage
	var services int64
	for _, s := range servers {
		if s.role == RoleGateway {
			gateway = append(gateway, s.conns...)
			continue
		}

		services += totalBytes(s.conns)
		if totalBytes(s.conns) > totalBytes(largestService) {
			largestService = s.conns
		}
	}

	surplus := max(services-d.available/8, 0)
	serviceShare := int64(d.excess * float64(services))
	victims := largestFirst(largestService, min(surplus, serviceShare), 0)

	total := totalBytes(gateway)
	if d.stage == StageCritical {
		return append(victims, largestFirst(gateway, total, 0)...)
	}

	// The gateway is spared only as far as the surplus of the services can cover its share. Their clients may reconnect at
	// once, so waiting until there is no surplus would let a flood on the gateway keep its memory.
	share := int64(d.excess*float64(total)) - max(surplus-serviceShare, 0)

	// A few ordinary visitors are unlikely to be the cause. If they are, the stage becomes critical.
	var spared int64
	if total <= d.available/32 {
		spared = ordinaryPeerBytes
	}
	return append(victims, largestFirst(gateway, share, spared)...)
}

// largestFirst returns connections that hold at least the given bytes together. Each is the largest connection of the peer
// that holds the most once the earlier ones are closed; of equal ones, it is the oldest. It leaves spared bytes to each peer,
// even if the result then holds too little.
func largestFirst(conns []connUsage, bytes, spared int64) (victims []*Account) {
	held := map[netip.Prefix]int64{}
	for _, c := range conns {
		held[c.peer] += c.bytes
	}

	// The rank of a connection is what its peer holds when its turn comes.
	type ranked struct {
		connUsage
		rank int64
	}
	var order []ranked
	bySize := func(a, b connUsage) int { return cmp.Compare(b.bytes, a.bytes) }
	for _, c := range slices.SortedStableFunc(slices.Values(conns), bySize) {
		order = append(order, ranked{c, held[c.peer]})
		held[c.peer] -= c.bytes
	}
	slices.SortStableFunc(order, func(a, b ranked) int { return cmp.Compare(b.rank, a.rank) })

	for _, c := range order {
		if bytes <= 0 || c.rank <= spared {
			break
		}
		victims = append(victims, c.account)
		bytes -= c.bytes
	}
	return victims
}
