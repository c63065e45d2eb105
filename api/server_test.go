package api

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
)

// fakeNode is a Node with canned responses. Cache increments a counter unless the cache function overrides it.
type fakeNode struct {
	mu       sync.Mutex
	number   int64
	draining bool
	cache    func(ctx context.Context, r CacheRequest) (CacheResponse, error)
	stepDown func(ctx context.Context, legion string) error
}

func (f *fakeNode) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	return Status{Node: "n1", Draining: f.draining, Uptime: 90 * time.Second}
}

func (f *fakeNode) Cache(ctx context.Context, r CacheRequest) (CacheResponse, error) {
	if f.cache != nil {
		return f.cache(ctx, r)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.number++
	n := f.number
	return CacheResponse{Found: true, Number: &n}, nil
}

func (f *fakeNode) Drain(_ context.Context, on bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.draining = on
	return nil
}

func (f *fakeNode) CheckDrain() error { return nil }

func (f *fakeNode) Upgrade(_ context.Context, r UpgradeRequest) (UpgradeAccepted, error) {
	if r.Binary == "/not/ours" {
		return UpgradeAccepted{}, &Error{Conflict, "nothing was changed"}
	}
	return UpgradeAccepted{Node: "n1", From: "1", To: "2", Binary: r.Binary}, nil
}

func (f *fakeNode) Backup(_ context.Context, stale bool) (int64, io.ReadCloser, error) {
	if !stale {
		return 0, nil, &Error{NoQuorum, "no leader"}
	}
	return 8, io.NopCloser(strings.NewReader("a backup")), nil
}

func (f *fakeNode) TestAuth(_ context.Context, r AuthTestRequest) (AuthTestResponse, error) {
	return AuthTestResponse{Allowed: string(r.Password) == "right\xff", Rules: []AuthRuleResult{}}, nil
}

func (f *fakeNode) MonitoringHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "page "+r.URL.Path) })
}

func (f *fakeNode) RaiseAlarm(_ context.Context, name, text string) error {
	if name != "ops" || text != "disk full" {
		return &Error{NotFound, "no such alarm"}
	}
	return nil
}

func (f *fakeNode) TestAlarm(_ context.Context, name string) error {
	if name != "ops" {
		return &Error{Failed, "delivery failed"}
	}
	return nil
}

func (f *fakeNode) CronHistory(_ context.Context, job string) ([]CronRun, error) {
	return []CronRun{{Node: job, Success: true}}, nil
}

func (f *fakeNode) StartCronJob(_ context.Context, job string) (CronRun, error) {
	return CronRun{}, &Error{Conflict, job + " is still running"}
}

func (f *fakeNode) Members() Members { return nil }

func (f *fakeNode) Forget(ctx context.Context, node string) error { return f.StepDown(ctx, node, "") }

func (f *fakeNode) ClearLegion(ctx context.Context, legion string) error {
	return f.StepDown(ctx, "clear "+legion, "")
}

func (f *fakeNode) StepDown(ctx context.Context, legion, to string) error {
	if f.stepDown != nil {
		return f.stepDown(ctx, legion+to)
	}
	return nil
}

func doRequest(n Node, method, path string, body io.Reader) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	Handler(n).ServeHTTP(w, httptest.NewRequest(method, path, body))
	return w
}

