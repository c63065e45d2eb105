package tcpforward

import (
	"net"
	"net/netip"
	"strconv"

	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// Config describes one forward.
type Config struct {
	Legion string
	Addr   string // listen address, as host:port or :port
	Port   uint16 // port on the lord's host
	Where  string // file:line, for error messages

	MaxDescriptors int                        // default MaxDescriptors
	Overload       *connlimit.OverloadManager // bounds the memory and CPU time of all clients of the node; may be nil
}

// Accepts reports whether the listener of c would accept a connection to port on host, as far as that can be determined
// without DNS. host is the address of this node, or "" if it is not known yet.
func (c Config) Accepts(host string, port uint16) bool {
	own, ownPort, _ := net.SplitHostPort(c.Addr)
	if n, _ := strconv.Atoi(ownPort); n != int(port) {
		return false
	}
	ip := parseHost(own)
	return own == "" || own == host || ip.IsUnspecified() || (ip.IsValid() && ip == parseHost(host))
}

// parseHost returns the IP address that host denotes, or the zero Addr if that requires DNS.
func parseHost(host string) netip.Addr {
	if host == "localhost" {
		host = "127.0.0.1"
	}
	ip, _ := netip.ParseAddr(host)
	return ip.Unmap().WithZone("")
}
