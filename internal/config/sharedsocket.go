package config

import (
	"fmt"
	"strconv"
	"strings"
)

// sharedSocket is an address that listeners refer to as =N. uWSGI needs it to bind a privileged port before it switches
// user. A node binds every listener before that, so the reference is replaced with the address.
type sharedSocket struct {
	entry
	used bool
}

func (p *gatewayParser) addSharedSocket(e entry) error {
	p.shared = append(p.shared, sharedSocket{entry: e})
	return nil
}

// resolveAddr returns the address of the shared socket that addr refers to, or addr if it is not a reference.
func (p *gatewayParser) resolveAddr(addr string) (string, error) {
	index, isReference := strings.CutPrefix(addr, "=")
	if !isReference {
		return addr, nil
	}
	n, err := strconv.Atoi(index)
	if err != nil || n < 0 || n >= len(p.shared) {
		return "", fmt.Errorf("%s refers to a shared-socket that is not defined; the first one is =0", addr)
	}
	p.shared[n].used = true
	return p.shared[n].value, nil
}

func (p *gatewayParser) noticeUnusedSharedSockets() {
	for i, s := range p.shared {
		if !s.used {
			p.notice(s.position, "%s has no effect: no listener has the address =%d", s.key, i)
		}
	}
}
