package proxy

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// network tells sockets in the file system from host:port, by uWSGI's rule: a colon makes it TCP.
func SplitAddr(addr string) (network, address string) {
	if path, ok := strings.CutPrefix(addr, "unix:"); ok {
		return "unix", path
	}
	if !strings.Contains(addr, ":") {
		return "unix", addr
	}
	return "tcp", addr
}

// isSocketName says that an address without a colon is meant to be a file. A port or a host that lacks the other half is
// not.
func IsSocketPath(addr string) bool {
	return strings.ContainsAny(addr, "/@") || strings.HasSuffix(addr, ".sock") || strings.HasSuffix(addr, ".socket")
}

// checkBackend judges an address that does not depend on the request.
func CheckAddr(addr string) error {
	kind, address := SplitAddr(addr)
	if address == "" {
		return errors.New("the address is missing")
	}
	if kind == "unix" {
		if !IsSocketPath(address) {
			return fmt.Errorf("%q is neither HOST:PORT nor the path of a socket", addr)
		}
		return nil
	}
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("%q is not HOST:PORT", addr)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
		return fmt.Errorf("%q is not a port", port)
	}
	return nil
}
