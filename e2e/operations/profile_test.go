package operations

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestOnlyAdminSocketServesProfiles(t *testing.T) {
	const token = "profile-test-token-0123456789abcdef"
	apiAddr, metricsAddr := testenv.FreeAddr(t), testenv.FreeAddr(t)
	appSocket := filepath.Join(harness.MemoryDir(t), "app.sock")
	c := harness.NewCluster(t, 1, fmt.Sprintf("[cohort]\napi = %s\napi-token = admin:%s\nhttp-metrics = %s\napp-socket = %s\n",
		apiAddr, token, metricsAddr, appSocket), nil)
	c.StartAll()
	c.WaitReady()
	adminSocket := filepath.Join(c.Nodes[0].Data, api.SocketName)

	get := func(network, addr, name string) *http.Response {
		t.Helper()
		dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial(network, addr) }
		client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
		r, _ := http.NewRequest("GET", "http://localhost/debug/pprof/"+name, nil)
		r.Header.Set("Authorization", "Bearer "+token)

		resp, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { resp.Body.Close() })
		return resp
	}

	for name, want := range map[string]string{
		"profile?seconds=1": "nanoseconds", "heap": "main.gcBallast", "allocs": "main.gcBallast", "goroutine": "apiserver.Serve",
	} {
		unzipped, err := gzip.NewReader(get("unix", adminSocket, name).Body)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if data, err := io.ReadAll(unzipped); err != nil || !bytes.Contains(data, []byte(want)) {
			t.Errorf("%s: the profile lacks %q: %v", name, want, err)
		}

		for addr, network := range map[string]string{apiAddr: "tcp", metricsAddr: "tcp", c.Nodes[0].HTTP: "tcp", appSocket: "unix"} {
			if got := get(network, addr, name).StatusCode; got != http.StatusNotFound && got != http.StatusForbidden {
				t.Errorf("%s on %s: status %d, want 403 or 404", name, addr, got)
			}
		}
	}

	if got := get("unix", adminSocket, "profile?seconds=0").StatusCode; got != http.StatusBadRequest {
		t.Errorf("0 seconds: status %d, want 400", got)
	}
}
