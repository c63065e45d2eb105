package store

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// gatedLog blocks the write of entry 1 until it receives its result.
type gatedLog struct {
	raft.LogStore
	result chan error
}

func (g gatedLog) StoreLogs(ls []*raft.Log) error {
	if ls[0].Index == 1 {
		if err := <-g.result; err != nil {
			return err
		}
	}
	return g.LogStore.StoreLogs(ls)
}

// openGated opens the store of a leader. Its Err stays nil after a failure, as it does during a shutdown.
func openGated(t *testing.T) (d *Store, result chan error) {
	result = make(chan error, 1)
	t.Cleanup(func() { close(result) })
	d, err := Open(Options{Log: slog.New(slog.DiscardHandler), Wrap: func(b *Backends) { b.LogStore = gatedLog{b.LogStore, result} }})
	if err != nil {
		t.Fatal(err)
	}
	d.CommitNeedsFollower = func() bool { return true }
	return d, result
}

var firstEntry = &raft.Log{Index: 1, Term: 1}

func openWithPendingWrite(t *testing.T) (d *Store, result chan error) {
	d, result = openGated(t)
	if err := d.StoreLog(firstEntry); err != nil {
		t.Fatal(err)
	}
	return d, result
}

// wantBlocked starts call, and checks that it has not returned a second later.
func wantBlocked(t *testing.T, call func() error) <-chan error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- call() }()
	time.Sleep(time.Second)
	if len(done) > 0 {
		t.Fatalf("the call returned %v during the write", <-done)
	}
	return done
}

func TestCallsWaitForPendingWriteAndReportItsFailure(t *testing.T) {
	for name, call := range map[string]func(*Store) error{
		"StoreLogs":     func(d *Store) error { return d.StoreLog(&raft.Log{Index: 2}) },
		"configuration": func(d *Store) error { return d.StoreLog(&raft.Log{Index: 2, Type: raft.LogConfiguration}) },
		"DeleteRange":   func(d *Store) error { return d.DeleteRange(1, 1) },
		"Set":           func(d *Store) error { return d.Set([]byte("vote"), nil) },
		"SetUint64":     func(d *Store) error { return d.SetUint64([]byte("term"), 2) },
		"Close":         (*Store).Close,
		"AwaitDurable":  func(d *Store) error { return d.AwaitDurable(firstEntry, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, want := range []error{nil, errors.New("the disk is full")} {
					d, result := openWithPendingWrite(t)
					done := wantBlocked(t, func() error { return call(d) })
					result <- want
					if err := <-done; !errors.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
					if err := call(d); !errors.Is(err, want) {
						t.Errorf("after the write: got %v, want %v", err, want)
					}
				}
			})
		})
	}
}

func TestConfigurationIsWrittenSynchronously(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := openGated(t)
		wantBlocked(t, func() error { return d.StoreLogs([]*raft.Log{firstEntry, {Index: 2, Type: raft.LogConfiguration}}) })
	})
}

func TestReadsIncludePendingEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := openWithPendingWrite(t)
		first, _ := d.FirstIndex()
		last, _ := d.LastIndex()
		var l raft.Log
		if err := d.GetLog(1, &l); err != nil || l.Term != 1 || first != 1 || last != 1 {
			t.Errorf("the log is %d to %d, with %+v, %v", first, last, l, err)
		}
		if err := d.GetLog(2, &l); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("GetLog after the last entry = %v", err)
		}
	})
}

func TestAwaitDurableEndsOnCancelAndOnStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := openWithPendingWrite(t)
		canceled := make(chan struct{})
		close(canceled)
		if err := d.AwaitDurable(firstEntry, canceled); !errors.Is(err, errCanceled) {
			t.Errorf("after a cancellation: %v", err)
		}
		if err := d.AwaitDurable(firstEntry, nil); !errors.Is(err, ErrStalled) {
			t.Errorf("on a stalled disk: %v", err)
		}
	})
}
