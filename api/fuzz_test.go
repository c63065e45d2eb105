package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

// roundTripFunc is an http.RoundTripper that computes the response with a function.
type roundTripFunc func(*http.Request) *http.Response

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r), nil }

// Every request gets a JSON response with a documented status, and reaches the node only through the matching route.
func FuzzRequest(f *testing.F) {
	f.Add("GET", "/v1/status", "")
	f.Add("POST", "/v1/cache", `{"verb":"inc","key":"a","amount":-5,"expires_ns":30000000000}`)
	f.Add("POST", "/v1/drain?off=1", "")
	f.Add("POST", "/v1/legions/bl%75e/step-down", "")
	f.Add("GET", "/v1/backup?stale=1", "")
	f.Add("PUT", "//v1/cache", "{}")
	f.Fuzz(func(t *testing.T, method, target, body string) {
		req, err := http.NewRequest(method, "http://node", strings.NewReader(body))
		if err != nil {
			return
		}
		if req.URL, err = req.URL.Parse(target); err != nil || req.URL.Host != "node" {
			return
		}
		n := &fakeNode{}
		n.cache = func(_ context.Context, r CacheRequest) (CacheResponse, error) {
			if method != http.MethodPost || !strings.Contains(req.URL.Path, "cache") {
				t.Errorf("%s %s called Cache with %+v", method, target, r)
			}
			return CacheResponse{}, &Error{NotFound, "no cache"}
		}
		w := httptest.NewRecorder()
		Handler(n).ServeHTTP(w, req)
		switch {
		case w.Code == http.StatusTemporaryRedirect: // ServeMux redirects paths that contain // or ..
		case !slices.Contains([]int{200, 400, 404, 405, 409, 500, 503}, w.Code):
			t.Errorf("%s %q with %q returned undocumented status %d %s", method, target, body, w.Code, w.Body)
		case w.Header().Get("Content-Type") == "application/x-tar" && req.URL.Path == "/v1/backup":
		case w.Body.String() == "page "+req.URL.Path: // fakeNode's monitoring handler
		case method == http.MethodConnect: // ServeMux finds no path in a CONNECT request
		case !json.Valid(w.Body.Bytes()):
			t.Errorf("%s %q with %q returned %d %q, want JSON", method, target, body, w.Code, w.Body)
		}
		if n.draining && method != http.MethodPost {
			t.Errorf("%s %q drained the node", method, target)
		}
	})
}

// For any response, such as one from another version or another server, the client returns a result or an *Error.
func FuzzReply(f *testing.F) {
	f.Add(200, `{"node":"n1","members":[],"uptime_ns":5}`)
	f.Add(503, `{"kind":"no-quorum","error":"wait"}`)
	f.Add(200, `[`)
	f.Add(500, `{"kind":"","error":""}`)
	f.Fuzz(func(t *testing.T, status int, body string) {
		c := NewClient("nowhere")
		c.http.Transport = roundTripFunc(func(r *http.Request) *http.Response {
			w := httptest.NewRecorder()
			_, _ = w.WriteString(body)
			resp := w.Result()
			resp.StatusCode, resp.Request = status, r
			return resp
		})
		s, err := c.Status(t.Context())
		var e *Error
		if err != nil && (!errors.As(err, &e) || e.Message == "" || e.Kind == "") {
			t.Errorf("Status of %d %q = %v, want an Error with kind and text", status, body, err)
		}
		if err == nil && status != http.StatusOK {
			t.Errorf("Status of %d %q = %+v", status, body, s)
		}
		_, _ = c.Cache(t.Context(), CacheRequest{Verb: "get", Key: "a"}) // must not panic
	})
}
