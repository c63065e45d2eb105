package api

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
)

// roundTripFunc is an http.RoundTripper that computes the response with a function.
type roundTripFunc func(*http.Request) *http.Response

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r), nil }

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
