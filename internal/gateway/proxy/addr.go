package proxy

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/sys/redact"
)

// SplitAddr returns the network ("tcp" or "unix") and the address to dial for addr. As in uWSGI, an address with a
// colon is TCP, unless it has the prefix "unix:".
func SplitAddr(addr string) (network, address string) {
	if path, ok := strings.CutPrefix(addr, "unix:"); ok {
		return "unix", path
	}
	if !strings.Contains(addr, ":") {
		return "unix", addr
	}
	return "tcp", addr
}

// IsSocketPath reports whether an address without a colon looks like a Unix socket, and not like a bare port or host
// name.
func IsSocketPath(addr string) bool {
	return strings.ContainsAny(addr, "/@") || strings.HasSuffix(addr, ".sock") || strings.HasSuffix(addr, ".socket")
}

// checkAddr checks that addr is a valid HOST:PORT or Unix socket path.
func checkAddr(addr string) error {
	kind, address := SplitAddr(addr)
	if address == "" {
		return errors.New("missing upstream address")
	}

	if kind == "unix" {
		if !IsSocketPath(address) {
			return fmt.Errorf("invalid upstream address %q: expected HOST:PORT or the path of a Unix socket", redact.URL(addr))
		}
		return nil
	}

	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("invalid upstream address %q: expected HOST:PORT", redact.URL(addr))
	}

	if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
		return fmt.Errorf("invalid port %q: expected a number from 1 to 65535", redact.URL(port))
	}
	return nil
}
