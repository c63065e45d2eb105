package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestConfigCheck(t *testing.T) {
	const secret = "0123456789abcdef0123456789abcdef"
	good := Config{Name: "cohort", Node: "n1", Bind: "10.0.0.1:7400", Join: []string{"n2:7400", "[::1]:7400"}, Expect: 3, Secret: secret}
	for name, tt := range map[string]struct {
		change func(*Config)
		want   []string // substrings of the error; nil if the config is valid
	}{
		"valid":                        {func(*Config) {}, nil},
		"a cluster of one":             {func(c *Config) { *c = Config{Node: "n1"} }, nil},
		"no secret on loopback":        {func(c *Config) { c.Secret, c.Bind = "", "127.0.0.1:7400" }, nil},
		"no secret on ::1":             {func(c *Config) { c.Secret, c.Bind = "", "[::1]:7400" }, nil},
		"no secret on localhost":       {func(c *Config) { c.Secret, c.Bind = "", "localhost:7400" }, nil},
		"no secret on a network":       {func(c *Config) { c.Secret = "" }, []string{"cluster-secret is missing", "cohort secret"}},
		"no secret on all addresses":   {func(c *Config) { c.Secret, c.Bind = "", "0.0.0.0:7400" }, []string{"cluster-secret is missing"}},
		"no secret with an empty host": {func(c *Config) { c.Secret, c.Bind = "", ":7400" }, []string{"cluster-secret is missing"}},
		"no secret, public advertise":  {func(c *Config) { c.Secret, c.Bind, c.Advertise = "", "127.0.0.1:1", "n1:1" }, []string{"cluster-secret is missing"}},
		"31-character secret":          {func(c *Config) { c.Secret = secret[1:] }, []string{"31 characters", "at least 32"}},
		"an old secret that is short":  {func(c *Config) { c.OldSecret = "abc" }, []string{"cluster-old-secret has 3 characters"}},
		"an old secret alone":          {func(c *Config) { c.Secret, c.OldSecret, c.Bind = "", secret, "127.0.0.1:1" }, []string{"without a cluster-secret"}},
		"no port":                      {func(c *Config) { c.Bind = "10.0.0.1" }, []string{"cluster = 10.0.0.1", "HOST:PORT"}},
		"non-numeric port":             {func(c *Config) { c.Bind = "10.0.0.1:http" }, []string{"not a port number"}},
		"advertising all addresses":    {func(c *Config) { c.Advertise = "0.0.0.0:7400" }, []string{"cluster-advertise", "cannot reach"}},
		"joining without a port":       {func(c *Config) { c.Join = []string{"n2"} }, []string{"cluster-join = n2"}},
		"joining without a host":       {func(c *Config) { c.Join = []string{":7400"} }, []string{"host is missing"}},
		"a node without a name":        {func(c *Config) { c.Node = "" }, []string{"node:"}},
		"a name with a blank":          {func(c *Config) { c.Node = "n 1" }, []string{"invalid name"}},
		"a name that is too long":      {func(c *Config) { c.Name = strings.Repeat("x", 65) }, []string{"cluster-name", "65 bytes"}},
		"a negative number":            {func(c *Config) { c.Expect = -1 }, []string{"cluster-expect = -1"}},
		"all errors are reported":      {func(c *Config) { c.Node, c.Secret = "", "" }, []string{"node:", "cluster-secret"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := good
			tt.change(&c)
			err := c.Check()
			if (err == nil) != (tt.want == nil) {
				t.Fatalf("Check = %v, want %q", err, tt.want)
			}

			for _, part := range tt.want {
				if !strings.Contains(err.Error(), part) {
					t.Errorf("Check = %v, want %q in it", err, part)
				}
			}
		})
	}
}

