//go:build integration

package limits

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

// startWithLimit starts three nodes that apply the limit api to all requests.
func startWithLimit(t *testing.T, options string) *recipeCluster {
	t.Helper()
	return startRecipe(t, "Lockouts", func(c *harness.Cluster) {
		recipe, err := os.ReadFile(c.File)
		if err != nil {
			t.Fatal(err)
		}
		harness.WriteFile(t, c.File, regexp.MustCompile(`rate=.*`).ReplaceAllLiteralString(string(recipe), options))
	})
}

func TestBatchesOnePeriodApartAreNotRefused(t *testing.T) {
	c := startWithLimit(t, "rate=10/s")

	var wg sync.WaitGroup
	for client, size := range []int{6, 6, 10, 10} {
		wg.Go(func() {
			source := fmt.Sprint("127.0.0.", 2+client)
			for i := range 15 * size {
				if resp := postFrom(t, source, c.nodeURL(i, "/")); resp.StatusCode != http.StatusOK {
					t.Errorf("request %d in batches of %d: status %d, %v", i, size, resp.StatusCode, resp.Header)
				}
				if i%size == size-1 {
					time.Sleep(time.Second)
				}
			}
		})
	}
	wg.Wait()

	limits, err := api.NewClient(c.Nodes[0].Data).Limits(t.Context())
	if err != nil || limits[0].AllowedFromMemory == 0 {
		t.Errorf("limits = %+v, %v; want admissions from memory", limits, err)
	}
}

func TestPausedLeaderBlocksNoClient(t *testing.T) {
	c := startWithLimit(t, "rate=10/s,rate=500/m,block=10m")
	leader := c.Leader("cache")

	// The clients do not wait for responses, so their requests pile up during the pause.
	var wg sync.WaitGroup
	for rate := 3; rate <= 8; rate++ {
		wg.Go(func() {
			for i := range 10 * rate {
				wg.Go(func() { postFrom(t, fmt.Sprint("127.0.0.", rate), c.nodeURL(i, "/")) })
				time.Sleep(time.Second / time.Duration(rate))
			}
		})
	}

	time.Sleep(3 * time.Second)
	leader.Signal(syscall.SIGSTOP)
	time.Sleep(5 * time.Second)
	leader.Signal(syscall.SIGCONT)
	wg.Wait()

	c.ExpectCommand(0, "[]", "limit", "keys", "api", "--blocked", "--json", "--data", c.Leader("cache").Data)
	for rate := 3; rate <= 8; rate++ {
		harness.WaitUntil(t, "the client is served", func() bool {
			return postFrom(t, fmt.Sprint("127.0.0.", rate), c.nodeURL(rate, "/")).StatusCode == http.StatusOK
		})
	}
}

// The documentation promises this for bodies of up to 64 kB.
func TestDisconnectOfWaitingUploadIsNoticed(t *testing.T) {
	c := startWithLimit(t, "rate=1/m,wait=5m")
	node := api.NewClient(c.Nodes[0].Data)
	waiting := func(n int64) func() bool {
		return func() bool {
			limits, err := node.Limits(t.Context())
			return err == nil && limits[0].Waiting == n
		}
	}
	postFrom(t, "127.0.0.1", c.nodeURL(0, "/"))

	conn, err := net.Dial("tcp", c.Nodes[0].HTTP)
	if err != nil {
		t.Fatal(err)
	}

	const size = 64_000
	fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: test\r\nContent-Length: %d\r\n\r\n%s", size, make([]byte, size))
	harness.WaitUntil(t, "the request waits", waiting(1))
	conn.Close()
	harness.WaitUntil(t, "the wait ends", waiting(0))

	if served := c.served.Load(); served != 1 {
		t.Errorf("the application served %d requests, want 1", served)
	}
}
