package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// identityWithAddresses returns an identity whose data directory has the given address book.
func identityWithAddresses(t *testing.T, file string) *Identity {
	id := identity(2)
	id.dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(id.dir, addressesFile), []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	return id
}

func addressesText(hosts string) string {
	body := `{"version":1,"hosts":{` + hosts + `}}`
	return checksumLine([]byte(body)) + body
}

func TestOwnAddressWhileDNSHangs(t *testing.T) {
	saved := addressesText(`"self":{"addresses":["10.0.0.2"],"local":true},"peer":{"addresses":["10.0.0.1"]},"nat":{"addresses":["192.0.2.1"]}`)
	detect := Config{Bind: ":7400", Join: []string{"peer:7400", "self:7400"}}
	advertise := Config{Bind: ":7400", Advertise: "self:7400"}
	for name, tt := range map[string]struct {
		cfg      Config
		file, ip string
		want     string // the address, or a part of the error or of AddressWait
		after    time.Duration
	}{
		"detected":               {detect, saved, "10.0.0.2", "10.0.0.2:7400", lookupGrace},
		"detected and changed":   {detect, saved, "10.0.0.9", "10.0.0.9:7400", lookupTimeout},
		"bound":                  {Config{Bind: "self:7400"}, saved, "10.0.0.2", "10.0.0.2:7400", lookupGrace},
		"bound and changed":      {Config{Bind: "self:7400"}, saved, "10.0.0.9", "lookup self", lookupTimeout},
		"advertised":             {advertise, saved, "10.0.0.2", "10.0.0.2:7400", lookupGrace},
		"advertised and changed": {advertise, saved, "10.0.0.9", "lookup self", lookupTimeout},
		"behind NAT":             {Config{Bind: ":7400", Advertise: "nat:7400"}, saved, "10.0.0.2", "192.0.2.1:7400", lookupTimeout},
		"damaged file":           {detect, strings.Replace(saved, "10.0.0.1", "10.0.0.3", 1), "10.0.0.2", "waiting for cluster-join", lookupTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				w.net.SetDNS(memnet.HangingDNS)
				network := wildcardNetwork{&fakeInterfaces{Network: w.net.Host("n2", tt.ip), own: addrs(tt.ip, "172.17.0.1")}}
				tt.cfg.Node = "n2"

				start := time.Now()
				c, err := Open(tt.cfg, identityWithAddresses(w.t, tt.file), testKeys(), Meta{}, network, nil)
				got := fmt.Sprint(err)
				if err == nil {
					defer c.Close()
					got = cmp.Or(c.AddressWait(), c.Self().Addr)
				}

				if !strings.Contains(got, tt.want) || time.Since(start) != tt.after {
					w.t.Errorf("got %q after %v, want %q after %v", got, time.Since(start), tt.want, tt.after)
				}
			})
		})
	}
}

// wildcardNetwork reports a listener on ":7400" as bound to all interfaces, as the system's network does.
type wildcardNetwork struct{ Network }

func (w wildcardNetwork) Listen(addr string) (net.Listener, error) {
	l, err := w.Network.Listen(addr)
	if err != nil || addr != ":7400" {
		return l, err
	}
	return wildcardListener{l}, nil
}

func (w wildcardNetwork) ListenPacket(string) (net.PacketConn, error) {
	return w.Network.ListenPacket(":7400")
}

type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 7400} }

func TestSlowDNSReplacesSavedAddressesOnce(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		w.seed = nil
		w.node(1).run()
		answer := addrs("10.0.0.1", "10.0.0.2")
		w.net.SetDNS(func(ctx context.Context, _ string) ([]netip.Addr, error) {
			clock.Sleep(ctx, 5*time.Second)
			answer = []netip.Addr{answer[1], answer[0]}
			return answer, ctx.Err()
		})

		w.seed = []string{"all:7400"}
		id := identityWithAddresses(w.t, addressesText(`"all":{"addresses":["10.0.0.66"]},"removed":{"addresses":["10.0.0.5"]}`))
		n := w.node(2, withIdentity(id)).run()
		w.wantAlive(15*time.Second, "n1 n2", n)
		time.Sleep(3 * addressCheckInterval)

		path := filepath.Join(id.dir, addressesFile)
		body := `{"version":1,"hosts":{"all":{"addresses":["10.0.0.1","10.0.0.2"]}},"reached":"10.0.0.2"}`
		want := checksumLine([]byte(body)) + body
		if got, err := os.ReadFile(path); string(got) != want {
			w.t.Errorf("the file has %q, %v; want %q", got, err, want)
		}

		if err := os.Remove(path); err != nil {
			w.t.Fatal(err)
		}
		time.Sleep(3 * joinInterval)
		if _, err := os.Stat(path); err == nil {
			w.t.Error("the file was written again, although only the order of the answer changed")
		}
		if failures := n.JoinFailures(); len(failures) > 0 {
			w.t.Errorf("JoinFailures = %v, want none", failures)
		}
	})
}
