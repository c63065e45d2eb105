package vip

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestKeeperWithoutPromotionWaitsOnlyForAnOwnAddress(t *testing.T) {
	other := addr4.Prefix.Addr().Next()
	for name, tt := range map[string]struct {
		before []subnetAddress
		want   string
	}{
		"own address":             {[]subnetAddress{{other, time.Hour}}, "flushed"},
		"subnet of its own":       {nil, "flushed, add 58, announce"},
		"another legion's is set": {[]subnetAddress{{other, 3 * time.Second}}, "flushed, add 58, announce"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeKernel{promoteErr: unix.EPERM, others: tt.before}
				k := f.start(time.Minute)
				defer k.Stop()
				f.expect(t, k, "add 58, announce", State{Ready: true})

				f.mu.Lock()
				f.others = nil
				f.mu.Unlock()
				f.record("flushed", false)
				time.Sleep(checkInterval)
				f.expect(t, k, tt.want, State{Ready: true})
			})
		})
	}
}

// namespace runs functions in a network namespace with the interface eth0. A namespace belongs to a thread.
type namespace struct {
	t     *testing.T
	calls chan func()
	link  netlink.Link
}

func newNamespace(t *testing.T) *namespace {
	n := &namespace{t: t, calls: make(chan func()), link: &netlink.Veth{Name: "eth0", PeerName: "peer"}}
	t.Cleanup(func() { close(n.calls) })
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the test
		for f := range n.calls {
			f()
		}
	}()

	if err := n.do(func() error { return unix.Unshare(unix.CLONE_NEWNET) }); err != nil {
		t.Skip("create a network namespace (requires CAP_SYS_ADMIN):", err)
	}
	n.must(func() error { return netlink.LinkAdd(n.link) })
	n.must(func() error { return netlink.LinkSetUp(n.link) })
	n.must(func() error { return netlink.LinkSetUp(&netlink.Veth{Name: "peer"}) })
	n.disablePromotion() // a new namespace inherits the defaults of the host
	return n
}

func (n *namespace) do(f func() error) error {
	result := make(chan error)
	n.calls <- func() { result <- f() }
	return <-result
}

func (n *namespace) must(f func() error) {
	n.t.Helper()
	if err := n.do(f); err != nil {
		n.t.Fatal(err)
	}
}

func (n *namespace) disablePromotion() {
	for _, name := range []string{"all", "eth0"} {
		err := n.do(func() error {
			return os.WriteFile("/proc/sys/net/ipv4/conf/"+name+"/promote_secondaries", []byte("0"), 0)
		})
		if err != nil {
			n.t.Skip(err)
		}
	}
}

var ownAddress = &net.IPNet{IP: net.IPv4(192, 0, 2, 2), Mask: net.CIDRMask(24, 32)}

// ifup adds the machine's own address and its default route.
func (n *namespace) ifup() {
	n.must(func() error { return netlink.AddrAdd(n.link, &netlink.Addr{IPNet: ownAddress}) })
	n.must(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.IPv4(192, 0, 2, 1), Src: ownAddress.IP}) })
}

// state returns the IPv4 addresses, the primary one first, and the gateway.
func (n *namespace) state() string {
	var words []string
	n.must(func() error {
		addrs, errAddrs := netlink.AddrList(n.link, netlink.FAMILY_V4)
		for _, a := range addrs {
			words = append(words, a.IP.String())
		}
		routes, errRoutes := netlink.RouteList(n.link, netlink.FAMILY_V4)
		for _, r := range routes {
			if r.Gw != nil {
				words = append(words, fmt.Sprint("via ", r.Gw))
			}
		}
		return errors.Join(errAddrs, errRoutes)
	})
	return strings.Join(words, " ")
}

func (n *namespace) waitFor(want string) {
	n.t.Helper()
	for until := time.Now().Add(10 * time.Second); n.state() != want; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(until) {
			n.t.Fatalf("the interface has %q, want %q", n.state(), want)
		}
	}
}

// namespaceKernel is the real kernel in a namespace.
type namespaceKernel struct {
	n          *namespace
	real       linuxKernel
	promoteErr error
}

func (k namespaceKernel) add(a Address, lifetime int) error {
	return k.n.do(func() error { return k.real.add(a, lifetime) })
}

func (k namespaceKernel) refresh(a Address, lifetime int) error {
	return k.n.do(func() error { return k.real.refresh(a, lifetime) })
}

func (k namespaceKernel) announce(Address) error { return nil }

func (k namespaceKernel) remove(addrs []Address) error {
	return k.n.do(func() error { return k.real.remove(addrs) })
}

func (k namespaceKernel) promoteSecondaries(name string) error {
	if k.promoteErr != nil {
		return k.promoteErr
	}
	return k.n.do(func() error { return k.real.promoteSecondaries(name) })
}

func (k namespaceKernel) subnet(a Address) (found []subnetAddress, err error) {
	err = k.n.do(func() error {
		found, err = k.real.subnet(a)
		return err
	})
	return found, err
}

func TestMachineKeepsItsAddressAndRouteAfterNetworkRestart(t *testing.T) {
	for name, tt := range map[string]struct {
		promoteErr error
		expire     bool
	}{
		"handover":                   {},
		"expiry":                     {expire: true},
		"handover without promotion": {promoteErr: unix.EPERM},
		"expiry without promotion":   {promoteErr: unix.EPERM, expire: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNamespace(t)
			n.ifup()

			var expired atomic.Bool
			remaining := func() time.Duration {
				if expired.Load() {
					return 0
				}
				return expiryMargin + time.Second
			}
			k := start(namespaceKernel{n: n, promoteErr: tt.promoteErr}, []Address{addr4}, remaining, func() {})
			var events []Event
			waitUntil := func(what string, holds func(State) bool) {
				t.Helper()
				for until := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
					state, more := k.Poll()
					events = append(events, more...)
					if holds(state) {
						return
					}
					if time.Now().After(until) {
						t.Fatalf("timed out waiting until %s; events: %v", what, events)
					}
				}
			}
			stop := func() {
				k.Stop()
				waitUntil("the keeper is done", func(s State) bool { return s.Done })
			}
			defer stop()
			n.waitFor("192.0.2.2 192.0.2.10 via 192.0.2.1")

			n.disablePromotion() // as on an interface that was created again
			n.must(func() error {
				// The floating address goes first, in case the keeper has set promote_secondaries again.
				return errors.Join(Remove([]Address{addr4}), netlink.AddrDel(n.link, &netlink.Addr{IPNet: ownAddress}))
			})
			if tt.promoteErr == nil {
				n.waitFor("192.0.2.10")
				n.ifup()
				n.waitFor("192.0.2.10 192.0.2.2 via 192.0.2.1")
			} else {
				explains := func(e Event) bool { return e.Warn && strings.Contains(e.Text, "promote_secondaries cannot be set") }
				waitUntil("the keeper says why it waits", func(State) bool { return slices.ContainsFunc(events, explains) })
				n.waitFor("")
				n.ifup()
				n.waitFor("192.0.2.2 192.0.2.10 via 192.0.2.1")
			}

			if tt.expire {
				expired.Store(true)
			} else {
				stop()
			}
			n.waitFor("192.0.2.2 via 192.0.2.1")
		})
	}
}
