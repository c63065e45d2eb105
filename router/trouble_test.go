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
func TestTrouble(t *testing.T) {
	broken := errors.New("broken")
	for name, tt := range map[string]struct {
		handler func(*Request)
		want    string // status, kind and error; empty if OnError must not be called
	}{
		"success":                          {func(r *Request) { r.WriteHeader(200) }, ""},
		"not found":                        {NotFound, ""},
		"refused":                          {func(r *Request) { r.Fail(&Error{Status: 403, Err: broken}) }, ""},
		"failed":                           {func(r *Request) { r.Fail(broken) }, "500 broken"},
		"upstream unreachable":             {func(r *Request) { r.Abort(&Error{Status: 502, Err: broken}) }, "502 broken"},
		"upstream 5xx":                     {func(r *Request) { r.WriteHeader(503) }, "503 <nil>"},
		"timeout":                          {func(r *Request) { time.Sleep(time.Minute); r.Fail(context.DeadlineExceeded) }, "504 late context deadline exceeded"},
		"panic":                            {func(*Request) { panic("oh") }, "500 panic panic: oh"},
		"truncated response":               {func(r *Request) { r.WriteString("half"); r.Flush(); r.Abort(broken) }, "200 broken"},
		"panic mid-response":               {func(r *Request) { r.WriteString("half"); r.Flush(); panic("oh") }, "200 panic panic: oh"},
		"client disconnected":              {func(r *Request) { r.Remembered(hangUp{}).(func())(); r.Fail(r.Context().Err()) }, ""},
		"client disconnected mid-response": {func(r *Request) { r.WriteString("half"); r.Flush(); r.Remembered(hangUp{}).(func())(); r.Abort(broken) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, gone := context.WithCancel(t.Context())
				defer gone()
				var told []string
				menu := Core()
				menu.Handler = func(r *Request) {
					r.Remember(hangUp{}, func() { gone() })
					tt.handler(r)
				}
				menu.Troubled = func(r *Request, w Trouble) {
					what := ""
					if w.Late {
						what = "late "
					}
					if w.Panic {
						what = "panic "
						if len(w.Stack) == 0 || !strings.Contains(w.Stack[0].Function, "TestTrouble") || !strings.HasSuffix(w.Stack[0].File, "trouble_test.go") {
							t.Errorf("the stack begins with %+v", w.Stack)
						}
					}
					told = append(told, fmt.Sprintf("%d %s%v", r.Status(), what, w.Err))
				}
				site := compiledRouter(t, menu, "route-run = harakiri:30")
				for range 2 { // the second iteration reuses the pooled Request
					told = nil
					func() {
						defer func() { recover() }() //nolint:errcheck // a truncated response panics with http.ErrAbortHandler
						site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
					}()
					if got := strings.Join(told, "; "); got != tt.want {
						t.Errorf("reported %q, want %q", got, tt.want)
					}
				}
			})
		})
	}
}

// disconnectKey is the request value key of a function that simulates a client disconnect.
type hangUp struct{}

func TestBacktraceDepth(t *testing.T) {
	for depth, want := range map[int]int{0: 0, 2: 2} {
		menu := Core()
		menu.Handler = func(*Request) { panic("oh") }
		got := -1
		menu.Troubled = func(_ *Request, w Trouble) { got = len(w.Stack) }
		site, err := New(nil, Config{Backtrace: depth}, menu, quiet)
		if err != nil {
			t.Fatal(err)
		}
		if get(site, "/"); got != want {
			t.Errorf("with a depth of %d the stack has %d lines, want %d", depth, got, want)
		}
	}
}
