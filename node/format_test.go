package node

import (
	"reflect"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/clock"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/subscription"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/touch"
	"github.com/cohortd/cohort/legion"
)

func TestHandoffFormatMatchesGolden(t *testing.T) {
	reading := func(d time.Duration) clock.Reading { return clock.Reading{Boot: d + 1, Mono: d + 2, Raw: d + 3} }
	testenv.GoldenJSON(t, "handoff", Handoff{
		Version: "v1.0.0", Count: 1, Node: "node-a", ID: "id-a", Boot: 2,
		Began: reading(100), Stopped: reading(200), Left: reading(300),
		Keys:     []cluster.Root{{Root: []byte("root"), Proof: []byte("proof")}},
		Draining: true, Control: 3, Cache: 4, Peers: []string{"192.0.2.2:4000"}, Self: "192.0.2.1:4000",
		Legions: map[string]*legion.Handoff{"web": {
			Sequence: 5, Over: 6, Epoch: 7, Seq: 8, Since: reading(400), Stepped: true, SteppedAt: reading(500),
			Numbers: lord.Numbers{
				Lease: 11, Renew: 12, Retry: 13, Soft: 14, Kill: 15, Stall: 16, Reap: 17, Grace: 18, StopGrace: 19, Offer: 20, Rho: 0.5,
			},
			Joined: true, Present: []string{"id-b"}, Heard: []legion.Heard{{At: reading(600), Sealed: []byte("sealed")}},
		}},
		Guardians:  []guardianHandoff{{State: []byte("guardian"), Control: 21, Jobs: true}},
		Jobs:       []guardianHandoff{{State: []byte("job"), Control: 22, Jobs: true}},
		Touched:    map[string]touch.Stamp{"/run/trigger": {Inode: 23, Size: 24, Time: 25}},
		Alarms:     []int{26},
		Wishes:     []syscall.Signal{syscall.SIGHUP},
		Texts:      map[string][]byte{"/etc/cohort.ini": []byte("[cohort]")},
		Messages:   map[string][][]byte{"mailer": {[]byte("message")}},
		Subscribed: []subscription.Server{{Host: "example.org", Address: "192.0.2.3:3031", Weight: 27, Modifier1: 28, Modifier2: 29}},
		Lock:       30, Admin: 31, TCP: 32, UDP: 33, HTTP: map[string]int{":80": 34}, Mules: map[string]int{"mailer": 35},
		Failed: "exec failed", Ending: true,
	})
}

func TestVersionProbeFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "version-probe", versionProbe{Version: "v1.0.0", Handoff: 1})
}

func TestCheckProbeFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "check-probe", NextPlace{
		Data: "/var/lib/cohort", Cluster: ":4000", Advertise: "192.0.2.1:4000", RaftLog: "wal",
		Addresses:     []config.Address{{Addr: ":80", Where: "cohort.ini:2", HTTP: true}},
		Subscriptions: ":2626", SocketMode: 0o660, SocketOwner: &gateway.Owner{UID: 1, GID: 2},
		Texts: map[string][]byte{"/etc/cohort.ini": []byte("[cohort]")},
	})
}

func TestBackupManifestFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "backup-manifest", About{
		Format: 1, Node: "node-a", Cluster: "cluster-id", Version: "v1.0.0", At: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC),
		Control: Part{Index: 2, Bytes: 3, SHA256: "aa"}, Cache: Part{Index: 4, Bytes: 5, SHA256: "bb"},
	})
}

// Nodes send api.CronRun to each other, so it is a cluster format as well as an admin API type.
func TestCronRunsFrameFormatMatchesGolden(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	testenv.GoldenJSON(t, "cron-runs", []api.CronRun{{
		Node: "node-a", Scheduled: at, Began: at.Add(time.Minute), Ended: true, Took: time.Second,
		Good: true, Code: 1, Why: "failed", Lines: []string{"output"},
	}})
}

func TestCounterNameFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "counters", map[string]map[string]uint64{
		"legion":        sampleCounters(t, legionCounters),
		"group":         sampleCounters(t, groupCounters),
		"tickets":       sampleCounters(t, ticketCounters),
		"rules":         sampleCounters(t, routerCounters),
		"gateway":       sampleCounters(t, gatewayCounters),
		"backends":      sampleCounters(t, backendCounters),
		"auth.throttle": sampleCounters(t, throttleCounters),
		"auth.cluster":  sampleCounters(t, loginFailureCounters),
		"locks":         sampleCounters(t, lockCounters),
		"alarm":         sampleCounters(t, alarmCounters),
		"port":          sampleCounters(t, clusterCounters),
	})
}

// sampleCounters numbers the uint64 fields of S in declaration order and returns the result of counters for that value.
// It fails the test if a field has no counter.
func sampleCounters[S any](t *testing.T, counters func(S) map[string]uint64) map[string]uint64 {
	t.Helper()
	var stats S
	var fields uint64
	var fill func(reflect.Value)
	fill = func(v reflect.Value) {
		switch v.Kind() {
		case reflect.Uint64:
			fields++
			v.SetUint(fields)
		case reflect.Struct:
			for i := range v.NumField() {
				fill(v.Field(i))
			}
		}
	}
	fill(reflect.ValueOf(&stats).Elem())
	got := counters(stats)
	if uint64(len(got)) != fields {
		t.Errorf("%T has %d uint64 fields but %d counters", stats, fields, len(got))
	}
	return got
}
