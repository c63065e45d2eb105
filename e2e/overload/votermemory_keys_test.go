//go:build integration

package overload

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

const threeLimitsConfig = `limit = name=a,key=${HTTP_X_KEY},rate=1000/h
limit = name=b,key=${HTTP_X_KEY},rate=10000/day
limit = name=c,key=${HTTP_X_KEY},rate=100000/month
route-run = limit:a,b,c
route-run = return:200
`

// inventKeys sends one request for each key in [from, to).
func inventKeys(t *testing.T, addr string, from, to int) {
	const connections = 200

	var wg sync.WaitGroup
	for i := range connections {
		wg.Go(func() {
			if err := requestKeys(addr, from+i, to, connections); err != nil {
				t.Error(err)
			}
		})
	}

	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// requestKeys uses one connection. It ignores the statuses, because a slow machine may respond with 503 to a few requests.
func requestKeys(addr string, from, to, step int) error {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()

	responses := bufio.NewReader(conn)
	for key := from; key < to; key += step {
		conn.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: localhost\r\nX-Key: %d\r\n\r\n", key)
		resp, err := http.ReadResponse(responses, nil)
		if err != nil {
			return fmt.Errorf("request key %d: %w", key, err)
		}
		io.Copy(io.Discard, resp.Body)
	}
	return nil
}

// stateProblems returns the problems of the kind state-too-large that p shows, for any node.
func stateProblems(p *harness.Node) []api.Problem {
	s, err := p.Status()
	if err != nil {
		p.Cluster.T.Fatal(err)
	}
	return slices.DeleteFunc(s.Health.Problems, func(p api.Problem) bool { return p.Kind != "state-too-large" })
}

func TestSmallVotersReportInventedKeys(t *testing.T) {
	v := newSmallVoters(t, "")
	v.startVoters()
	gateway := v.newGateway(threeLimitsConfig)
	gateway.Start()
	harness.WaitUntil(t, "the gateway is ready", func() bool { return gateway.Readyz() == http.StatusOK })

	inventKeys(t, gateway.HTTP, 0, 500_000)
	if got := stateProblems(gateway); len(got) > 0 {
		t.Errorf("problems with a state that fits: %+v", got)
	}

	inventKeys(t, gateway.HTTP, 500_000, 1_100_000)
	v.expectUndisturbed()
	harness.WaitUntil(t, "every voter reports its state", func() bool { return len(stateProblems(gateway)) == len(v.Nodes) })
	for _, p := range stateProblems(gateway) {
		for _, want := range []string{"256 MiB", "limit a (", "limit b (", "limit c (", "lower max-keys="} {
			if !strings.Contains(p.Cause+p.Remedy, want) {
				t.Errorf("problem %+v lacks %q", p, want)
			}
		}
	}

	gateway.WaitAdminOutput("status", `(?s)DEGRADED.*state-too-large.*evicted from a full table; max-keys is 1000000, and n\d lacks`)
	v.expectUndisturbed()
}
