package history

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv"
)

var origin = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// replica applies commands 100 ms apart, and keeps them as a log.
type replica struct {
	*StateMachine
	leases *lord.StateMachine
	t      testing.TB
	log    [][]byte
}

func newReplica(t testing.TB) *replica {
	leases := lord.New()
	return &replica{StateMachine: New(leases), leases: leases, t: t}
}

func started(t *testing.T) *replica {
	r := newReplica(t)
	r.must(SetMember(Member{ID: "a", Name: "n1", Voter: true, Incarnation: 1}, r.now()))
	return r
}

func (r *replica) now() time.Time {
	return origin.Add(time.Duration(len(r.log)+1) * 100 * time.Millisecond)
}

func (r *replica) do(cmd []byte) op.Code {
	r.log = append(r.log, cmd)
	index, at := uint64(len(r.log)), time.Duration(len(r.log))*100*time.Millisecond
	r.Advance(at)
	if len(cmd) > 0 && cmd[0] >= FirstKind {
		return r.Apply(index, at, cmd).Code
	}
	return r.leases.Apply(index, at, cmd).Code
}

func (r *replica) must(cmds ...[]byte) {
	r.t.Helper()
	for _, cmd := range cmds {
		if code := r.do(cmd); code != op.OK {
			r.t.Fatalf("command %d: %v", len(r.log), code)
		}
	}
}

func (r *replica) offer(legion, node string) uint64 {
	r.must(lord.Grant(legion, node, 1, r.leases.State(legion).VacancyIndex, lord.Defaults()))
	return r.leases.State(legion).Epoch
}

func (r *replica) elect(legion, node string) uint64 {
	epoch := r.offer(legion, node)
	r.must(lord.Renew(node, 1, lord.Renewal{Legion: legion, Epoch: epoch, Seq: 1}))
	return epoch
}

// publish publishes every change twice, as two successive leaders may, and returns the last event.
func (r *replica) publish() Event {
	for _, c := range r.Changes() {
		r.must(Publish(c, r.now(), "", "name-"+c.NewID))
		r.do(Publish(c, r.now(), "", "other"))
	}
	return r.events[len(r.events)-1]
}

func (r *replica) snapshot() []byte {
	var b bytes.Buffer
	if err := r.Snapshot()(&b); err != nil {
		r.t.Fatal(err)
	}
	return b.Bytes()
}

func (r *replica) restored() *replica {
	c := newReplica(r.t)
	install, err := c.Restore(bytes.NewReader(r.snapshot()))
	if err != nil {
		r.t.Fatal(err)
	}

	install()
	var leases bytes.Buffer
	if err = r.leases.Snapshot()(&leases); err == nil {
		install, err = c.leases.Restore(&leases)
	}
	if err != nil {
		r.t.Fatal(err)
	}

	install()
	c.log = slices.Clone(r.log)
	return c
}

func (r *replica) count(kind Kind, legion string) int {
	return len(slices.DeleteFunc(r.Events(), func(e Event) bool { return e.Kind != kind || e.Legion != legion }))
}

