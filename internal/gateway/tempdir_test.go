package gateway

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/host"
)

func TestTempDirNoticeFollowsDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tmp")
	t.Setenv("TMPDIR", dir)

	synctest.Test(t, func(t *testing.T) {
		g := New(Config{}, http.NotFoundHandler(), discardLog)
		h := host.New()
		g.Register(h)
		go g.tempDir.run(t.Context())

		for _, step := range []struct {
			state   string
			change  func() error
			notices int
		}{
			{"a regular file", func() error { return os.WriteFile(dir, nil, 0o700) }, 1},
			{"missing", func() error { return os.Remove(dir) }, 1},
			{"writable", func() error { return os.Mkdir(dir, 0o700) }, 0},
			{"removed", func() error { return os.Remove(dir) }, 1},
		} {
			if err := step.change(); err != nil {
				t.Fatal(err)
			}
			synctest.Sleep(tempDirCheckInterval)

			if got := h.Status().Notices; len(got) != step.notices || len(h.Problems()) > 0 {
				t.Errorf("TMPDIR is %s: notices %v, problems %v; want %d and none", step.state, got, h.Problems(), step.notices)
			}
		}
	})
}

// whileGatewayRuns registers and runs g, and stops it when do returns.
func whileGatewayRuns(t *testing.T, g *Gateway, do func(*host.Host)) {
	t.Helper()
	h := host.New()
	g.Register(h)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := g.Run(ctx, func() {
		do(h)
		cancel()
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestTempDirNoticeRequiresListener(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	t.Setenv("TMPDIR", dir)

	synctest.Test(t, func(t *testing.T) {
		whileGatewayRuns(t, New(Config{}, http.NotFoundHandler(), discardLog), func(h *host.Host) {
			synctest.Wait()
			if got := h.Status().Notices; len(got) > 0 {
				t.Errorf("notices without a listener: %v", got)
			}
		})
	})

	g := New(Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0"}}}, http.NotFoundHandler(), discardLog)
	whileGatewayRuns(t, g, func(h *host.Host) {
		deadline := time.Now().Add(20 * time.Second)
		for len(h.Status().Notices) == 0 && time.Now().Before(deadline) {
			time.Sleep(time.Millisecond)
		}

		got := h.Status().Notices
		if len(got) != 1 || got[0].Kind != "gateway-tmpdir-unwritable" || !strings.Contains(got[0].Message, dir) {
			t.Errorf("notices with a listener: %v, want one about %s", got, dir)
		}
	})
}

func TestStalledTempDirBlocksNeitherStatusNorShutdown(t *testing.T) {
	stalled := make(chan struct{})
	g := New(Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0"}}}, http.NotFoundHandler(), discardLog)
	g.tempDir.check = func() error {
		close(stalled)
		<-t.Context().Done()
		return nil
	}

	whileGatewayRuns(t, g, func(h *host.Host) {
		<-stalled
		if got := h.Status().Notices; len(got) > 0 {
			t.Errorf("notices = %v, want none", got)
		}
	})
}
