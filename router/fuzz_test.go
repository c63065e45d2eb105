package router

import (
	"bufio"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// panicDetector is a slog.Handler that fails the test when the router logs a panic, which otherwise shows only as a
// 500.
type panicDetector struct{ t *testing.T }

func (panicDetector) Enabled(context.Context, slog.Level) bool { return true }
func (d panicDetector) WithAttrs([]slog.Attr) slog.Handler     { return d }
func (d panicDetector) WithGroup(string) slog.Handler          { return d }
func (d panicDetector) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "panic") {
		r.Attrs(func(attr slog.Attr) bool { d.t.Errorf("%s: %s", r.Message, attr); return true })
	}
	return nil
}

// accessRules is a realistic rule set that denies /private/.
var accessRules = []string{
	"route-run = addheader:X-Path: ${PATH_INFO}",
	"route-if = startswith:${PATH_INFO};/private/ goto:guard",
	"route = ^/(?:public|open)/(.+)$ addvar:PART=$1",
	"route-host = ^(.*)\\.example\\.org(?::\\d+)?$ addvar:SITE=$1",
	"route-if-not = empty:${PART} addheader:X-Part: ${PART}",
	"route-if = ipv4in:${REMOTE_ADDR};10.0.0.0/8 addheader:X-Near: ${HTTP_X_FORWARDED_FOR}",
	"route-qs = (?:^|&)n=(-?\\d+) addvar:N=$1",
	"route-if = ishigher:${N};5 return:429",
	"route-run = rewrite:/x/${cookie[a]}/${qs[b]}",
	"route-run = return:200",
	"route-label = guard",
	"route-run = break:403 Forbidden",
}

// For any request, no rule panics, repeating the request gives the same response, and exactly the paths under /private/
// are denied.
func FuzzRequest(f *testing.F) {
	for _, raw := range []string{
		"GET /public/a?n=7 HTTP/1.1\r\nHost: a.example.org\r\n\r\n",
		"GET /private/a HTTP/1.1\r\nHost: x\r\n\r\n",
		"GET //private/a HTTP/1.1\r\nHost: x\r\n\r\n",
		"GET /%70rivate/./a%0a HTTP/1.1\r\nHost: x\r\nCookie: a=b; a=\"c\"\r\n\r\n",
		"POST http://y:80/public/../private/ HTTP/1.0\r\n\r\n",
		"OPTIONS * HTTP/1.1\r\nHost: [::1]:80\r\nX-Forwarded-For: 1.2.3.4\r\n\r\n",
		"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n",
	} {
		f.Add(raw, "10.1.2.3:4")
	}

	f.Fuzz(func(t *testing.T, raw, from string) {
		rt, err := Compile(parseRules(t, accessRules...), Builtins(), slog.New(panicDetector{t}))
		if err != nil {
			t.Fatal(err)
		}

		var last *httptest.ResponseRecorder
		for range 2 {
			req, err := http.ReadRequest(bufio.NewReader(strings.NewReader(raw)))
			if err != nil {
				return
			}

			req.RemoteAddr = from
			w := httptest.NewRecorder()
			rt.ServeHTTP(w, req)
			if last != nil && (w.Code != last.Code || w.Body.String() != last.Body.String()) {
				t.Errorf("%q: got %d %q, and then %d %q", raw, last.Code, last.Body, w.Code, w.Body)
			}
			last = w
		}

		if path := MergeSlashes(last.Header().Get("X-Path")); strings.HasPrefix(path, "/private/") != (last.Code == http.StatusForbidden) {
			t.Errorf("%q has the path %q and: got %d", raw, path, last.Code)
		}
	})
}

// An empty address or network never matches, and no address matches as both IPv4 and IPv6.
func FuzzNetworks(f *testing.F) {
	f.Add("10.2.3.4", "10.0.0.0/8")
	f.Add("fe80::1%eth0", "fe80::/10")
	f.Add("::ffff:10.0.0.1", "10.0.0.0/8")

	f.Fuzz(func(t *testing.T, addr, network string) {
		in := func(f ipFamily) bool {
			n, err := f.network(network)
			return err == nil && networkContains(addr, n)
		}

		four, six := in(ipv4), in(ipv6)
		if four && six {
			t.Errorf("%q is in %q as IPv4 and as IPv6", addr, network)
		}
		if (four || six) && (addr == "" || network == "") {
			t.Errorf("%q is in %q", addr, network)
		}
	})
}
