package router

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// markerFilter appends its mark to each chunk and to the end of the body.
type marker struct {
	out  *Outlet
	mark string
	log  *[]string
}

func (m *marker) Write(p []byte) (int, error) { return m.out.Write([]byte(string(p) + m.mark)) }
func (m *marker) Flush() error                { return m.out.Flush() }
func (m *marker) Discard()                    { *m.log = append(*m.log, m.mark) }
func (m *marker) Close() error {
	_, err := m.out.Write([]byte("." + m.mark))
	return err
}

// routerWithMarkers returns a Router that adds the marker filters a and b and then calls handler.
func marked(t *testing.T, handler func(*Request), rules ...string) (site *Router, discarded *[]string) {
	t.Helper()
	discarded = &[]string{}
	menu := Core()
	menu.Handler = handler
	menu.Actions["mark"] = func(args string, _ *Scope) (Action, error) {
		return func(r *Request) Verdict {
			r.AddFilter(func(out *Outlet) Filter { return &marker{out, args, discarded} })
			return Next
		}, nil
	}
	return compiledRouter(t, menu, append([]string{"route-run = mark:a", "route-run = mark:b"}, rules...)...), discarded
}

func TestFilters(t *testing.T) {
	head := func(r *Request) { r.Head(200, "") }
	lost := errors.New("lost")
	for name, tt := range map[string]struct {
		handler   func(*Request)
		want      string
		discarded string
	}{
		"in order":       {func(r *Request) { head(r); io.WriteString(r, "x"); r.Write([]byte("y")) }, "200 xabyab.ab.b", ""},
		"without a body": {func(r *Request) { head(r) }, "200 .ab.b", ""},
		"filter added mid-body": {func(r *Request) {
			head(r)
			io.WriteString(r, "x")
			r.Collect(9, func([]byte) error { return nil })
			io.WriteString(r, "y")
		}, "200 xabyab.ab.b", ""},
		"bypassed":                {func(r *Request) { head(r); r.Unfiltered(); io.WriteString(r, "x") }, "200 x", "a b"},
		"whole":                   {func(r *Request) { head(r); r.Whole([]byte("x")) }, "200 x", "a b"},
		"from a reader":           {func(r *Request) { head(r); r.ReadFrom(strings.NewReader("x")) }, "200 xab.ab.b", ""},
		"aborted while buffering": {func(r *Request) { r.Hold(NewRoom(99, 99), pass, nil); head(r); io.WriteString(r, "x"); r.Abort(lost) }, "500 Internal Server Error", "a b"},
		"held":                    {func(r *Request) { r.Hold(NewRoom(99, 99), pass, nil); head(r); io.WriteString(r, "x"); r.Flush() }, "200 [xab.ab.b]", ""},
		"buffer limit exceeded, streamed": {func(r *Request) {
			r.Hold(NewRoom(4, 4), pass, nil)
			head(r)
			io.WriteString(r, "x")
			io.WriteString(r, "y")
		}, "200 xabyab.ab.b", ""},
		"buffer limit exceeded, rejected": {func(r *Request) {
			r.Hold(NewRoom(4, 4), pass, lost)
			head(r)
			io.WriteString(r, "x")
			io.WriteString(r, "y")
		}, "500 Internal Server Error", "a b"},
		"a filter fails late": {func(r *Request) { r.Hold(NewRoom(9, 9), func(*Outlet, []byte) error { return lost }, nil); head(r) }, "500 Internal Server Error", "a b"},
	} {
		t.Run(name, func(t *testing.T) {
			site, discarded := marked(t, tt.handler)
			got := get(site, "/")
			if have := fmt.Sprintf("%d %s", got.Code, got.Body); have != tt.want || strings.Join(*discarded, " ") != tt.discarded {
				t.Errorf("response %q, discarded %q, want %q and %q", have, *discarded, tt.want, tt.discarded)
			}
		})
	}
}

// blockedWriter simulates a client that does not read.
type stuck struct {
	*httptest.ResponseRecorder
	reads chan struct{}
}

func (s stuck) Write(p []byte) (int, error) {
	<-s.reads
	return s.ResponseRecorder.Write(p)
}

