package lord

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// lockLog applies commands for the lock "job".
type lockLog struct {
	*StateMachine
	t     *testing.T
	index uint64
}

func newLockLog(t *testing.T) *lockLog { return &lockLog{StateMachine: New(), t: t} }

func (l *lockLog) want(code op.Code, cmd []byte) op.Result {
	l.t.Helper()
	l.index++
	res := l.Apply(l.index, 0, cmd)
	if res.Code != code {
		l.t.Fatalf("command %d = %v, want %v", l.index, res.Code, code)
	}
	return res
}

func setWaiter(node string, client uint64, mode WaiterMode) []byte {
	return SetWaiters(node, []WaiterChange{{Lock: "job", Client: client, StopGrace: time.Minute, Mode: mode}})
}

func grantTo(node string, client uint64) []byte {
	return GrantLock("job", Waiter{Node: node, Client: client}, Defaults())
}

func renewLock(node string, client, epoch uint64) []byte {
	return ForLock(Renew(node, client, Renewal{"job", epoch, 1}))
}

// acquire makes the client the holder and returns its epoch.
func (l *lockLog) acquire(node string, client uint64) uint64 {
	l.t.Helper()
	l.want(op.OK, setWaiter(node, client, WaiterReady))
	epoch := uint64(l.want(op.OK, grantTo(node, client)).Num)
	l.want(op.OK, renewLock(node, client, epoch))
	return epoch
}

// wantLock compares the phase and the queue, in which paused waiters are in parentheses.
func (l *lockLog) wantLock(want string) {
	l.t.Helper()
	lock := l.Lock("job")
	got := lock.Phase.String()
	for _, w := range lock.Waiters {
		got += fmt.Sprintf(map[bool]string{false: " %s%d", true: " (%s%d)"}[w.Paused], w.Node, w.Client)
	}
	if got != want {
		l.t.Fatalf("after command %d the lock is %q, want %q", l.index, got, want)
	}
}

func (l *lockLog) snapshot() []byte {
	var b bytes.Buffer
	if err := l.Snapshot()(&b); err != nil {
		l.t.Fatal(err)
	}
	return b.Bytes()
}

func TestReleasedLockLeavesNoStateButEpochsIncrease(t *testing.T) {
	l := newLockLog(t)
	l.Observe(func(_, after State, _ string) { t.Errorf("the observer of legions was called for %+v", after) })
	var last uint64
	for _, reason := range []Reason{Planned, Dead, Failed} {
		epoch := l.acquire("a", 1)
		if s := l.Lock("job"); epoch <= last || s.Timing.StopGrace != time.Minute || l.State("job").Phase != Vacant {
			t.Fatalf("lock %+v after epoch %d; legion %+v", s, last, l.State("job"))
		}
		l.want(op.Refused, Release("job", epoch, 1, reason)) // for the legion of that name
		l.want(op.Refused, ForLock(Release("job", epoch, 2, reason)))
		l.want(op.OK, ForLock(Release("job", epoch, 1, reason)))
		if last = epoch; len(l.locks) != 0 || l.waiters != 0 {
			t.Fatalf("%v leaves %+v and %d waiters", reason, l.locks, l.waiters)
		}
		l.index = 0 // the epoch must not depend on the index
	}
}

func TestLockQueue(t *testing.T) {
	l := newLockLog(t)
	for i, node := range []string{"a", "b", "a", "c"} {
		l.want(op.OK, setWaiter(node, uint64(i+1), WaiterReady))
	}
	l.want(op.OK, setWaiter("a", 1, WaiterReady))
	l.want(op.Refused, grantTo("b", 1))

	epoch := uint64(l.want(op.OK, grantTo("a", 1)).Num)
	l.want(op.Refused, grantTo("b", 2))
	l.wantLock("offered a1 b2 a3 c4")

	l.want(op.OK, ForLock(Expire("job", epoch, l.Lock("job").RenewIndex)))
	l.wantLock("vacant (a1) b2 (a3) c4")
	l.want(op.Refused, grantTo("a", 1))
	l.want(op.OK, setWaiter("a", 3, WaiterReady))

	for _, withdraw := range [][]byte{setWaiter("b", 2, WaiterPaused), setWaiter("b", 2, WaiterGone), DropWaiters("b")} {
		l.want(op.OK, setWaiter("b", 2, WaiterReady))
		epoch = uint64(l.want(op.OK, grantTo("b", 2)).Num)
		l.want(op.OK, withdraw)
		l.want(op.Refused, renewLock("b", 2, epoch))
	}
	l.wantLock("vacant (a1) a3 c4")

	l.acquire("a", 3)
	l.wantLock("held (a1) c4")
	for _, cmd := range [][]byte{setWaiter("a", 3, WaiterPaused), setWaiter("a", 3, WaiterGone), DropWaiters("a")} {
		l.want(op.OK, cmd)
	}
	l.wantLock("held c4")
}

