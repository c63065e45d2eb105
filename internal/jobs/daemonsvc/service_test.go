package daemonsvc

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

func describe(list api.DaemonList) string {
	var out []string
	for _, d := range list.Daemons {
		out = append(out, fmt.Sprint(d.Node, "=", d.PID))
	}
	return fmt.Sprint(out, list.Unreachable)
}

func TestListNamesUnreachableNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newCluster(10, 20, 30, 40)
		all[0].peer.Down = true
		all[1].peer.Hung = true
		want := "[n3=30 n4=40] [{n1 the node is down or disconnected} {n2 the node did not respond in time}]"
		if got := describe(all[2].List(t.Context())); got != want {
			t.Errorf("List = %s, want %s", got, want)
		}
	})
}

func TestLogsReturnEachLineOnceAcrossFailoverReloadAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newCluster(0, 0, 0)
		req := api.DaemonLogsRequest{Name: "web", Lines: 2}
		write := func(node int, lines ...string) {
			time.Sleep(time.Second)
			for _, text := range lines {
				all[node-1].Output.Add("web", "stdout", text)
			}
		}

		expect := func(want string) {
			t.Helper()
			logs, err := all[0].Logs(t.Context(), req)
			var got []string
			for _, l := range logs.Lines {
				got = append(got, l.Node+":"+l.Text)
			}

			if text := fmt.Sprint(got, len(logs.Unreachable), logs.Truncated); err != nil || text != want {
				t.Fatalf("Logs = %s, %v; want %s", text, err, want)
			}
			req.Cursor = logs.Cursor
		}

		write(3, "a", "b")
		write(2, "c")
		expect("[n3:b n2:c] 0 []")
		expect("[] 0 []")

		write(2, "d")
		all[1].peer.Down = true
		write(3, "e", "f", "g")
		expect("[n3:e n3:f n3:g] 1 []")
		all[1].peer.Down = false
		expect("[n2:d] 0 []")

		write(3, "h")
		tails := all[2].Output.Export()
		all[2].Output = Output{}
		all[2].Output.Restore(tails)
		write(3, "i")
		expect("[n3:h n3:i] 0 []")

		all[2].Output = Output{}
		all[2].Output.Restore(map[string]Tail{"web": {Lines: []Line{{Time: 1, Text: "clock set back"}}}})
		expect("[n3:clock set back] 0 []")
	})
}

func TestLogsReportTruncation(t *testing.T) {
	for size, want := range map[int]int{1: maxLines, 4096: maxTailBytes / 4096} {
		n := newCluster(0)[0]
		for range maxLines + 1 {
			n.Output.Add("web", "stdout", strings.Repeat("x", size))
		}
		logs, err := n.Logs(t.Context(), api.DaemonLogsRequest{Name: "web", Cursor: cursorVersion})
		if err != nil || len(logs.Lines) != want || len(logs.Truncated) != 1 {
			t.Errorf("lines of %d bytes: got %d, truncated %v, %v; want %d", size, len(logs.Lines), logs.Truncated, err, want)
		}

		for _, req := range []api.DaemonLogsRequest{{Name: "web", Cursor: logs.Cursor}, {Name: "web", Lines: 5}} {
			if logs, _ := n.Logs(t.Context(), req); len(logs.Lines) != req.Lines || logs.Truncated != nil {
				t.Errorf("%+v: got %d lines, truncated %v", req, len(logs.Lines), logs.Truncated)
			}
		}
	}
}

func TestWireFormat(t *testing.T) {
	for want, v := range map[string]any{
		`["daemons.list","daemons.restart","daemons.logs"]`: []string{listMethod.Name, restartMethod.Name, logsMethod.Name},
		`{"name":"web","after":{"a":5},"lines":7}`:          logsRequest{"web", cursor{"a": 5}, 7},
		`"1,a:5,b:0"`: cursor{"b": 0, "a": 5}.String(),
		`{"configured":true,"required":true,"killed":["web"],` +
			`"daemons":[{"name":"web","command":"","state":"","since":"0001-01-01T00:00:00Z","restarts":0}],` +
			`"tail":{"lines":[{"time":6,"stream":"stderr","text":"x"}],"dropped":5},"stopping":true,"truncated":true}`: reply{
			true, true, []string{"web"}, []api.Daemon{{Name: "web"}}, Tail{[]Line{{6, "stderr", "x"}}, 5}, true, true,
		},
	} {
		if got, err := json.Marshal(v); err != nil || string(got) != want {
			t.Errorf("got %s, %v\nwant %s", got, err, want)
		}
	}
}

func FuzzLogsRequest(f *testing.F) {
	f.Add(int64(5), 7)
	f.Add(int64(-1), -1)
	f.Fuzz(func(t *testing.T, after int64, lines int) {
		n := newCluster(1)[0]
		n.Output.Add("web", "stdout", "x")
		if _, err := logsMethod.Call(t.Context(), n.host, "n1", logsRequest{"web", cursor{"n1": after}, lines}); err != nil {
			t.Error(err)
		}
	})
}

func FuzzParseCursor(f *testing.F) {
	f.Add("1,a:5,b:0")
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := parseCursor(text); err == nil {
			if again, err := parseCursor(c.String()); err != nil || !maps.Equal(c, again) {
				t.Errorf("%v became %v, %v", c, again, err)
			}
		}
	})
}
