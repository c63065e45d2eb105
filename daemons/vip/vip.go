// Package vip manages floating (virtual) IP addresses, which only the lord of a legion may hold.
//
// The guardian of an epoch runs a [Keeper], which adds the addresses, announces them, and removes them before the lease
// is released. If the guardian dies, the node calls [Remove] instead. Each address also has a kernel lifetime that ends
// before the lease does, so it disappears even if no process is left to remove it.
package vip

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Address is a floating IP address on a network interface.
type Address struct {
	Prefix    netip.Prefix `json:"prefix"` // the address and the length of its network prefix
	Interface string       `json:"interface"`
}

// String returns the address in the form that Parse accepts.
func (a Address) String() string { return a.Prefix.String() + " " + a.Interface }

// maxInterfaceName is the kernel's limit on the length of an interface name.
const maxInterfaceName = 15

// Parse parses "ADDRESS/PREFIX INTERFACE".
func Parse(s string) (Address, error) {
	words := strings.Fields(s)
	if len(words) != 2 {
		return Address{}, errors.New("expected ADDRESS/PREFIX INTERFACE, such as 192.0.2.10/24 eth0")
	}

	prefix, err := netip.ParsePrefix(words[0])
	switch {
	case err != nil || prefix.Bits() == 0:
		return Address{}, fmt.Errorf("%q is not an address with a prefix length, such as 192.0.2.10/24 or 2001:db8::10/64", words[0])
	case !prefix.Addr().IsGlobalUnicast() || prefix.Addr().Is4In6():
		return Address{}, fmt.Errorf("%s cannot be a floating IP; use a global or private unicast address", prefix.Addr())
	case len(words[1]) > maxInterfaceName || strings.ContainsAny(words[1], "/:\x00"):
		return Address{}, fmt.Errorf("%q is not a valid interface name", words[1])
	}
	return Address{Prefix: prefix, Interface: words[1]}, nil
}

// expiryMargin is the time between the nominal end of an address's lifetime and the lease deadline. The kernel can
// remove an expired address about one second late.
const expiryMargin = 1500 * time.Millisecond

// lifetime returns the kernel lifetime in seconds for a lease that expires after remaining. It returns 0 if too little
// of the lease is left to set the address.
func lifetime(remaining time.Duration) int {
	return int(max(remaining-expiryMargin, 0) / time.Second)
}

// CheckTiming returns an error if an address could expire between two renewals of a lease with the given duration,
// renewal interval and retry delay. It allows one retry delay for a confirmation to arrive, and one lost renewal.
func CheckTiming(lease, renew, retry time.Duration) error {
	minLifetime := (renew + retry).Truncate(time.Second) + time.Second
	if least := minLifetime + retry + expiryMargin; lease < least {
		return fmt.Errorf("a lease of %v is too short for a floating IP, which would expire between renewals; "+
			"set legion-timing to lease=%v or more", lease, least)
	}
	return nil
}
