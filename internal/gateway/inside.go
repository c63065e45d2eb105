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

// kindGo is the kind of mount target that names a handler of the host application, as in go:NAME.
const kindGo = "go"

// goHandlerName returns the name by which mounts refer to the handler registered at prefix: go:shop for /shop, and go:/
// for the root.
func handlerName(prefix string) string {
	if name := strings.Trim(prefix, "/"); name != "" {
		return name
	}
	return "/"
}

// implicitMounts returns a mount for each Go handler that no configured mount refers to, at the prefix it was
// registered with.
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

// goHandler returns the handler for the mount target go:NAME.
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
		return nil, fmt.Errorf("go:%s requires a Go application that embeds cohort and registers this handler, but this binary has no handlers; run that application instead", name)
	}
	return nil, fmt.Errorf("unknown handler go:%s; handlers are registered for %s", name, strings.Join(slices.Sorted(maps.Keys(o.cfg.Handlers)), ", "))
}

// handlerWriter adapts a router.Request to http.ResponseWriter with the defaults of net/http: the status is 200 unless
// set, and a missing Content-Type is sniffed from the first bytes.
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

// sendHeaders writes the response headers, once. first is the start of the body, for content type sniffing.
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

// ReadFrom implements io.ReaderFrom, so that files can be sent with sendfile.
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

// Hijack implements http.Hijacker, for protocols such as WebSocket.
func (w *insider) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.begun = true
	return w.r.Hijack(http.StatusSwitchingProtocols)
}
