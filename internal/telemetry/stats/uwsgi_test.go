package stats

import (
	"bytes"
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// fullSnapshot returns a snapshot with at least one of everything.
func fullSnapshot() Snapshot {
	q := NewRequestRecorder([]string{":8080"}, []string{"shop"})
	now := time.Unix(1_800_000_000, 0)
	first, second := q.Begin(0, now), q.Begin(0, now)
	q.End(first, now, RequestResult{Method: "GET", Status: 200, Size: 1000, Duration: 3 * time.Millisecond, FromFile: true, Route: 1})
	q.SetVars(second, []string{"REQUEST_METHOD=GET"})
	latency := new(LatencyRecorder)
	latency.Add(time.Second)

	return Snapshot{
		CommitLatency: latency, UpstreamLatency: map[string]*LatencyRecorder{"127.0.0.1:8000": latency},
		Version: "1.2", Ready: true, Started: now, Generation: 1, Dir: "/srv/app", VirtualBytes: 1 << 30, ResidentBytes: 1 << 24, Requests: q.Stats(),
		Sockets:         []Socket{{":8080", "http", 1, 100, 700}},
		Crons:           []CronJob{{Fields: []int{30, 2, -1, -1, -1}, Command: "save", Unique: true, Running: true, Name: "backup", Succeeded: 4, Failed: 2, Missed: 1, LastDuration: 1500 * time.Millisecond}},
		Daemons:         []Daemon{{"memcached", "l1", "exec memcached", 27114, true, true, true, true, 0, 3, 1 << 20, time.Second, 1, 2, 0, 0}, {"memcached", "l1", "exec memcached", 27115, false, false, true, false, 2, 0, 1 << 20, 0, 0, 0, 1, 3 * time.Second}},
		Caches:          []Cache{{Name: "limits", Shared: true, Items: 95, Bytes: 4000, MaxItems: 100, KeySize: 64, BlockSize: 8, Hits: 5, Misses: 2, Full: 1, Writes: 3, LastWrite: now}},
		Legions:         []Legion{{Name: "l1", Address: "10.0.0.1:7400", ID: "a", Valor: 200, ViewHash: 4839, Quorum: 2, Lord: "a", LordValor: 200, IsLord: true, LordSince: now, Epoch: 7, Members: []Member{{"node-b", "b", "10.0.0.2:7400", 100, 4839, now, true}}}},
		DroppedLogLines: 6,
		Metrics:         []CustomMetric{{"mymetric", 5, false, true}, {"shared", 6, true, false}},
		Cohort:          map[string]any{"node": "one"},
	}
}

func recordedUWSGIStats(t *testing.T) []byte {
	t.Helper()
	text, err := os.ReadFile("testdata/uwsgi-stats.json") // recorded from uWSGI 2.0.21, with names changed
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func cohortStats(t *testing.T, c Config) []byte {
	t.Helper()
	text, err := c.JSON(fullSnapshot())
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// jsonTypes maps the path of each JSON value to its type. Numbered workers, cores and sockets share one path.
func jsonTypes(t *testing.T, text []byte) map[string]string {
	t.Helper()
	var all any
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if err := d.Decode(&all); err != nil {
		t.Fatalf("%v in %s", err, text)
	}

	shapes := map[string]string{}
	numbered := regexp.MustCompile(`\b(worker|core|socket)\.\d+`)
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			shapes[path] = "object"
			for key, value := range v {
				walk(path+"/"+numbered.ReplaceAllString(key, "$1.N"), value)
			}
		case []any:
			shapes[path] = "list"
			for _, value := range v {
				walk(path+"[]", value)
			}
		case json.Number:
			shapes[path] = "integer"
			if strings.ContainsAny(v.String(), ".eE") {
				shapes[path] = "fraction"
			}
		case string:
			shapes[path] = "string"
		default:
			shapes[path] = "other"
		}
	}

	walk("", all)
	return shapes
}

// Every key of uWSGI's statistics is present, with the same type.
func TestJSONHasEveryUWSGIKey(t *testing.T) {
	theirs, mine := jsonTypes(t, recordedUWSGIStats(t)), jsonTypes(t, cohortStats(t, Config{}))
	known, _ := json.Marshal(uwsgiStats{Spoolers: []uwsgiSpooler{{}}, Crons: []uwsgiCron{}, Workers: []uwsgiWorker{}, Sockets: []uwsgiSocket{}, Legions: []uwsgiLegion{}, Locks: []map[string]int{}})
	for path, kind := range jsonTypes(t, known) { // cohort has no spoolers, but defines their type
		if strings.HasPrefix(path, "/spoolers") {
			mine[path] = kind
		}
	}

	if len(theirs) < 100 {
		t.Fatalf("the sample has %d keys only", len(theirs))
	}
	for path, kind := range theirs {
		if strings.HasPrefix(path, "/locks[]") {
			continue // these locks protect uWSGI's shared memory
		}
		if mine[path] != kind {
			t.Errorf("%s is %q, want %q", path, mine[path], kind)
		}
	}
}

// jsonKeys returns the keys of the object at path, in order. An empty path element selects the first item of a list.
func jsonKeys(t *testing.T, text []byte, path ...string) (all []string) {
	t.Helper()
	raw := json.RawMessage(text)
	for _, key := range path {
		var list []json.RawMessage
		var object map[string]json.RawMessage
		if key == "" {
			if err := json.Unmarshal(raw, &list); err != nil || len(list) == 0 {
				t.Fatalf("%q: not a non-empty list: %v", path, err)
			}
			raw = list[0]
			continue
		}
		if err := json.Unmarshal(raw, &object); err != nil {
			t.Fatalf("%q: %v", path, err)
		}
		raw = object[key]
	}

	d := json.NewDecoder(bytes.NewReader(raw))
	if _, err := d.Token(); err != nil {
		t.Fatalf("%q: %v", path, err)
	}

	for d.More() {
		key, err := d.Token()
		if err != nil {
			t.Fatal(err)
		}

		all = append(all, key.(string))
		var skipped json.RawMessage
		if err := d.Decode(&skipped); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func TestJSONKeysAreInUWSGIOrder(t *testing.T) {
	for _, path := range [][]string{
		nil,
		{"daemons", ""},
		{"caches", ""},
		{"sockets", ""},
		{"workers", ""},
		{"workers", "", "apps", ""},
		{"workers", "", "cores", ""},
		{"legions", ""},
		{"legions", "", "members", ""},
		{"metrics", "core.busy_workers"},
	} {
		want, got := jsonKeys(t, recordedUWSGIStats(t), path...), jsonKeys(t, cohortStats(t, Config{}), path...)
		if path == nil {
			want = append(want, "cohort")
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q has the keys\n%q, want\n%q", path, got, want)
		}
	}
}

// uwsgitopWorkerKeys lists the worker keys that uwsgitop requires.
var uwsgitopWorkerKeys = []string{
	"id", "pid", "requests", "exceptions", "status", "avg_rt", "rss", "vsz", "tx", "respawn_count", "harakiri_count", "running_time", "last_spawn",
}

// telegrafStats holds the fields that Telegraf's inputs.uwsgi decodes. It requires integers that fit an int.
type telegrafStats struct {
	PID, UID, GID, Load int
	Version             string
	ListenQueue         int `json:"listen_queue"`
	ListenQueueErrors   int `json:"listen_queue_errors"`
	SignalQueue         int `json:"signal_queue"`
	Workers             []struct {
		ID, PID, Accepting, Requests, Exceptions, Signals, RSS, VSZ, TX int

		Status        string
		DeltaRequests int `json:"delta_requests"`
		HarakiriCount int `json:"harakiri_count"`
		SignalQueue   int `json:"signal_queue"`
		RunningTime   int `json:"running_time"`
		LastSpawn     int `json:"last_spawn"`
		RespawnCount  int `json:"respawn_count"`
		AvgRT         int `json:"avg_rt"`
		Apps          []struct {
			ID, Modifier1, Requests, Exceptions int

			StartupTime int `json:"startup_time"`
		}
		Cores []struct {
			ID, Requests int

			StaticRequests    int `json:"static_requests"`
			RoutedRequests    int `json:"routed_requests"`
			OffloadedRequests int `json:"offloaded_requests"`
			WriteErrors       int `json:"write_errors"`
			ReadErrors        int `json:"read_errors"`
			InRequest         int `json:"in_request"`
		}
	}
}

// decodeLikeClients decodes the statistics as uwsgitop and Telegraf do.
func decodeLikeClients(t *testing.T, text []byte) telegrafStats {
	t.Helper()
	var top struct {
		Version string
		Workers []map[string]any
	}

	if err := json.Unmarshal(text, &top); err != nil || top.Version == "" || len(top.Workers) == 0 {
		t.Fatalf("uwsgitop: %v, %+v", err, top)
	}
	for _, w := range top.Workers {
		for _, key := range uwsgitopWorkerKeys {
			if w[key] == nil {
				t.Errorf("uwsgitop: a worker has no %s", key)
			}
		}
	}

	var all telegrafStats
	if err := json.Unmarshal(text, &all); err != nil {
		t.Fatalf("telegraf: %v", err)
	}
	if all.PID == 0 || all.Workers[0].PID == 0 || all.Workers[0].Status == "" || all.Workers[0].LastSpawn == 0 || len(all.Workers[0].Apps) == 0 {
		t.Errorf("telegraf: required fields are empty in %+v", all)
	}
	return all
}

func TestJSONIsReadableByUwsgitopAndTelegraf(t *testing.T) {
	decodeLikeClients(t, recordedUWSGIStats(t))
	for _, c := range []Config{{}, {Minified: true}, {NoMetrics: true}} {
		w := decodeLikeClients(t, cohortStats(t, c)).Workers[0]
		if w.Requests != 1 || w.TX != 1000 || w.AvgRT != 3000 || w.Status != "busy" || len(w.Cores) != 2 || w.Cores[0].StaticRequests != 1 || w.Cores[1].InRequest != 1 {
			t.Errorf("%+v gives %+v", c, w)
		}
	}
}

func TestJSONOptionsOmitSections(t *testing.T) {
	all := string(cohortStats(t, Config{}))
	for what, c := range map[string]Config{`"cores"`: {NoCores: true}, `"metrics"`: {NoMetrics: true}, "\n": {Minified: true}} {
		if text := string(cohortStats(t, c)); !strings.Contains(all, what) || strings.Contains(text, what) {
			t.Errorf("%+v: %q must be present by default and absent with this option: %s", c, what, text)
		}
	}
	if !strings.Contains(all, `"respawns": 3`) {
		t.Error("the daemon's respawn count is missing or wrong")
	}
}