func TestCauseFollowsHowLeaseEnded(t *testing.T) {
	const epoch = 2
	release := func(reason lord.Reason) []byte { return lord.Release("web", epoch, 1, reason) }
	granter := func(c Cause) []byte { return lord.WithCause(lord.Handover("web", epoch, ""), string(c)) }
	holder := func(c Cause, reason lord.Reason) []byte { return lord.WithCause(release(reason), string(c)) }

	for name, tt := range map[string]struct {
		cmds   [][]byte
		cause  Cause
		detail string
	}{
		"handover":              {[][]byte{granter(UnhealthyDaemon), release(lord.Planned)}, UnhealthyDaemon, ""},
		"refused handover":      {[][]byte{granter(Preemption), granter(StepDown), release(lord.Planned)}, Preemption, ""},
		"lord corrects granter": {[][]byte{granter(Drained), holder(Shutdown, lord.Planned)}, Shutdown, ""},
		"other epoch":           {[][]byte{lord.WithCause(lord.Release("web", 1, 1, lord.Planned), string(Drained)), release(lord.Planned)}, Unknown, ""},
		"crash in handover":     {[][]byte{granter(Drained), release(lord.Dead)}, Crash, "during a handover for drain"},
		"restart":               {[][]byte{granter(Drained), holder(Restart, lord.Dead)}, Restart, ""},
		"guardian":              {[][]byte{holder(GuardianExit, lord.Lost)}, GuardianExit, ""},
		"hook":                  {[][]byte{holder("lord hook 1 failed", lord.Failed)}, HookFailed, "lord hook 1 failed"},
		"hook in handover":      {[][]byte{granter(Drained), release(lord.Failed)}, HookFailed, ""},
		"late renewal":          {[][]byte{release(lord.Lost)}, LeaseExpired, ""},
		"expiry":                {[][]byte{lord.Expire("web", epoch, 3)}, LeaseExpired, ""},
		"recovery":              {[][]byte{lord.NewEra(1), lord.Expire("web", epoch, 6)}, Recovery, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := started(t)
			r.elect("web", "a")
			if e := r.publish(); e.Cause != FirstElection || e.Gap != 0 || !e.Time.Equal(origin.Add(300*time.Millisecond)) {
				t.Errorf("first event = %+v", e)
			}

			for _, cmd := range tt.cmds {
				r.do(cmd)
			}
			r.must(lord.Release("web", r.offer("web", "c"), 1, lord.Declined)) // makes no lord
			next := r.elect("web", "b")
			e := r.publish()
			if e.Cause != tt.cause || e.Detail != tt.detail || e.OldLord != "name-a" || e.Node != "name-b" || e.Epoch != next || e.OldEpoch != epoch {
				t.Errorf("event = %+v, want cause %s and detail %q", e, tt.cause, tt.detail)
			}
			if got := r.count(LordChanged, "web"); got != 2 {
				t.Errorf("%d lord changes, want 2", got)
			}
		})
	}
}

func TestVacancyIsReportedOnce(t *testing.T) {
	r := started(t)
	epoch := r.elect("web", "a")
	r.publish()
	r.must(lord.Release("web", epoch, 1, lord.Dead))
	if e := r.publish(); e.Kind != NoLord || e.Cause != Crash || e.OldLord != "name-a" || r.count(NoLord, "web") != 1 || len(r.Changes()) != 0 {
		t.Errorf("events = %+v, want one no-lord event", r.Events())
	}
}

func TestRetriedRecordIsStoredOnce(t *testing.T) {
	r := started(t)
	cmd := Record(Event{Kind: Drain, Node: "n1", Token: 7, Time: origin})
	r.must(cmd)
	if r = r.restored(); r.do(cmd) != op.Exists || r.count(Drain, "") != 1 {
		t.Errorf("events = %+v, want one drain", r.Events())
	}
}

func TestFloodEvictsOnlyItsOwnEvents(t *testing.T) {
	r := started(t)
	r.elect("quiet", "a")
	r.must(Record(Event{Kind: DaemonExited, Legion: "quiet", Daemon: "once", Time: origin}))
	for range 600 {
		epoch := r.elect("web", "a")
		r.publish()
		r.must(Record(Event{Kind: DaemonExited, Legion: "web", Daemon: "looping", Time: origin}), lord.Release("web", epoch, 1, lord.Failed))
	}
	got := []int{r.count(LordChanged, "quiet"), r.count(LordChanged, "web"), r.count(DaemonExited, "quiet"), r.count(DaemonExited, "web"), r.count(MemberAdded, "")}
	if want := []int{1, 499, 1, 149, 1}; !slices.Equal(got, want) {
		t.Errorf("retained %v, want %v", got, want)
	}
}

func TestScalingOfClientsEvictsNoEventOfVoters(t *testing.T) {
	r := started(t)
	for _, name := range []string{"n2", "n3"} {
		r.must(SetMember(Member{ID: name, Name: name, Incarnation: 1}, r.now()))
		r.must(SetMember(Member{ID: name, Name: name, Voter: true, Incarnation: 1}, r.now()))
		r.must(SetMember(Member{ID: name, Name: name, Voter: true, Incarnation: 2}, r.now()))
		r.must(Record(Event{Kind: Reload, Node: name, Time: r.now()}), Record(Event{Kind: Drain, Node: name, Time: r.now()}))
	}
	r.elect("web", "a")
	r.publish()
	want := r.Events()

	for i := range 500 {
		name := fmt.Sprint("gateway-", i)
		r.must(SetMember(Member{ID: name, Name: name, Client: true, Incarnation: 1}, r.now()))
		r.must(SetMember(Member{ID: name, Name: name, Client: true, Incarnation: 2}, r.now()))
		r.must(Record(Event{Kind: Reload, Node: name, Client: true, Time: r.now()}), RemoveMember(name, r.now()))
	}

	r = r.restored()
	all := r.Events()
	if last := all[len(all)-1]; last.Kind != MemberRemoved || last.Node != "gateway-499" || last.Detail != "client" {
		t.Errorf("the last event is %+v, want the removal of the last client", last)
	}
	if len(all) != 1+3*150 || len(r.Members()) != 3 {
		t.Errorf("the history has %d events and %d members, want three full classes, the lord change and 3 members", len(all), len(r.Members()))
	}
	if got := slices.DeleteFunc(all, func(e Event) bool { return strings.HasPrefix(e.Node, "gateway-") }); !slices.Equal(got, want) {
		t.Errorf("the events of the voters are\n%+v\nwant\n%+v", got, want)
	}
}