// The monitoring endpoints are served next to /v1.
func TestHandlerServesMonitoringEndpoints(t *testing.T) {
	for _, path := range []string{"/metrics", "/livez", "/readyz"} {
		if w := doRequest(&fakeNode{}, http.MethodGet, path, nil); w.Code != 200 || w.Body.String() != "page "+path {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}
}

func TestHandlerMapsErrorsToKindsAndStatuses(t *testing.T) {
	for name, tt := range map[string]struct {
		err    error
		status int
		kind   ErrorKind
		text   string
	}{
		"bad request":                {&Error{BadRequest, "no verb"}, 400, BadRequest, "no verb"},
		"not found":                  {&Error{NotFound, "no item"}, 404, NotFound, "no item"},
		"conflict":                   {&Error{Conflict, "key exists"}, 409, Conflict, "key exists"},
		"no quorum":                  {&Error{NoQuorum, "no quorum"}, 503, NoQuorum, "no quorum"},
		"failed":                     {&Error{Failed, "disk full"}, 500, Failed, "disk full"},
		"wrapped keeps its kind":     {fmt.Errorf("set: %w", &Error{Conflict, "key exists"}), 409, Conflict, "key exists"},
		"any other error":            {errors.New("disk full"), 500, Failed, "disk full"},
		"deadline maps to no-quorum": {fmt.Errorf("set: %w", context.DeadlineExceeded), 503, NoQuorum, "timed out"},
		"node is stopping":           {fmt.Errorf("set: %w", context.Canceled), 503, NoQuorum, "the node is stopping"},
		"unknown kind":               {&Error{"moved", "resource moved"}, 500, "moved", "resource moved"},
	} {
		t.Run(name, func(t *testing.T) {
			n := &fakeNode{cache: func(context.Context, CacheRequest) (CacheResponse, error) { return CacheResponse{}, tt.err }}
			w := doRequest(n, http.MethodPost, "/v1/cache", strings.NewReader(`{"verb":"get","key":"a"}`))
			var e Error
			if err := json.Unmarshal(w.Body.Bytes(), &e); err != nil {
				t.Fatalf("response %q: %v", w.Body, err)
			}
			if w.Code != tt.status || e.Kind != tt.kind || !strings.Contains(e.Message, tt.text) {
				t.Errorf("response to %v = %d %+v, want %d %s %q", tt.err, w.Code, e, tt.status, tt.kind, tt.text)
			}
		})
	}
}

func TestErrorKindExitCodes(t *testing.T) {
	for kind, want := range map[ErrorKind]int{Failed: 1, BadRequest: 2, NotFound: 1, Conflict: 1, Unreachable: 3, NoQuorum: 4, "moved": 1} {
		if got := kind.ExitCode(); got != want {
			t.Errorf("%s.ExitCode() = %d, want %d", kind, got, want)
		}
	}
}

func TestHandlerRejectsInvalidRequests(t *testing.T) {
	deep := strings.Repeat("[", 1<<20)
	for name, tt := range map[string]struct {
		method, path, body string
		status             int
		text               string
	}{
		"empty body":              {"POST", "/v1/cache", "", 400, "invalid JSON"},
		"not JSON":                {"POST", "/v1/cache", "verb=get", 400, "invalid JSON"},
		"a list":                  {"POST", "/v1/cache", "[]", 400, "invalid JSON"},
		"truncated":               {"POST", "/v1/cache", `{"verb":"get"`, 400, "invalid JSON"},
		"too deep":                {"POST", "/v1/cache", deep, 400, "invalid JSON"},
		"misspelled key":          {"POST", "/v1/cache", `{"verb":"inc","key":"a","amout":5}`, 400, "amout"},
		"more than one value":     {"POST", "/v1/cache", `{"verb":"get","key":"a"}{"verb":"clear"}`, 400, "trailing data"},
		"not UTF-8":               {"POST", "/v1/cache", "{\"verb\":\"get\",\"key\":\"\xff\"}", 400, "UTF-8"},
		"number over 64 bits":     {"POST", "/v1/cache", `{"verb":"inc","key":"a","amount":9223372036854775808}`, 400, "invalid JSON"},
		"number with a fraction":  {"POST", "/v1/cache", `{"verb":"inc","key":"a","amount":1.5}`, 400, "invalid JSON"},
		"invalid base64":          {"POST", "/v1/cache", `{"verb":"set","key":"a","value":"%"}`, 400, "invalid JSON"},
		"longer than any value":   {"POST", "/v1/cache", `{"verb":"` + strings.Repeat("a", maxRequestBytes) + `"}`, 400, "longer"},
		"alarm without JSON":      {"POST", "/v1/alarms/ops", "disk full", 400, "invalid JSON"},
		"unknown alarm":           {"POST", "/v1/alarms/dev", `{"text":"disk full"}`, 404, "no such alarm"},
		"undeliverable alarm":     {"POST", "/v1/alarms/dev/test", "", 500, "delivery failed"},
		"invalid drain parameter": {"POST", "/v1/drain?off=maybe", "", 400, "off=maybe"},
		"wrong method":            {"GET", "/v1/cache", "", 405, "requires method POST, not GET"},
		"delete the status":       {"DELETE", "/v1/status", "", 405, "requires method GET, not DELETE"},
		"no such path":            {"GET", "/v1/nothing", "", 404, "/v1/nothing"},
		"no path at all":          {"GET", "/", "", 404, "no such endpoint: /"},
	} {
		t.Run(name, func(t *testing.T) {
			n := &fakeNode{cache: func(_ context.Context, r CacheRequest) (CacheResponse, error) {
				t.Errorf("Cache was called with %+v", r)
				return CacheResponse{}, nil
			}}
			w := doRequest(n, tt.method, tt.path, strings.NewReader(tt.body))
			var e Error
			if err := json.Unmarshal(w.Body.Bytes(), &e); err != nil {
				t.Fatalf("response %q: %v", w.Body, err)
			}
			if w.Code != tt.status || !strings.Contains(e.Message, tt.text) {
				t.Errorf("%s %s = %d %q, want %d with %q", tt.method, tt.path, w.Code, e.Message, tt.status, tt.text)
			}
		})
	}
}

func TestHandlerAcceptsLargestCacheValue(t *testing.T) {
	value := bytes.Repeat([]byte{0xff}, 1<<20) // the maximum cache blocksize
	var got CacheRequest
	n := &fakeNode{cache: func(_ context.Context, r CacheRequest) (CacheResponse, error) {
		got = r
		return CacheResponse{Found: true}, nil
	}}
	key := strings.Repeat("k", 4096)
	body := fmt.Sprintf(`{"verb":"set","key":%q,"value":%q}`, key, base64.StdEncoding.EncodeToString(value))
	if w := doRequest(n, http.MethodPost, "/v1/cache", strings.NewReader(body)); w.Code != http.StatusOK {
		t.Fatalf("set of 1 MiB = %d %s", w.Code, w.Body)
	}
	if !bytes.Equal(got.Value, value) || got.Key != key {
		t.Error("the node received a different key or value")
	}
}

func TestHandlerSetsDeadlinePerEndpoint(t *testing.T) {
	var left time.Duration
	note := func(ctx context.Context) {
		at, _ := ctx.Deadline() // the zero time if there is no deadline
		left = time.Until(at)
	}
	n := &fakeNode{
		cache: func(ctx context.Context, _ CacheRequest) (CacheResponse, error) {
			note(ctx)
			return CacheResponse{}, nil
		},
		stepDown: func(ctx context.Context, _ string) error {
			note(ctx)
			return nil
		},
	}
	doRequest(n, http.MethodPost, "/v1/cache", strings.NewReader(`{"verb":"get","key":"a"}`))
	if left <= 0 || left > defaultTimeout {
		t.Errorf("cache operation timeout = %v, want up to %v", left, defaultTimeout)
	}
	doRequest(n, http.MethodPost, "/v1/legions/web/step-down", nil)
	if left <= defaultTimeout || left > handoverTimeout {
		t.Errorf("step-down timeout = %v, want up to %v", left, handoverTimeout)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"verb":"inc","key":"a","amount":-5,"expires_ns":30000000000}`))
	f.Add([]byte(`{"verb":"set","key":"a","value":"aGVsbG8="} `))
	f.Add([]byte(`{"VERB":"get"}{}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		var r, again CacheRequest
		if decode(bytes.NewReader(b), &r) != nil {
			return
		}
		sent, err := json.Marshal(r)
		if err != nil {
			t.Fatalf("decode(%q) = %+v, which cannot be encoded: %v", b, r, err)
		}
		if err := decode(bytes.NewReader(sent), &again); err != nil {
			t.Fatalf("decode(%q): %v", sent, err)
		}
		if back, _ := json.Marshal(again); !bytes.Equal(back, sent) {
			t.Errorf("%q round-tripped to %q", sent, back)
		}
	})
}
