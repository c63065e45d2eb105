package mule

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

var discardLog = slog.New(slog.DiscardHandler)

// With function mules, each message is handled once, a full queue rejects new messages, and a panic loses only its own
// message.
func TestWorkHandlesEachMessageOnceAndSurvivesPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := New(3)
		var mu sync.Mutex
		var got []string
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})

		go func() {
			defer close(done)
			q.RunWorkers(ctx, 2, func(_ context.Context, m []byte) {
				time.Sleep(time.Second)
				if string(m) == "bad" {
					panic("no")
				}
				mu.Lock()
				got = append(got, string(m))
				mu.Unlock()
			}, discardLog)
		}()

		for _, m := range []string{"bad", "1", "2", "3", "4"} {
			if err := q.Send([]byte(m)); err != nil {
				t.Errorf("Send(%s) = %v with 2 busy workers and capacity 3", m, err)
			}
			synctest.Wait()
		}

		if err := q.Send([]byte("5")); !errors.Is(err, ErrFull) {
			t.Errorf("Send to a full queue = %v, want ErrFull", err)
		}
		start := time.Now()
		if left := q.WaitIdle(t.Context()); left != 0 || time.Since(start) > 3100*time.Millisecond {
			t.Errorf("%d messages are left after %v; two workers need 3 s for five", left, time.Since(start))
		}

		stop()
		<-done
		slices.Sort(got)
		if want := []string{"1", "2", "3", "4"}; !slices.Equal(got, want) {
			t.Errorf("handled %q, want %q, each once", got, want)
		}
	})
}

func TestSendRejectsEmptyAndOversizedMessages(t *testing.T) {
	q := New(1)
	for _, n := range []int{0, MaxMessageSize + 1} {
		if err := q.Send(make([]byte, n)); err == nil || errors.Is(err, ErrFull) {
			t.Errorf("Send of %d bytes = %v, want it refused", n, err)
		}
	}
	if err := q.Send(make([]byte, MaxMessageSize)); err != nil {
		t.Error(err)
	}
}

// With external mules, each message goes to one client, a client that disconnected while waiting gets none, and
// undelivered messages can be taken back at the end.
func TestDeliverSendsEachMessageToOneLiveClient(t *testing.T) {
	path := t.TempDir() + "/m"
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	q := New(100)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); q.Deliver(ctx, l) }()

	for range 3 {
		gone, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		gone.Close()
	}

	const all = 40
	long := strings.Repeat("x", MaxMessageSize-2)
	got := make(chan string, all)
	for range 4 {
		go func() {
			for range all / 4 {
				conn, err := net.Dial("unix", path)
				if err != nil {
					got <- err.Error()
					continue
				}
				m, _ := io.ReadAll(conn)
				conn.Close()
				got <- string(m)
			}
		}()
	}

	want := map[string]bool{}
	for i := range all {
		m := fmt.Sprintf("%02d%s", i, long)
		want[m] = true
		if err := q.Send([]byte(m)); err != nil {
			t.Fatal(err)
		}
	}

	for range all {
		m := <-got
		if !want[m] {
			t.Errorf("client got unexpected or duplicate message %.20q", m)
		}
		delete(want, m)
	}

	for _, m := range []string{"a", "b"} {
		if err := q.Send([]byte(m)); err != nil {
			t.Fatal(err)
		}
	}

	expiring, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if n := q.WaitIdle(expiring); n != 2 {
		t.Errorf("%d messages are pending, want 2", n)
	}

	stop()
	<-done
	if rest := q.TakeRemaining(); len(rest) != 2 || string(rest[0]) != "a" || string(rest[1]) != "b" {
		t.Errorf("remaining messages = %q, want a and b", rest)
	}
}