func TestAdvertise(t *testing.T) {
	one := []string{"127.0.0.1", "::1", "fe80::1", "10.0.0.7"}
	names := hostResolver(func(_ context.Context, host string) ([]netip.Addr, error) {
		switch host {
		case "one":
			return addrs("10.0.0.9"), nil
		case "both":
			return addrs("2001:db8::1", "10.0.0.9"), nil
		case "self":
			return addrs("172.17.0.1", "10.0.0.7"), nil
		case "two":
			return addrs("10.0.0.8", "10.0.0.9"), nil
		}
		return nil, errors.New("no such host")
	})

	for name, tt := range map[string]struct {
		bound, advertise string
		join             []string
		own              []string
		want             string // "" if an error is expected
		wantErr          string
	}{
		"bound address":                 {bound: "10.0.0.5:7400", own: one, want: "10.0.0.5:7400"},
		"loopback":                      {bound: "127.0.0.1:7400", own: one, want: "127.0.0.1:7400"},
		"the only address":              {bound: "0.0.0.0:7400", own: one, want: "10.0.0.7:7400"},
		"the only IPv4 of both":         {bound: "[::]:7400", own: append(one, "2001:db8::1"), want: "10.0.0.7:7400"},
		"the only IPv6":                 {bound: "[::]:7400", own: []string{"::1", "2001:db8::1"}, want: "[2001:db8::1]:7400"},
		"several: ambiguous":            {bound: "0.0.0.0:7400", own: append(one, "172.17.0.1"), wantErr: "10.0.0.7, 172.17.0.1; add cluster-advertise"},
		"several: route to peers":       {bound: "0.0.0.0:7400", join: []string{"10.0.0.7:7400", "one:7400", "none:7400"}, own: append(one, "172.17.0.1", "10.0.0.200"), want: "10.0.0.7:7400"},
		"several: own name has both":    {bound: "[::]:7400", join: []string{"self:7400", "one:7400"}, own: append(one, "172.17.0.1"), want: "10.0.0.7:7400"},
		"several: own name off route":   {bound: "[::]:7400", join: []string{"one:7400", "172.17.0.9:7400"}, own: []string{"10.0.0.9", "172.17.0.1"}, want: "10.0.0.9:7400"},
		"several: only own name known":  {bound: "[::]:7400", join: []string{"one:7400", "none:7400"}, own: []string{"10.0.0.9", "172.17.0.1"}, want: "10.0.0.9:7400"},
		"several: peers on each":        {bound: "0.0.0.0:7400", join: []string{"one:7400", "172.17.0.9:7400"}, own: append(one, "172.17.0.1"), wantErr: "10.0.0.7, 172.17.0.1; add cluster-advertise"},
		"several: one is listed":        {bound: "[::]:7400", join: []string{"10.0.0.8:7400", "10.0.0.200:7400", "172.17.0.9:7400"}, own: append(one, "172.17.0.1", "10.0.0.200"), want: "10.0.0.200:7400"},
		"several: listed as 127.0.1.1":  {bound: "[::]:7400", join: []string{"127.0.1.1:7400", "one:7400"}, own: append(one, "172.17.0.1"), want: "10.0.0.7:7400"},
		"both families: IPv6 is listed": {bound: "[::]:7400", join: []string{"one:7400", "[2001:db8::1]:7400"}, own: append(one, "2001:db8::1"), want: "[2001:db8::1]:7400"},
		"both families: IPv6 peers":     {bound: "[::]:7400", join: []string{"127.0.1.1:7400", "[2001:db8::2]:7400"}, own: append(one, "2001:db8::1"), want: "[2001:db8::1]:7400"},
		"Debian's 127.0.1.1":            {bound: "127.0.1.1:7400", join: []string{"none:7400", "one:7400"}, own: one, wantErr: "10.0.0.9, cannot reach this node at 127.0.1.1"},
		"loopback, and itself by name":  {bound: "127.0.0.1:7400", join: []string{"one:7400"}, own: []string{"127.0.0.1", "10.0.0.9"}, want: "127.0.0.1:7400"},
		"no usable address":             {bound: "0.0.0.0:7400", own: []string{"127.0.0.1"}, wantErr: "add cluster-advertise"},
		"explicit, with several":        {bound: "0.0.0.0:7400", advertise: "10.1.1.1:7500", own: append(one, "172.17.0.1"), want: "10.1.1.1:7500"},
		"a name":                        {bound: "0.0.0.0:7400", advertise: "one:7400", want: "10.0.0.9:7400"},
		"a name with IPv4 and IPv6":     {bound: "0.0.0.0:7400", advertise: "both:7400", want: "10.0.0.9:7400"},
		"a name with several addresses": {bound: "0.0.0.0:7400", advertise: "two:7400", wantErr: "10.0.0.8:7400, 10.0.0.9:7400; specify which"},
		"unknown name":                  {bound: "0.0.0.0:7400", advertise: "none:7400", wantErr: "no such host"},
		"IPv4 written as IPv6":          {bound: "0.0.0.0:7400", advertise: "[::ffff:10.0.0.9]:7400", want: "10.0.0.9:7400"},
	} {
		t.Run(name, func(t *testing.T) {
			c := Config{Bind: tt.bound, Advertise: tt.advertise, Join: tt.join}
			got, err := c.advertise(t.Context(), netip.MustParseAddrPort(tt.bound), &fakeInterfaces{own: addrs(tt.own...)}, names)
			if tt.want != "" && (err != nil || got.String() != tt.want) {
				t.Errorf("advertise = %s, %v; want %s", got, err, tt.want)
			}
			if tt.want == "" && (err == nil || !strings.Contains(err.Error(), tt.wantErr)) {
				t.Errorf("advertise = %s, %v; want an error with %q", got, err, tt.wantErr)
			}
		})
	}
}

