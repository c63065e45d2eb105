package gateway

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/router"
)

// Mount routes the paths under a prefix to an application. The prefix becomes SCRIPT_NAME and the rest of the path
// PATH_INFO.
type Mount struct {
	Prefix string
	Target string // http:ADDR, uwsgi:ADDR, fcgi:ADDR, scgi:ADDR, cgi:DIR, static:DIR or go:NAME
	Where  string
	Own    *proxy.ManagedApp // set if this node runs the application's processes
}

type mount struct {
	prefix string
	answer func(*router.Request)
}

func (m *mount) serve(r *router.Request, script, rest string) {
	r.AddVar("SCRIPT_NAME", script+m.prefix)
	r.AddVar("PATH_INFO", rest)
	m.answer(r)
}

// compileMounts builds the handler of each mount, and sorts the mounts so that the longest prefix matches first.
func (o *Origins) compileMounts(all []Mount) ([]mount, error) {
	var mounts []mount
	for _, m := range all {
		answer, err := o.mountTarget(m)
		if err != nil {
			return nil, fmt.Errorf("%s: mount: %w", m.Where, err)
		}
		at := 0
		prefix := strings.TrimSuffix(m.Prefix, "/")
		for at < len(mounts) && len(mounts[at].prefix) >= len(prefix) {
			at++
		}
		mounts = append(mounts[:at], append([]mount{{prefix, answer}}, mounts[at:]...)...)
	}
	return mounts, nil
}

func (o *Origins) mountTarget(m Mount) (func(*router.Request), error) {
	if !strings.HasPrefix(m.Prefix, "/") {
		return nil, fmt.Errorf("prefix %q must start with a slash: expected /PREFIX=KIND:ADDRESS", m.Prefix)
	}
	kind, what, _ := strings.Cut(m.Target, ":")
	switch kind {
	case "static":
		return o.static.DirHandler(what), nil
	case "cgi":
		return o.cgi.DirHandler(what), nil
	case kindGo:
		return o.inside(what)
	}
	if !proxy.IsProtocol(kind) {
		return nil, fmt.Errorf("invalid target %q: it must start with http:, uwsgi:, fcgi:, scgi:, cgi: or static:; run an application that needs an interpreter as a daemon", m.Target)
	}
	t, err := o.proxy.ParseGroup(m.Target)
	if err != nil {
		return nil, err
	}
	if m.Own != nil {
		return o.proxy.Manage(t, *m.Own), nil
	}
	return t.Serve, nil
}

// defaultApp returns the handler of the mount that default-app names, either by prefix or by its zero-based position in
// the configuration.
func (o *Origins) defaultApp() (func(*router.Request), error) {
	name := o.cfg.DefaultApp
	if name == "" || o.cfg.NoDefaultApp {
		return nil, nil
	}
	if n, err := strconv.Atoi(name); err == nil && n >= 0 && n < len(o.cfg.Mounts) {
		name = o.cfg.Mounts[n].Prefix
	}
	for _, m := range o.mounts {
		if m.prefix == strings.TrimSuffix(name, "/") {
			return m.answer, nil
		}
	}
	return nil, fmt.Errorf("%s: default-app: unknown mount %s", o.cfg.DefaultWhere, name)
}
