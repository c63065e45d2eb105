package node

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host/apiserver"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// newAdminClient returns a client of the node's admin API. It uses a network of its own, which no fault affects.
func newAdminClient(t *testing.T, m *simMachine) *api.Client {
	const addr = "10.0.0.1:80"
	network := memnet.New(t)
	listener, err := network.Host("server", "10.0.0.1").Listen(addr)
	if err != nil {
		t.Fatal(err)
	}

	server := &http.Server{Handler: apiserver.Handler(m.running().host.Routes())}
	var wg sync.WaitGroup
	wg.Go(func() { server.Serve(listener) })
	t.Cleanup(func() {
		server.Close()
		wg.Wait()
	})

	operator := network.Host("operator", "10.0.0.2")
	return api.NewDialingClient(m.name, func(ctx context.Context) (net.Conn, error) { return operator.Dial(ctx, addr) })
}

func TestUnreachableHasSameShapeForDaemonsAndLimits(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := startNetAPI(w)
		paths := []string{"/v1/daemons", "/v1/limits/counts", "/v1/limits/history", "/v1/limits/top"}
		unreachable := func(path string) []map[string]string {
			var response struct{ Unreachable []map[string]string }
			all[1].wantAPI(w.t, http.StatusOK, "GET "+path, "", &response)
			return response.Unreachable
		}

		for _, path := range paths {
			if got := unreachable(path); got == nil || len(got) != 0 {
				w.t.Errorf("%s: unreachable = %#v, want an empty list", path, got)
			}
		}

		all[0].unplug()
		for _, path := range paths {
			if got := unreachable(path); len(got) != 1 || got[0]["node"] != "n1" || got[0]["error"] == "" {
				w.t.Errorf("%s: unreachable = %v, want n1 with an error", path, got)
			}
		}
	})
}

func TestAdminClientReturnsResponsesOfStepDownClearAndForget(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		client := newAdminClient(w.t, all[1])
		ctx := w.t.Context()

		if got, err := client.StepDown(ctx, "blue", "n2"); err != nil || got.Legion != "blue" {
			w.t.Errorf("StepDown = %+v, %v; want the legion blue", got, err)
		}
		w.wantLord(time.Second, all[1])

		if got, err := client.ClearLegion(ctx, "blue"); err != nil || got.Legion != "blue" {
			w.t.Errorf("ClearLegion = %+v, %v; want the legion blue", got, err)
		}
		w.wantLord(time.Minute, all[2])

		if got, err := client.Forget(ctx, "n1"); err == nil || got.Node != "" {
			w.t.Errorf("Forget of a live node = %+v, %v; want only an error", got, err)
		}
		all[0].unplug()
		time.Sleep(30 * time.Second)
		if got, err := client.Forget(ctx, "n1"); err != nil || got.Node != "n1" {
			w.t.Errorf("Forget = %+v, %v; want the node n1", got, err)
		}
	})
}

func TestAdminClientReturnsLimitCountsOfReachableNodes(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := startNetAPI(w)
		for range 12 {
			all[2].wantAPI(w.t, http.StatusOK, "POST /v1/limits/api/check", `{"key":"k"}`, nil)
		}
		all[0].unplug()

		counts, err := newAdminClient(w.t, all[1]).LimitCounts(w.t.Context())
		if err != nil || len(counts.Nodes) != 2 {
			w.t.Fatalf("LimitCounts = %+v, %v; want two nodes", counts, err)
		}
		want := api.LimitCount{Name: "api", Allowed: 10, Refused: 2}
		if got := counts.Nodes[1]; got.Node != "n3" || !slices.Contains(got.Limits, want) {
			w.t.Errorf("second node = %+v, want n3 with %+v", got, want)
		}
		if got := counts.Unreachable; len(got) != 1 || got[0].Node != "n1" || got[0].Error == "" {
			w.t.Errorf("unreachable = %+v, want n1 with an error", got)
		}
	})
}

func TestUWSGIStatisticsHaveCronFields(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.withJobs("30 2 4 5 -1 yearly", "-15 -1 -1 -1 3 weekly")
		n := w.startReady(3)[0].running()
		data, err := n.cfg.Stats.JSON(n.stats.snapshot())
		if err != nil {
			w.t.Fatal(err)
		}

		type schedule struct{ Minute, Hour, Day, Month, Week int }
		var got struct{ Crons []schedule }
		if err := json.Unmarshal(data, &got); err != nil {
			w.t.Fatal(err)
		}
		if want := []schedule{{30, 2, 4, 5, -1}, {-15, -1, -1, -1, 3}}; !slices.Equal(got.Crons, want) {
			w.t.Errorf("crons = %+v, want %+v", got.Crons, want)
		}
	})
}
