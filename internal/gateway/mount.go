package gateway

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/sys/redact"
	"github.com/cohortd/cohort/router"
)

// Mount routes the paths under a prefix to an application. The prefix becomes SCRIPT_NAME and the rest of the path
// PATH_INFO.
type Mount struct {
	Prefix  string
	Target  string // http:ADDR, https:ADDR, h2c:ADDR, uwsgi:ADDR, fcgi:ADDR, scgi:ADDR, cgi:DIR, static:DIR or go:NAME
	Where   string
	Managed *proxy.ManagedApp // set if this node runs the application's processes
}

// ToAddress reports whether m leads to an upstream whose processes this node does not run.
func (m Mount) ToAddress() bool {
	kind, _, _ := strings.Cut(m.Target, ":")
	return m.Managed == nil && proxy.IsProtocol(kind)
}

type compiledMount struct {
	prefix  string
	handler func(*router.Request)
}

func (m *compiledMount) serve(r *router.Request, script, rest string) {
	r.AddVar("SCRIPT_NAME", script+m.prefix)
	r.AddVar("PATH_INFO", rest)
	m.handler(r)
}

// compileMounts builds the handler of each mount, and sorts the mounts so that the longest prefix matches first.
func (p *Policy) compileMounts(all []Mount) ([]compiledMount, error) {
	var mounts []compiledMount
	for _, m := range all {
		handler, err := p.mountTarget(m)
		if err != nil {
			return nil, fmt.Errorf("%s: mount: %w", m.Where, err)
		}
		at := 0
		prefix := strings.TrimSuffix(m.Prefix, "/")
		for at < len(mounts) && len(mounts[at].prefix) >= len(prefix) {
			at++
		}
		mounts = append(mounts[:at], append([]compiledMount{{prefix, handler}}, mounts[at:]...)...)
	}
	return mounts, nil
}

// IsMountKind reports whether kind, the text before the first colon of a Mount's target, is one that the gateway serves.
func IsMountKind(kind string) bool {
	return kind == "static" || kind == "cgi" || kind == kindGo || proxy.IsProtocol(kind)
}

func (p *Policy) mountTarget(m Mount) (func(*router.Request), error) {
	h := p.handlers
	if !strings.HasPrefix(m.Prefix, "/") {
		return nil, fmt.Errorf("prefix %q must start with a slash: expected /PREFIX=KIND:ADDRESS", m.Prefix)
	}

	kind, arg, _ := strings.Cut(m.Target, ":")
	switch kind {
	case "static":
		return p.static.DirHandler(arg), nil
	case "cgi":
		return h.cgi.DirHandler(arg), nil
	case kindGo:
		return h.goHandler(arg)
	}

	if !proxy.IsProtocol(kind) {
		return nil, fmt.Errorf("invalid target %q: it must start with http:, https:, h2c:, uwsgi:, fcgi:, scgi:, cgi: or static:, "+
			"or name a Python application as FILE.py or MODULE:CALLABLE; for Perl or Ruby, use psgi or rack instead of mount",
			redact.URL(m.Target))
	}

	group, err := h.proxy.ParseGroup(m.Target)
	if err != nil {
		return nil, err
	}

	if m.Managed != nil {
		return h.proxy.Manage(group, *m.Managed), nil
	}
	return group.Serve, nil
}

// defaultApp returns the handler of the mount that default-app names, either by prefix or by its zero-based position in
// configured.
func (p *Policy) defaultApp(configured []Mount) (func(*router.Request), error) {
	h := p.handlers
	name := h.cfg.DefaultApp
	if name == "" || h.cfg.NoDefaultApp {
		return nil, nil
	}

	if n, err := strconv.Atoi(name); err == nil && n >= 0 && n < len(configured) {
		name = configured[n].Prefix
	}

	for _, m := range p.mounts {
		if m.prefix == strings.TrimSuffix(name, "/") {
			return m.handler, nil
		}
	}
	return nil, fmt.Errorf("%s: default-app: unknown mount %s", h.cfg.DefaultWhere, name)
}