// Responses buffered for slow clients stay within the shared budget.
func TestHoldForManyClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		room, reads := NewRoom(100, 250), make(chan struct{})
		menu := Core()
		menu.Handler = func(r *Request) {
			var over error
			if r.HTTP.URL.Path == "/refuse" {
				over = errors.New("too long")
			}
			r.Hold(room, pass, over)
			r.Head(200, "")
			io.WriteString(r, strings.Repeat("x", 90))
		}
		site := compiledRouter(t, menu)
		var wg sync.WaitGroup
		whole, held := atomic.Int32{}, atomic.Int32{}
		for range 10 {
			wg.Go(func() {
				w := stuck{httptest.NewRecorder(), reads}
				site.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
				switch w.Body.Len() {
				case 90:
					whole.Add(1)
				case 92: // the body was buffered and bracketed
					held.Add(1)
				}
			})
		}
		synctest.Wait()
		if got := room.taken.Load(); got != 180 {
			t.Errorf("%d bytes buffered for slow clients, want 180 (two responses)", got)
		}
		if got := get(site, "/refuse"); got.Code != 503 || got.Header().Get("Retry-After") != "1" {
			t.Errorf("response that requires buffering: got %d %v, want 503", got.Code, got.Header())
		}
		close(reads)
		wg.Wait()
		if whole.Load() != 8 || held.Load() != 2 || room.taken.Load() != 0 {
			t.Errorf("%d responses streamed, %d buffered, %d bytes not released; want 8, 2 and none", whole.Load(), held.Load(), room.taken.Load())
		}
		if got := get(site, "/refuse"); got.Code != 200 {
			t.Errorf("after the budget was released: status = %d, want 200", got.Code)
		}
	})
}

// disconnectedWriter simulates a client that has disconnected.
type gone struct{ *httptest.ResponseRecorder }

func (gone) Write([]byte) (int, error) { return 0, errors.New("client disconnected") }

// The budget is released when a client disconnects.
func TestHoldForClientsThatLeave(t *testing.T) {
	room := NewRoom(100, 250)
	menu := Core()
	menu.Handler = func(r *Request) {
		r.Hold(room, pass, nil)
		r.Head(200, "")
		io.WriteString(r, strings.Repeat("x", 90))
		io.WriteString(r, strings.Repeat("x", 90))
	}
	compiledRouter(t, menu).ServeHTTP(gone{httptest.NewRecorder()}, httptest.NewRequest("GET", "/", nil))
	if got := room.taken.Load(); got != 0 {
		t.Errorf("%d bytes still buffered after the client disconnected", got)
	}
}

func pass(out *Outlet, body []byte) error {
	_, err := fmt.Fprintf(out, "[%s]", body)
	return err
}

// Abort after the headers were sent aborts the connection and discards the filters.
func TestAbort(t *testing.T) {
	site, discarded := marked(t, func(r *Request) {
		r.Head(200, "")
		io.WriteString(r, "half")
		r.Abort(errors.New("lost"))
	})
	defer func() {
		if p := recover(); p != http.ErrAbortHandler || len(*discarded) != 2 {
			t.Errorf("panic %v with %q discarded, want ErrAbortHandler and both", p, *discarded)
		}
	}()
	get(site, "/")
}

// CaptureBody skips a body that exceeds the limit.
func TestCollect(t *testing.T) {
	for limit, want := range map[int]string{4: "kept", 3: ""} {
		kept := ""
		menu := Core()
		menu.Handler = func(r *Request) {
			r.Collect(limit, func(body []byte) error {
				kept = string(body)
				return nil
			})
			io.WriteString(r, "ke")
			io.WriteString(r, "pt")
		}
		if got := get(compiledRouter(t, menu), "/").Body.String(); got != "kept" || kept != want {
			t.Errorf("with a limit of %d the client got %q and %q was kept, want %q", limit, got, kept, want)
		}
	}
}

func TestFileName(t *testing.T) {
	for name, tt := range map[string]struct {
		text, path string
		want       string // empty if an error is expected
	}{
		"plain":                   {"/srv${PATH_INFO}", "/a/b", "/srv/a/b"},
		"dots in a name":          {"/srv${PATH_INFO}", "/a..b", "/srv/a..b"},
		"traversal":               {"/srv${QUERY_STRING}", "/?/../x", ""},
		"traversal at the end":    {"/srv${QUERY_STRING}", "/?/x/..", ""},
		"encoded traversal":       {"/srv${PATH_INFO}", "/x%2f..%2f..%2fy", "/srv/y"},
		"a NUL":                   {"/srv${PATH_INFO}", "/x%00", ""},
		"dot-dot in the template": {"/srv/../x${PATH_INFO}", "/a", "/srv/../x/a"},
	} {
		var got string
		var err error
		menu := Core()
		menu.Actions["name"] = func(args string, s *Scope) (Action, error) {
			fileName := s.FileName(args)
			return func(r *Request) Verdict {
				got, err = fileName(r)
				return Next
			}, nil
		}
		get(compiledRouter(t, menu, "route-run = name:"+tt.text), tt.path)
		if got != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%s: %q, %v, want %q", name, got, err, tt.want)
		}
	}
}