func TestLockCapacity(t *testing.T) {
	l := newLockLog(t)
	add := func(name string, client int) op.Code {
		return op.Code(l.want(op.OK, SetWaiters("a", []WaiterChange{{Lock: name, Client: uint64(client), Mode: WaiterReady}})).Bytes[0])
	}

	for i := range MaxWaiters {
		if i == MaxLocks && add("one more", 0) != op.Full {
			t.Error("too many locks")
		}
		if code := add(fmt.Sprint(i%MaxLocks), i); code != op.OK {
			t.Fatalf("waiter %d: %v", i, code)
		}
	}

	install, err := l.Restore(bytes.NewReader(l.snapshot()))
	if err != nil {
		t.Fatal(err)
	}
	if install(); add("0", MaxWaiters) != op.Full || add("0", 0) != op.OK {
		t.Error("a full table must refuse new waiters, and only those")
	}
	l.want(op.OK, Grant("blue", "a", 1, 0, Defaults()))
	if l.want(op.OK, DropWaiters("a")); add("one more", 0) != op.OK {
		t.Error("the capacity was not freed")
	}
}

func TestNewEraRevokesLocks(t *testing.T) {
	l := newLockLog(t)
	epoch := l.acquire("a", 1)
	l.want(op.OK, SetWaiters("b", []WaiterChange{{Lock: "job", Client: 2, Mode: WaiterReady}, {Lock: "other", Client: 2, Mode: WaiterReady}}))
	l.want(op.OK, NewEra(1))
	l.wantLock("revoked")
	l.want(op.Refused, renewLock("a", 1, epoch))
	l.want(op.OK, ForLock(Release("job", epoch, 1, Lost)))
	l.want(op.OK, Grant("blue", "a", 1, 0, Defaults())) // its W may be shorter
	if table := l.Locks(); len(table.Locks) != 0 || l.waiters != 0 || table.EraIndex == 0 {
		t.Fatalf("table %+v with %d waiters, want an empty one that demands the wait of R28", table, l.waiters)
	}
	if next := l.acquire("b", 2); next <= epoch || l.Locks().EraIndex != 0 {
		t.Errorf("epoch %d after %d; table %+v", next, epoch, l.Locks())
	}
}

func TestInvalidLockCommands(t *testing.T) {
	l := newLockLog(t)
	for _, cmd := range [][]byte{
		setWaiter("", 1, WaiterReady), setWaiter(External, 1, WaiterReady), setWaiter("a", 1, 0), setWaiter("a", 1, WaiterGone+1),
		SetWaiters("a", []WaiterChange{{Lock: "job", Mode: WaiterReady}, {Mode: WaiterReady}}),
		SetWaiters("a", []WaiterChange{{Lock: strings.Repeat("x", maxName+1), Mode: WaiterReady}}),
		SetWaiters("a", []WaiterChange{{Lock: "job", StopGrace: -1, Mode: WaiterReady}}),
		GrantLock("job", Waiter{Node: "a"}, LeaseTiming{}), append(DropWaiters("a"), 0), ForLock(NewEra(1)), ForLock(DropWaiters("a")),
	} {
		l.want(op.Invalid, cmd)
	}
	l.wantLock("vacant")
}

func TestLockEncodings(t *testing.T) {
	l := newLockLog(t)
	l.want(op.OK, NewEra(1))
	l.acquire("a", 1)
	l.want(op.OK, setWaiter("b", 2, WaiterPaused))
	if locks, _, err := DecodeLocks(l.Read(QueryLocks()).Bytes); err != nil || !reflect.DeepEqual(locks, l.locks) {
		t.Errorf("query = %+v, %v; want %+v", locks, err, l.locks)
	}

	restored := newLockLog(t)
	install, err := restored.Restore(bytes.NewReader(l.snapshot()))
	if err != nil {
		t.Fatal(err)
	}
	if install(); !reflect.DeepEqual(restored.Locks(), l.Locks()) {
		t.Errorf("restored %+v, want %+v", restored.Locks(), l.Locks())
	}
	l.want(op.OK, ForLock(Release("job", l.Lock("job").Epoch, 1, Planned)))

	for _, c := range []struct {
		b    []byte
		want string
	}{
		{setWaiter("a", 1, WaiterReady), "013031016101036a6f620180b09dc2df010001"},
		{EndEraWait(7), "01303607"},
		{DropWaiters("a"), "0130320161"},
		{grantTo("a", 1), "013001036a6f6201610180e497d01280cab5ee0180c2d72f80dea0cb058094ebdc0380cee4cd028084af5f80cab5ee0180c8afa02580cab5ee0100904e"},
		{renewLock("a", 1, 2), "01300201610101036a6f620201"},
		{l.snapshot(), "01838080808020010100000101036a6f6200000000000000000000000000000000000000000000000000000000000000000000000000000000000101620280b09dc2df01000200"},
	} {
		if got := hex.EncodeToString(c.b); got != c.want {
			t.Errorf("encoded as %s, want %s", got, c.want)
		}
	}
}
