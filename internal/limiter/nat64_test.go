package limiter

import (
	"net/netip"
	"testing"

	"github.com/cohortd/cohort/api"
)

func TestNAT64ClientCountsAsItsIPv4Address(t *testing.T) {
	lim := new(limit)
	lim.IPv6Prefix = 64
	lim.Exempt = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("192.0.2.0/24")}
	for text, want := range map[string]string{"64:ff9b::192.0.2.1": "192.0.2.1", "64:ff9b::10.0.0.1": "64:ff9b::/64"} {
		id, addr, err := lim.resolve(api.LimitKey{Key: text})
		if err != nil || id.address() != want || lim.exempts(addr) != id.prefix.IsSingleIP() {
			t.Errorf("%s counts as %s, exempt: %t, %v; want %s", text, id.address(), lim.exempts(addr), err, want)
		}
	}

	if _, _, err := lim.resolve(api.LimitKey{Key: "64:ff9b::192.0.2.0/120"}); err == nil {
		t.Error("a prefix of several clients is accepted as a key")
	}
}
