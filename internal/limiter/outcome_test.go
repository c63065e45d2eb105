package limiter

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/router"
)

// route replaces the router of f with one that applies limit a and the given rules, and then calls handler.
func (f *fixture) route(handler func(*router.Request), rules ...router.Rule) {
	registry := router.Builtins().With(router.Registry{Actions: map[string]router.ActionBuilder{"limit": f.Policy().Action}, Handler: handler})
	rules = append(rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: "limit:a"})
	var err error
	if f.router, err = router.Compile(rules, registry, slog.New(slog.DiscardHandler)); err != nil {
		f.t.Fatal(err)
	}
}

// slowUpstream behaves like the proxy with an upstream that responds after six seconds.
func slowUpstream(r *router.Request) {
	r.BeginUpstream(time.Minute)
	select {
	case <-time.After(6 * time.Second):
		r.WriteHeader(http.StatusOK)
	case <-r.Context().Done():
		r.Fail(&router.StatusError{Status: http.StatusBadGateway, Err: r.Context().Err()})
	}
}

// getAndDisconnect sends a request in the background, and returns after its client has disconnected.
func (f *fixture) getAndDisconnect() {
	ctx, disconnect := context.WithCancel(context.Background())
	go f.router.ServeHTTP(httptest.NewRecorder(), request("/", alice).WithContext(ctx))
	time.Sleep(time.Second)
	disconnect()
	synctest.Wait()
}

func TestDisconnectIsNotRefunded(t *testing.T) {
	runFixture(t, "name=a,rate=1/month,refund-on=5xx", func(t *testing.T, f *fixture) {
		f.route(slowUpstream)
		f.getAndDisconnect()
		f.want("429", "/", alice)
	})
}

func TestSlotIsHeldAfterDisconnectUntilUpstreamResponds(t *testing.T) {
	runFixture(t, "name=a,concurrency=1", func(t *testing.T, f *fixture) {
		f.route(slowUpstream)
		f.getAndDisconnect()
		f.want("429", "/", alice)
		time.Sleep(6 * time.Second)
		f.want("200", "/", alice)
	})
}

// endingWriter is the ResponseWriter of a gateway that ends a detached request after one second.
type endingWriter struct{ http.ResponseWriter }

func (endingWriter) Detach(_ <-chan struct{}, end func()) (release func()) {
	timer := time.AfterFunc(time.Second, end)
	return func() { timer.Stop() }
}

func TestEndedRequestHoldsSlotUntilTimeoutAndIsNotRefunded(t *testing.T) {
	runFixture(t, "name=a,concurrency=1,rate=2/month,refund-on=5xx", func(t *testing.T, f *fixture) {
		go f.cluster.Counts.Run(t.Context(), func() {}) // renews the slots
		f.route(slowUpstream)
		f.router.ServeHTTP(endingWriter{httptest.NewRecorder()}, request("/", alice))

		time.Sleep(time.Minute - time.Second)
		f.want("429", "/", alice)
		time.Sleep(2 * time.Second)
		f.want("200 429", "/", alice)
	})
}

func TestOnlySuccessfulGRPCCallIsRefunded(t *testing.T) {
	frame := func(flags byte, payload string) string {
		return string(binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(payload)))) + payload
	}
	text := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	ok, denied := frame(0x80, "grpc-status: 0\r\n"), frame(0x80, "grpc-message:no\r\ngrpc-status:16\r\n")

	for name, tc := range map[string]struct {
		kind, body, trailer string
		refunded            bool
	}{
		"Go handler, OK":          {"grpc", "", "0", true},
		"Go handler, error":       {"grpc+proto", "", "16", false},
		"web, OK":                 {"grpc-web+proto", frame(0, "hello") + frame(0, "") + ok, "", true},
		"web, error":              {"grpc-web", denied, "", false},
		"web, OK inside message":  {"grpc-web", frame(0, ok), "", false},
		"web, truncated trailers": {"grpc-web", ok[:len(ok)-1], "", false},
		"web text, OK":            {"grpc-web-text", text(frame(0, "hello")) + text(ok), "", true},
		"web text, error":         {"grpc-web-text", text(frame(0, ok)) + text(denied), "", false},
	} {
		t.Run(name, func(t *testing.T) {
			runFixture(t, "name=a,rate=1/m,refund-on=2xx", func(t *testing.T, f *fixture) {
				f.route(func(r *router.Request) {
					r.Header().Set("Content-Type", "application/"+tc.kind)
					r.WriteHeader(http.StatusOK)
					for part := range slices.Chunk([]byte(tc.body), 3) {
						r.Write(part)
					}
					r.Header().Set(http.TrailerPrefix+"Grpc-Status", tc.trailer)
				})
				f.want(map[bool]string{true: "200 200", false: "200 429"}[tc.refunded], "/", alice)
			})
		})
	}
}

func TestErrorRuleKeepsRetryAfter(t *testing.T) {
	for action, want := range map[string][]string{
		"return:429":               {"60"},
		"break:429":                {"60"},
		"send:later":               {"60"},
		"addheader:Retry-After: 5": {"5"},
		"delheader:Retry-After":    nil,
	} {
		runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
			f.route(func(*router.Request) {}, router.Rule{Chain: "error-route", Kind: router.KindMatch, Test: "^/refused", Action: action})
			f.get("/", alice)
			if got := f.get("/refused", alice).Result().Header["Retry-After"]; !slices.Equal(got, want) {
				t.Errorf("%s: Retry-After is %q, want %q", action, got, want)
			}
		})
	}
}
