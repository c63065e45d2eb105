package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

func mustJoin(t *testing.T, q *batchQueue, o string) (*batch, int) {
	t.Helper()
	b, i, err := q.join(t.Context(), []byte(o))
	if err != nil {
		t.Fatalf("join = %v", err)
	}
	return b, i
}

func opsIn(body []byte) (ops []string) {
	for r := op.NewReader(body[headerReserve:]); r.Len() > 0; {
		ops = append(ops, string(r.Bytes()))
	}
	return ops
}

// A caller that leaves before the batch is sent withdraws its op. The remaining callers get their own results.
func TestLeaveBeforeSendWithdrawsOp(t *testing.T) {
	q := newBatchQueue(10, 1000)
	var b *batch
	for i := range 4 {
		got, place := mustJoin(t, q, fmt.Sprint("op", i))
		if b = got; place != i {
			t.Fatalf("index of op %d = %d", i, place)
		}
	}

	if !q.withdraw(b, 0) || !q.withdraw(b, 2) {
		t.Error("an op that was never sent counts as sent")
	}
	if q.take() != b || q.take() != nil {
		t.Fatal("take did not return the batch exactly once")
	}

	body, n := q.markSent(b)
	if got := opsIn(body); n != 2 || !slices.Equal(got, []string{"op1", "op3"}) {
		t.Errorf("sent are %d ops, %q; want op1 and op3", n, got)
	}
	if q.withdraw(b, 1) {
		t.Error("an op that was sent counts as never sent")
	}

	b.finish([]op.Result{{Num: 11}, {Num: 33}}, nil)
	if <-b.done; b.results[1].Num != 11 || b.results[3].Num != 33 {
		t.Errorf("results are %+v", b.results)
	}
}

// A caller times out while its batch accumulates, and the batch completes before the caller checks for a result.
func TestWithdrawnOpHasNoResult(t *testing.T) {
	q := newBatchQueue(10, 1000)
	b, early := mustJoin(t, q, "early")
	_, late := mustJoin(t, q, "late")
	q.withdraw(b, early)
	q.take()
	q.markSent(b)
	q.leave(b)
	b.finish([]op.Result{{Num: 1}}, nil)
	if b.hasResult(early) || !b.hasResult(late) {
		t.Errorf("hasResult = %v for the withdrawn op, %v for the one that was sent", b.hasResult(early), b.hasResult(late))
	}
}

func TestBatchIsAbandonedWhenAllCallersLeave(t *testing.T) {
	q := newBatchQueue(10, 1000)
	void := func(b *batch) bool {
		select {
		case <-b.abandoned:
			return true
		default:
			return false
		}
	}

	b, _ := mustJoin(t, q, "a")
	q.withdraw(b, 0)
	if void(b) {
		t.Error("an accumulating batch is marked abandoned")
	}
	if q.take(); !void(b) {
		t.Error("a batch without callers is not marked abandoned when it is taken")
	}

	b, _ = mustJoin(t, q, "b")
	mustJoin(t, q, "c")
	q.take()
	q.withdraw(b, 0)
	if void(b) {
		t.Error("batch is marked abandoned although a caller still waits")
	}
	q.markSent(b)
	if q.leave(b); !void(b) {
		t.Error("batch is not marked abandoned although all callers left")
	}
}

// Callers block on a full batch until it is taken or their deadline passes.
func TestJoinBlocksWhileBatchIsFull(t *testing.T) {
	for name, q := range map[string]*batchQueue{"ops": newBatchQueue(2, 1000), "bytes": newBatchQueue(100, 9)} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				mustJoin(t, q, "four")
				mustJoin(t, q, "four")
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, _, err := q.join(ctx, []byte("four")); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("join of a full batch = %v", err)
				}

				place := -1
				go func() { _, place, _ = q.join(t.Context(), []byte("four")) }()
				synctest.Wait()
				q.take()
				synctest.Wait()
				if place != 0 {
					t.Errorf("index after the full batch was taken = %d, want the first", place)
				}
			})
		})
	}
}

func TestTakeForwardedRespectsBatchLimits(t *testing.T) {
	q := newBatchQueue(10, 100)
	for _, count := range []int{4, 4, 4, 20} {
		if err := q.add(&forwardedChunk{chunk: make([]byte, 10), count: count, reply: make(chan forwardReply, 1)}); err != nil {
			t.Fatal(err)
		}
	}

	var got []int
	for _, own := range []int{0, 9, 0, 0} {
		got = append(got, len(q.takeForwarded(own, 0)))
	}
	if want := []int{2, 1, 1, 0}; !slices.Equal(got, want) {
		t.Errorf("takeForwarded took %v chunks, want %v: as many as fit, and always one", got, want)
	}
}

