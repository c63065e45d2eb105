package gateway

import (
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
)

// fullBacklogAddr returns the address of a listener whose accept queue is full, so that connection attempts hang.
func fullBacklogAddr(t *testing.T) string {
	t.Helper()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Close(fd) })

	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Listen(fd, 0); err != nil {
		t.Fatal(err)
	}

	name, err := syscall.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}

	addr := fmt.Sprintf("127.0.0.1:%d", name.(*syscall.SockaddrInet4).Port)
	for refused := 0; refused < 2; { // require two timeouts in a row, in case the machine paused
		c, err := net.DialTimeout("tcp", addr, 300*time.Millisecond)
		if err != nil {
			refused++
			continue
		}
		refused = 0
		t.Cleanup(func() { c.Close() })
	}
	return addr
}

func TestUpstreamConnectTimeoutGets504(t *testing.T) {
	full := fullBacklogAddr(t)
	for _, action := range []string{"http:", "proxy:", "fcgi:"} {
		cfg := loopbackConfig()
		cfg.ConnectTimeout = 100 * time.Millisecond
		log := new(logBuffer)
		site, _ := newSiteWith(t, cfg, router.Config{}, log.logger(), "route-run = "+action+full)
		if got := gatewaytest.Do(site, "GET", "/").Code; got != 504 || !strings.Contains(log.String(), "http-connect-timeout exceeded (100ms)") {
			t.Errorf("%s: %d; log: %s; want 504 and the timeout option in the log", action, got, log)
		}
	}
}
