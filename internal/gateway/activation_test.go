package gateway

import (
	"slices"
	"testing"
)

func TestActivatedAddrs(t *testing.T) {
	for name, tt := range map[string]struct {
		count, names string
		want         []string
	}{
		"distinct names":  {"2", "web:tls", []string{"fd:web", "fd:tls"}},
		"repeated name":   {"3", "web:web:web", []string{"fd:web", "fd:web.2", "fd:web.3"}},
		"no names":        {"2", "", []string{"fd:unknown", "fd:unknown.2"}},
		"none":            {"0", "", nil},
		"not a number":    {"many", "web", nil},
		"count too large": {"1000000000", "web", nil},
		"negative":        {"-1", "web", nil},
	} {
		if got := activatedAddrs(tt.count, tt.names); !slices.Equal(got, tt.want) {
			t.Errorf("%s: activatedAddrs(%q, %q) = %q, want %q", name, tt.count, tt.names, got, tt.want)
		}
	}
}
