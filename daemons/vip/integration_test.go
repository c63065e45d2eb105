//go:build integration

package vip

import (
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

// TestKernelExpiresAddressWithinMargin measures how late the kernel removes an expired address. The worst case is a
// change to another address just before the expiry, which postpones the kernel's next check by a second. The lease
// guarantee depends on the delay being less than expiryMargin.
func TestKernelExpiresAddressWithinMargin(t *testing.T) {
	runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		testenv.SkipOrFail(t, "create a network namespace (requires CAP_SYS_ADMIN): "+err.Error())
	}
	link := &netlink.Veth{Name: "eth0", PeerName: "peer"}
	if err := netlink.LinkAdd(link); err != nil {
		t.Fatal(err)
	}
	if err := netlink.LinkSetUp(link); err != nil {
		t.Fatal(err)
	}

	for _, a := range []Address{addr4, addr6} {
		var latest time.Duration
		other := Address{netip.PrefixFrom(a.Prefix.Addr().Next(), a.Prefix.Addr().BitLen()), a.Interface}
		for round := range 6 {
			if err := (linuxKernel{}).add(a, 1); err != nil {
				t.Fatal(err)
			}
			expiry := time.Now().Add(time.Second)
			time.Sleep(time.Duration(round) * 180 * time.Millisecond)

			if err := (linuxKernel{}).refresh(other, 60); err != nil {
				t.Fatal(err)
			}
			for ; ; time.Sleep(5 * time.Millisecond) {
				late := time.Since(expiry) // read first, so that a pause of this test cannot increase the result
				all, err := listAddresses()
				if err != nil {
					t.Fatal(err)
				}

				if !slices.ContainsFunc(all, func(p netlink.Addr) bool { return p.IP.Equal(a.Prefix.Addr().AsSlice()) }) {
					break
				}
				if latest = max(latest, late); late > expiryMargin {
					t.Fatalf("%s is still present %v after its lifetime", a, late)
				}
			}
		}
		t.Logf("%s expired up to %.2f s late", a, latest.Seconds())
	}
}