func TestClosedQueueFailsAllCallers(t *testing.T) {
	q := newBatchQueue(10, 100)
	b, _ := mustJoin(t, q, "a")
	f := &forwardedChunk{reply: make(chan forwardReply, 1)}
	if err := q.add(f); err != nil {
		t.Fatal(err)
	}

	q.close(ErrClosed)
	if <-b.done; !errors.Is(b.err, ErrClosed) {
		t.Errorf("waiting caller got %v", b.err)
	}
	if a := <-f.reply; a.status != statusUnknown {
		t.Errorf("forwarded chunk got reply %+v", a)
	}
	if _, _, err := q.join(t.Context(), nil); !errors.Is(err, ErrClosed) {
		t.Errorf("join = %v", err)
	}
	if err := q.add(f); !errors.Is(err, ErrClosed) {
		t.Errorf("add = %v", err)
	}
}

func TestParseForwardReply(t *testing.T) {
	good := forwardReply{results: []op.Result{{Num: 1}, {Num: 2}}}.encode(1000)
	for name, tt := range map[string]struct {
		b     []byte
		count int
		ok    bool
	}{
		"all results":            {good, 2, true},
		"fewer results than ops": {good, 3, true},
		"more results than ops":  {good, 1, false},
		"none":                   {forwardReply{}.encode(10), 1, false},
		"no ops":                 {forwardReply{}.encode(10), 0, true},
		"empty":                  {nil, 1, false},
		"not the leader":         {forwardReply{status: statusNotLeader, leader: "n2"}.encode(0), 1, true},
		"not leader, truncated":  {[]byte{statusNotLeader, 5, 'n'}, 1, false},
		"unknown":                {forwardReply{status: statusUnknown}.encode(0), 1, true},
		"refused":                {[]byte{statusMalformed}, 1, false},
	} {
		if a, err := parseForwardReply(tt.b, tt.count); (err == nil) != tt.ok {
			t.Errorf("%s: parseForwardReply(%x) = %+v, %v", name, tt.b, a, err)
		}
	}
}

// When callers time out while their batch waits for a leader, only their ops are withdrawn.
func TestDeadlineWithoutLeaderWithdrawsOnlyExpiredOps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		f := r.follower()
		r.w.isolate(f.id)
		time.Sleep(5 * time.Second) // long enough for the node to notice that it has no leader
		type end struct {
			res op.Result
			err error
		}

		ends := make([]chan end, 10)
		for i := range ends {
			ends[i] = make(chan end, 1)
			go func() {
				d := time.Second
				if i%2 == 0 {
					d = time.Minute
				}
				res, err := f.g.Do(r.ctx(d), inc(fmt.Sprint("k", i)))
				ends[i] <- end{res, err}
			}()
		}

		time.Sleep(2 * time.Second)
		r.w.heal()
		for i := range ends {
			e := <-ends[i]
			if i%2 == 0 && (e.err != nil || e.res.Num != 1) {
				t.Errorf("caller with a long deadline got %+v, %v", e.res, e.err)
			}
			if i%2 == 1 && (!errors.Is(e.err, ErrNoLeader) || errors.Is(e.err, ErrOutcomeUnknown)) {
				t.Errorf("caller with a short deadline got %+v, %v; want ErrNoLeader with a known outcome", e.res, e.err)
			}
		}

		for i := range ends {
			res := r.read(f.id, getOf(i), true)
			if (res.Code == op.OK) != (i%2 == 0) {
				t.Errorf("k%d holds %+v", i, res)
			}
		}
	})
}

func getOf(i int) []byte { return cache.Get("c", fmt.Sprint("k", i)) }

func TestLargeAndSmallOpsLeaveSpaceForEachOther(t *testing.T) {
	page := make([]byte, 1_000_000)
	counter := make([]byte, 50)
	for name, ops := range map[string][][]byte{"page first": {page, counter}, "counter first": {counter, page}} {
		q := newBatchQueue(1<<20, 256<<10)
		joins := func(o []byte) bool {
			b, _, _, _ := q.tryJoin(o)
			return b != nil
		}

		if !joins(ops[0]) || !joins(ops[1]) {
			t.Errorf("%s: a page and a counter do not share a batch", name)
		}
		if joins(make([]byte, 2*smallOpBytes)) {
			t.Errorf("%s: a second large op has joined", name)
		}

		for joins(counter) {
		}
		body, count := q.markSent(q.take())
		if _, ok := op.ParseChunk(prependHeader(body, "client", 1, 1, count)[1:]); !ok || count < 1000 {
			t.Errorf("%s: the full batch has %d ops, and is a valid chunk: %t", name, count, ok)
		}
	}
}
