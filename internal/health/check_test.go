package health

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func probe(t *testing.T, p Prober, target string, timeout time.Duration) error {
	t.Helper()
	c, err := NewCheck(target)
	if err != nil {
		t.Fatal(err)
	}
	c.Timeout = timeout
	return p.Probe(t.Context(), c)
}

func TestNetworkProbesReportFailuresWithoutTheURL(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/hang":
			<-r.Context().Done()
		case "/redirect":
			http.Redirect(w, r, "/error", http.StatusFound)
		case "/error":
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()

	check := func(target string, timeout time.Duration, want string) {
		t.Helper()
		err := probe(t, Prober{}, target, timeout)
		if (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret")) {
			t.Errorf("%s: got %v, want %q", target, err, want)
		}
	}

	tcp := "tcp:" + server.Listener.Addr().String()
	check(tcp, time.Minute, "")
	check(server.URL, time.Minute, "")
	check(server.URL+"/redirect", time.Minute, "")
	check(server.URL+"/error", time.Minute, "HTTP status 503")
	check(server.URL+"/hang", 20*time.Millisecond, "timed out after 20ms")

	server.Close()
	check(tcp, time.Minute, "refused")
	check(server.URL+"/?token=secret", time.Minute, "refused")
}

func FuzzNewCheck(f *testing.F) {
	for _, seed := range []string{"tcp:[::1]:80", "tcp::0", "http://a:b@h:80/x?y=z", "http://", "cmd:true", "cmd: ", "udp:h:1"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, target string) {
		if _, err := NewCheck(target); err == nil && strings.HasPrefix(target, httpPrefix) {
			if _, err := http.NewRequestWithContext(t.Context(), http.MethodGet, target, nil); err != nil {
				t.Errorf("accepted %q, which cannot be requested: %v", target, err)
			}
		}
	})
}
