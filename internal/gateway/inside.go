package gateway

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/router"
)

// kindGo is a mount whose target is a handler of the Go program around the gateway.
const kindGo = "go"

// handlerName is what a handler is called in targets: go:shop is the one for /shop, and go:/ the one for everything.
func handlerName(prefix string) string {
	if name := strings.Trim(prefix, "/"); name != "" {
		return name
	}
	return "/"
}

// ownMounts gives each handler that no mount of the ini names the place it was made for.
func (c Config) ownMounts() (mounts []Mount) {
	named := map[string]bool{}
	for _, m := range c.Mounts {
		if kind, name, _ := strings.Cut(m.Target, ":"); kind == kindGo {
			named[handlerName(name)] = true
		}
	}
	for _, prefix := range slices.Sorted(maps.Keys(c.Handlers)) {
		if name := handlerName(prefix); !named[name] {
			mounts = append(mounts, Mount{Prefix: prefix, Target: kindGo + ":" + name, Where: "Handle(" + prefix + ")"})
		}
	}
	return mounts
}

// inside is what answers for go:NAME.
func (o *Origins) inside(name string) (func(*router.Request), error) {
	for prefix, h := range o.cfg.Handlers {
		if handlerName(prefix) == handlerName(name) {
			return func(r *router.Request) {
				w := &insider{r: r}
				h.ServeHTTP(w, proxy.LocalRequest(r))
				w.begin(nil)
			}, nil
		}
	}
	if len(o.cfg.Handlers) == 0 {
		return nil, fmt.Errorf("go:%s is a handler of a Go program that has this node inside, and this program has none: start that one", name)
	}
	return nil, fmt.Errorf("this program has no handler go:%s; it has those for %s", name, strings.Join(slices.Sorted(maps.Keys(o.cfg.Handlers)), ", "))
}

// insider is the answer as handlers of net/http know it: a head without a status is 200, and one without a type gets that
// of the first bytes.
type insider struct {
	r      *router.Request
	status int
	begun  bool
}

func (w *insider) Header() http.Header { return w.r.Header() }

func (w *insider) WriteHeader(status int) {
	if status < http.StatusOK {
		w.r.WriteHeader(status)
	} else if w.status == 0 {
		w.status = status
	}
}

// begin ends the head; first is what the body begins with.
func (w *insider) begin(first []byte) {
	if w.begun {
		return
	}
	w.begun = true
	head := w.r.Header()
	if _, typed := head["Content-Type"]; !typed && len(first) > 0 && head.Get("Content-Encoding") == "" {
		head.Set("Content-Type", http.DetectContentType(first))
	}
	w.r.WriteHeader(cmp.Or(w.status, http.StatusOK))
}

func (w *insider) Write(p []byte) (int, error) {
	w.begin(p)
	return w.r.Write(p)
}

// ReadFrom lets a file go to the client without being read here.
func (w *insider) ReadFrom(src io.Reader) (int64, error) {
	if _, typed := w.r.Header()["Content-Type"]; !typed && !w.begun {
		return io.Copy(struct{ io.Writer }{w}, src)
	}
	w.begin(nil)
	return w.r.ReadFrom(src)
}

func (w *insider) Flush() {
	w.begin(nil)
	w.r.Flush()
}

// Hijack is for protocols that are not HTTP, such as WebSockets.
func (w *insider) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.begun = true
	return w.r.Hijack(http.StatusSwitchingProtocols)
}
