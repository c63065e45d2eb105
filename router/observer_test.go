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

func (o *recordingObserver) RequestStarted(r *Request) { r.ObserverSlot++ }

func (o *recordingObserver) RequestFinished(r *Request) {
	source := map[ResponseSource]string{SourceHandler: "handler", SourceRules: "rules", SourceFile: "file"}[r.Source]
	if !r.CountsInStats() {
		source = "not counted"
	}
	if r.StartTime().After(time.Now()) {
		source = "in the future"
	}
	o.ends = append(o.ends, source+" "+http.StatusText(r.Status()))
}

// The Observer sees the end of every request, including one whose response is aborted.
func TestObserverSeesEveryRequestFinish(t *testing.T) {
	registry := Builtins().With(Registry{Handler: func(r *Request) {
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
	rt.SetObserver(w)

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
	r := &Request{ObserverSlot: 7}
	r.begin(mustCompile(t, Builtins()), httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
	r.ExcludeFromStats()
	r.reset()
	if r.ObserverSlot != 7 || !r.CountsInStats() || r.Source != SourceHandler {
		t.Errorf("after reset: slot %d, counted %t", r.ObserverSlot, r.CountsInStats())
	}
}

func TestHealthActionReportsReadiness(t *testing.T) {
	ready := true
	registry := Builtins().With(Registry{Actions: map[string]ActionBuilder{"health": HealthAction(func() bool { return ready })}})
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