func addrs(all ...string) (out []netip.Addr) {
	for _, a := range all {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

// fakeInterfaces is a Network with a fixed set of local addresses.
type fakeInterfaces struct {
	Network
	own []netip.Addr
}

func (i *fakeInterfaces) Addresses() ([]netip.Addr, error) { return i.own, nil }

func (i *fakeInterfaces) SourceAddr(to netip.Addr) (netip.Addr, error) {
	for _, own := range i.own {
		if near, _ := own.Prefix(24); near.Contains(to) {
			return own, nil
		}
	}
	return netip.Addr{}, errors.New("no route")
}

func TestSystemNetworkListsLocalAddresses(t *testing.T) {
	own, err := systemNetwork{}.Addresses()
	if err != nil || len(own) == 0 {
		t.Errorf("Addresses = %v, %v; want loopback at least", own, err)
	}
	for _, to := range own {
		if to.IsLinkLocalUnicast() { // link-local addresses are ambiguous across interfaces
			continue
		}
		if from, err := (systemNetwork{}).SourceAddr(to); err != nil || from != to {
			t.Errorf("Toward(%v) = %v, %v; want itself", to, from, err)
		}
	}
}

// After an upgrade the node keeps its advertised address, even if the machine has gained other addresses.
func TestAdvertisedAddressIsKeptAfterUpgrade(t *testing.T) {
	c := &Cluster{
		cfg: Config{Bind: "0.0.0.0:7400", InheritedAddr: "10.0.0.3:7400"}, bound: netip.MustParseAddrPort("0.0.0.0:7400"),
		dialer: peerDialer{net: &fakeInterfaces{own: addrs("10.0.0.3", "172.17.0.1")}},
	}
	if got, err := c.findAddress(); err != nil || got.String() != c.cfg.InheritedAddr {
		t.Errorf("findAddress = %v, %v; want %s", got, err, c.cfg.InheritedAddr)
	}
}

func TestAddressChangeIsDetected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &fakeInterfaces{own: addrs("127.0.0.1", "10.0.0.3")}
		c := &Cluster{
			dialer: peerDialer{net: h}, bound: netip.MustParseAddrPort("0.0.0.0:7400"),
			self: netip.MustParseAddrPort("10.0.0.3:7400"), id: new(Identity), ctx: t.Context(),
		}

		c.view = newMemberView(func() Member { return Member{} })
		after := func(d time.Duration, now ...string) error {
			h.own = addrs(now...)
			for range unreachedChecks {
				c.nextAddress(t.Context())
			}
			time.Sleep(d)
			if ip, change := c.nextAddress(t.Context()); change {
				return fmt.Errorf("changes to %v", ip)
			}
			return nil
		}

		for name, err := range map[string]error{
			"address unchanged":       after(time.Hour, "127.0.0.1", "10.0.0.3"),
			"unplugged":               after(time.Hour, "127.0.0.1"),
			"changed briefly":         after(time.Second, "127.0.0.1", "10.0.0.9"),
			"restored, plus a bridge": after(time.Hour, "10.0.0.3", "172.17.0.1"),
			"only the bridge is left": after(time.Hour, "127.0.0.1", "172.17.0.1"),
			"two candidates":          after(time.Hour, "10.0.0.8", "10.0.0.9"),
		} {
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}

		if err := after(time.Minute, "127.0.0.1", "10.0.0.9"); err == nil {
			t.Error("address change was not detected")
		}
		c.view.members = []Member{{ID: "another", Alive: true}}
		if err := after(time.Hour, "127.0.0.1", "10.0.0.3"); err != nil {
			t.Errorf("address unchanged, with peers: %v", err)
		}

		_ = after(time.Minute, "10.0.0.3", "10.0.0.4")
		if err := after(time.Minute, "10.0.0.4"); err == nil {
			t.Error("change to a former secondary address was not detected")
		}
	})
}

func TestConfigMaySplitWhenExpectIsAtMostHalfOfJoin(t *testing.T) {
	for _, tt := range []struct {
		expect, addresses int
		client, want      bool
	}{
		{expect: 0, addresses: 3},
		{expect: 1, addresses: 0},
		{expect: 1, addresses: 1},
		{expect: 1, addresses: 2, want: true},
		{expect: 2, addresses: 3},
		{expect: 2, addresses: 4, want: true},
		{expect: 3, addresses: 5},
		{expect: 3, addresses: 6, want: true},
		{expect: 3, addresses: 7, want: true},
		{expect: 3, addresses: 6, client: true},
	} {
		c := Config{Expect: tt.expect, Join: make([]string, tt.addresses), Client: tt.client}
		if got := c.MaySplit(); got != tt.want {
			t.Errorf("%+v: MaySplit() = %t", tt, got)
		}
	}
}
