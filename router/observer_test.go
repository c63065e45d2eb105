package router

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"
)

// recordingObserver is an Observer that records how each request finished.
type recordingObserver struct{ ends []string }

func (w *recordingObserver) Begin(r *Request) { r.Place++ }

func (w *recordingObserver) End(r *Request) {
	source := map[Origin]string{ByHandler: "handler", ByRules: "rules", ByFile: "file"}[r.By]
	if !r.Counted() {
		source = "not counted"
	}
	if r.Started().After(time.Now()) {
		source = "in the future"
	}
	w.ends = append(w.ends, source+" "+http.StatusText(r.Status()))
}

// The Observer sees the end of every request, including one whose response is aborted.
func TestObserverSeesEveryRequestFinish(t *testing.T) {
	registry := Core().With(Menu{Handler: func(r *Request) {
		switch path, _ := r.Var("PATH_INFO"); path {
		case "/cut":
			r.WriteString("half")
			r.Abort(http.ErrAbortHandler)
		case "/panic":
			panic("test panic")
		}
		NotFound(r)
	}})
	rt := mustCompile(t, registry, "route = ^/rule return:200", "route = ^/probe donotcount:", "route = ^/probe return:200")
	w := &recordingObserver{}
	rt.Watch(w)
	for _, path := range []string{"/rule", "/handler", "/probe", "/panic", "/cut"} {
		func() {
			defer func() { _ = recover() }() // /cut panics with http.ErrAbortHandler
			get(rt, path)
		}()
	}
	want := []string{"rules OK", "handler Not Found", "not counted OK", "handler Internal Server Error", "handler OK"}
	if !slices.Equal(w.ends, want) {
		t.Errorf("observer recorded %q, want %q", w.ends, want)
	}
	if got := rt.Stats().Requests; got != 3 {
		t.Errorf("%d requests are counted, want 3", got)
	}
}

// ObserverSlot keeps its value when a Request is reused.
func TestObserverSlotSurvivesReset(t *testing.T) {
	r := &Request{Place: 7}
	r.begin(mustCompile(t, Core()), httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
	r.Uncount()
	r.reset()
	if r.Place != 7 || !r.Counted() || r.By != ByHandler {
		t.Errorf("after reset: slot %d, counted %t", r.Place, r.Counted())
	}
}

func TestHealthActionReportsReadiness(t *testing.T) {
	ready := true
	registry := Core().With(Menu{Actions: map[string]Builder{"health": Health(func() bool { return ready })}})
	rt := mustCompile(t, registry, "route-run = health:")
	if got := get(rt, "/"); got.Code != 200 || got.Body.String() != "OK" {
		t.Errorf("ready: got %d %q, want 200 OK", got.Code, got.Body)
	}
	ready = false
	if got := get(rt, "/"); got.Code != 503 {
		t.Errorf("not ready: status = %d, want 503", got.Code)
	}
	if _, err := Compile(parseRules(t, "route-run = health:live"), registry, discardLogger); err == nil {
		t.Error("health:live compiled, want an error")
	}
}
