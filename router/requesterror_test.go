package router

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// OnError is called once per failed request, and not for failures caused by the client.
func TestOnErrorReportsServerSideFailures(t *testing.T) {
	broken := errors.New("broken")
	for name, tt := range map[string]struct {
		handler func(*Request)
		want    string // status, kind and error; empty if OnError must not be called
	}{
		"success":              {func(r *Request) { r.WriteHeader(200) }, ""},
		"not found":            {NotFound, ""},
		"refused":              {func(r *Request) { r.Fail(&StatusError{Status: 403, Err: broken}) }, ""},
		"failed":               {func(r *Request) { r.Fail(broken) }, "500 broken"},
		"upstream unreachable": {func(r *Request) { r.Abort(&StatusError{Status: 502, Err: broken}) }, "502 broken"},
		"upstream 5xx":         {func(r *Request) { r.WriteHeader(503) }, "503 <nil>"},
		"timeout":              {func(r *Request) { time.Sleep(time.Minute); r.Fail(context.DeadlineExceeded) }, "504 late context deadline exceeded"},
		"panic":                {func(*Request) { panic("oh") }, "500 panic panic: oh"},
		"truncated response":   {func(r *Request) { r.WriteString("half"); r.Flush(); r.Abort(broken) }, "200 broken"},
		"panic mid-response":   {func(r *Request) { r.WriteString("half"); r.Flush(); panic("oh") }, "200 panic panic: oh"},
		"client disconnected":  {func(r *Request) { r.Value(disconnectKey{}).(func())(); r.Fail(r.Context().Err()) }, ""},
		"client disconnected mid-response": {func(r *Request) {
			r.WriteString("half")
			r.Flush()
			r.Value(disconnectKey{}).(func())()
			r.Abort(broken)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, gone := context.WithCancel(t.Context())
				defer gone()
				var reported []string
				registry := Builtins()
				registry.Handler = func(r *Request) {
					r.SetValue(disconnectKey{}, func() { gone() })
					tt.handler(r)
				}

				registry.OnError = func(r *Request, w RequestError) {
					what := ""
					if w.TimedOut {
						what = "late "
					}
					if w.Panic {
						what = "panic "
						if len(w.Stack) == 0 || !strings.Contains(w.Stack[0].Function, "TestOnErrorReportsServerSideFailures") || !strings.HasSuffix(w.Stack[0].File, "requesterror_test.go") {
							t.Errorf("the stack begins with %+v", w.Stack)
						}
					}
					reported = append(reported, fmt.Sprintf("%d %s%v", r.Status(), what, w.Err))
				}

				rt := mustCompile(t, registry, "route-run = harakiri:30")
				for range 2 { // the second iteration reuses the pooled Request
					reported = nil
					func() {
						defer func() { recover() }() // a truncated response panics with http.ErrAbortHandler
						rt.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
					}()
					if got := strings.Join(reported, "; "); got != tt.want {
						t.Errorf("reported %q, want %q", got, tt.want)
					}
				}
			})
		})
	}
}

// disconnectKey is the request value key of a function that simulates a client disconnect.
type disconnectKey struct{}

func TestBacktraceDepth(t *testing.T) {
	for depth, want := range map[int]int{0: 0, 2: 2} {
		registry := Builtins()
		registry.Handler = func(*Request) { panic("oh") }
		got := -1
		registry.OnError = func(_ *Request, w RequestError) { got = len(w.Stack) }
		rt, err := New(nil, Config{BacktraceDepth: depth}, registry, discardLogger)
		if err != nil {
			t.Fatal(err)
		}
		if get(rt, "/"); got != want {
			t.Errorf("with a depth of %d the stack has %d lines, want %d", depth, got, want)
		}
	}
}
