package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

func TestGuessAndLastAddress(t *testing.T) {
	const first, second, ambiguous = "172.17.0.1", "10.0.0.2", "several addresses"
	for name, tt := range map[string]struct {
		last        string // the saved address
		early, late string // the address of the peer at startup and later; "" if the lookup fails
		guessed     bool   // at startup
		want        string // the final address, or a part of the error
	}{
		"wrong guess":            {late: "10.0.0.1", guessed: true, want: second},
		"right guess":            {late: "172.17.0.9", guessed: true, want: first},
		"ambiguous at startup":   {early: "192.0.2.1", want: ambiguous},
		"ambiguous later":        {late: "192.0.2.1", guessed: true, want: ambiguous},
		"last without DNS":       {last: second, want: second},
		"last decides ambiguity": {last: second, early: "192.0.2.1", late: "192.0.2.1", want: second},
		"last is lost":           {last: "10.0.0.9", late: "10.0.0.1", guessed: true, want: second},
		"last is outdated":       {last: first, late: "10.0.0.1", want: second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				start := time.Now()
				w.net.SetDNS(func(ctx context.Context, _ string) ([]netip.Addr, error) {
					clock.Sleep(ctx, 4*lookupGrace)
					answer := tt.early
					if time.Since(start) > 20*time.Second {
						answer = tt.late
					}
					if answer == "" {
						return nil, errors.New("no such host")
					}
					return addrs(answer), nil
				})

				body := fmt.Sprintf(`{"version":1,"hosts":{},"reached":%q}`, tt.last)
				id := identityWithAddresses(w.t, checksumLine([]byte(body))+body)
				network := wildcardNetwork{&fakeInterfaces{Network: w.net.Host("n2", second), own: addrs(first, second)}}
				c, err := Open(Config{Node: "n2", Bind: ":7400", Join: []string{"peer:7400"}}, id, testKeys(), Meta{}, network, nil)
				if err == nil {
					if guessed := c.AddressWait() != ""; guessed != tt.guessed {
						w.t.Errorf("guessed = %t, want %t", guessed, tt.guessed)
					}
					ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
					defer cancel()
					err = c.Run(ctx, func() {})
				}

				if err != nil {
					if tt.want != ambiguous || !strings.Contains(err.Error(), ambiguous) {
						w.t.Errorf("got %v, want %s", err, tt.want)
					}
					return
				}
				if got := c.Self().Addr; got != tt.want+":7400" || c.AddressWait() != "" {
					w.t.Errorf("got %s and the wait %q, want %s", got, c.AddressWait(), tt.want)
				}
			})
		})
	}
}
