package nat64

import (
	"cmp"
	"net/netip"
	"testing"
)

func TestUnmapConvertsOnlyGlobalAddresses(t *testing.T) {
	for text, want := range map[string]string{ // empty if the address is unchanged
		"64:ff9b::192.0.2.33":   "192.0.2.33",
		"64:ff9b::10.0.0.1":     "",
		"64:ff9b::127.0.0.1":    "",
		"64:ff9b::169.254.0.1":  "",
		"64:ff9b::100.64.0.1":   "",
		"64:ff9b::1":            "",
		"64:ff9b:1::192.0.2.33": "",
		"2001:db8::192.0.2.33":  "",
		"192.0.2.33":            "",
	} {
		if got := Unmap(netip.MustParseAddr(text)); got != netip.MustParseAddr(cmp.Or(want, text)) {
			t.Errorf("Unmap(%s) = %s, want %s", text, got, cmp.Or(want, text))
		}
	}
}