// script applies one command of each kind, and calls step after each part.
func script(r *replica, step func()) {
	var epoch uint64
	for _, part := range []func(){
		func() { r.must(SetMember(Member{ID: "a", Name: "n1", Voter: true, Incarnation: 1}, r.now())) },
		func() { epoch = r.elect("web", "a") },
		func() { r.publish() },
		func() { r.must(SetClock(r.now()), lord.WithCause(lord.Handover("web", epoch, "b"), string(Drained))) },
		func() { r.must(lord.Release("web", epoch, 1, lord.Planned)) },
		func() { r.elect("web", "b") },
		func() {
			r.must(SetMember(Member{ID: "b", Name: "n2", Client: true, Incarnation: 2}, r.now()), RemoveMember("a", r.now()))
		},
		func() {
			r.must(Record(Event{Kind: DaemonExited, Token: 1, Time: r.now(), Node: "n2", Daemon: "d", Count: 2, Detail: "x\xff"}))
		},
	} {
		part()
		step()
	}
}

func TestReplicaRestoredAtAnyPointReachesSameState(t *testing.T) {
	r := newReplica(t)
	var copies []*replica
	script(r, func() { copies = append(copies, r.restored()) })
	for i, c := range copies {
		for _, cmd := range r.log[len(c.log):] {
			c.do(cmd)
		}
		if !bytes.Equal(c.snapshot(), r.snapshot()) || !reflect.DeepEqual(c.state, r.state) {
			t.Errorf("replica restored after step %d has\n%+v\nwant\n%+v", i, c.state, r.state)
		}
	}
}

func TestFormatMatchesGolden(t *testing.T) {
	r := newReplica(t)
	script(r, func() {})
	var lines []string
	for _, cmd := range r.log {
		if cmd[0] == FirstKind {
			lines = append(lines, hex.EncodeToString(cmd))
		}
	}
	testenv.GoldenJSON(t, "format", append(lines, hex.EncodeToString(r.encode())))
}

func TestFullHistoryFitsInSnapshot(t *testing.T) {
	r, long := started(t), strings.Repeat("x", 300)
	for i := range 160 {
		for _, kind := range []Kind{Leave, NodeUp, DaemonExited, LockAcquired, LeaderMoved, Drain} {
			r.must(Record(Event{Kind: kind, Time: origin, Node: fmt.Sprint(i, long), Legion: long, Daemon: long, Lock: long, Detail: long}))
		}
	}
	for range 500 {
		r.add(Event{Kind: LordChanged, Time: origin, Node: long, Legion: long, OldLord: long, Detail: long})
	}
	if c := r.restored(); len(r.events) != maxEvents || !reflect.DeepEqual(c.state, r.state) {
		t.Errorf("restored %d of %d events", len(c.events), len(r.events))
	}
}

func FuzzApply(f *testing.F) {
	seed := newReplica(f)
	script(seed, func() {})
	for _, cmd := range seed.log {
		f.Add(cmd)
	}

	f.Fuzz(func(t *testing.T, cmd []byte) {
		r := started(t)
		r.elect("web", "a")
		r.do(cmd)
		if c := r.restored(); !bytes.Equal(c.snapshot(), r.snapshot()) {
			t.Error("the state changed in a snapshot")
		}
	})
}

// In a new cluster, lords may come and go before a leader has set the clock.
func TestChangesBeforeClockIsSetHaveCorrectTimes(t *testing.T) {
	r := newReplica(t)
	r.must(lord.Release("web", r.elect("web", "a"), 1, lord.Dead))
	r.elect("web", "b")
	if e := r.publish(); r.events[0].Cause != FirstElection || e.Gap != 300*time.Millisecond || !e.Time.Equal(origin.Add(500*time.Millisecond)) {
		t.Errorf("events = %+v, want the first election, and a change after 500ms with a gap of 300ms", r.events)
	}
}
