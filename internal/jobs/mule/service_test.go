package mule

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv"
)

// testService is a Service with the data directory dir.
type testService struct {
	*Service
	t    *testing.T
	logs bytes.Buffer // read it only after stop
	stop func()       // shuts the service down, and closes it
}

func newTestService(t *testing.T, dir string, processes []Config, funcs ...Func) *testService {
	t.Helper()
	s := &testService{t: t}
	var err error
	s.Service, err = NewService(processes, funcs, dir, func() bool { return false }, slog.New(slog.NewTextHandler(&s.logs, nil)))
	if err == nil {
		err = s.Listen(func(string) *os.File { return nil }, func(err error) { t.Error(err) })
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *testService) start() *testService {
	ctx, cancel := context.WithCancel(s.t.Context())
	ready := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { s.Run(ctx, func() { close(ready) }) }) // always nil
	<-ready

	s.stop = func() {
		cancel()
		wg.Wait()
		s.Close()
	}
	return s
}

// send sends the numbers below n to the mule "mail", and returns them.
func (s *testService) send(n int) (sent []string) {
	s.t.Helper()
	for i := range n {
		sent = append(sent, strconv.Itoa(i))
		if err := s.Send("mail", []byte(sent[i])); err != nil {
			s.t.Fatal(err)
		}
	}
	return sent
}

// recorder returns the mule "mail". It takes d for each message, and appends those that it has finished to done.
func recorder(d time.Duration, done *[]string) Func {
	return Func{Name: "mail", Workers: 1, Run: func(ctx context.Context, m []byte) {
		if clock.Sleep(ctx, d) {
			*done = append(*done, string(m))
		}
	}}
}

func TestSavedQueuesMatchGolden(t *testing.T) {
	sample := savedQueues{Version: fileVersion, Messages: map[string][][]byte{"mail": {[]byte("first"), {1, 0xff}}}}
	testenv.GoldenJSON(t, strings.TrimSuffix(fileName, ".json"), sample)
}

func TestRestartsDeliverEachMessageOnceAndInOrder(t *testing.T) {
	for _, d := range []time.Duration{900 * time.Millisecond, time.Second, 4900 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			var done []string
			s := newTestService(t, dir, nil, recorder(d, &done)).start()
			sent := s.send(10)

			for range 10 {
				start := time.Now()
				s.stop()
				if took := time.Since(start); took > LongestStop {
					t.Errorf("the shutdown took %v", took)
				}
				s = newTestService(t, dir, nil, recorder(d, &done)).start()
			}

			s.stop()
			if !slices.Equal(done, sent) {
				t.Errorf("with %v for each message, the mule finished %q, want %q", d, done, sent)
			}
		})
	}
}

// A node that is killed during the delivery must find nothing to deliver again.
func TestFileIsPrivateAndDeletedBeforeDelivery(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, fileName)
	calls := 0
	mail := Func{Name: "mail", Workers: 1, Run: func(context.Context, []byte) {
		calls++
		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("Stat during a delivery = %v, want no file", err)
		}
	}}

	s := newTestService(t, dir, nil, mail)
	s.send(2)
	s.Close()
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("Stat after Close = %v, %v; want a private file", info, err)
	}

	newTestService(t, dir, nil, mail).Close() // a start that fails leaves the file alone
	newTestService(t, dir, nil, mail).start().stop()
	if calls != 2 {
		t.Errorf("%d messages were delivered, want 2", calls)
	}
}

func TestStuckFunctionDelaysShutdownOnlyByDrainTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		var done []string
		s := newTestService(t, dir, nil, recorder(time.Hour, &done)).start()
		sent := s.send(DefaultQueueLen)
		time.Sleep(time.Minute)

		start := time.Now()
		s.stop()
		if took := time.Since(start); took != drainTimeout {
			t.Errorf("the shutdown took %v, want %v", took, drainTimeout)
		}
		if err := s.Send("mail", []byte("late")); !errors.Is(err, errClosed) {
			t.Errorf("Send after the shutdown = %v, want errClosed", err)
		}

		newTestService(t, dir, nil, recorder(time.Millisecond, &done)).start().stop()
		if !slices.Equal(done, sent[1:]) {
			t.Errorf("the next start delivered %q, want all but the first message", done)
		}
	})
}

// A full queue has one more message than its capacity, which waits for a process to connect.
func TestRestoreExceedsCapacityButSendDoesNot(t *testing.T) {
	dir := t.TempDir()
	messages := slices.Repeat([][]byte{make([]byte, MaxMessageSize)}, 101)
	if err := writeQueues(filepath.Join(dir, fileName), map[string][][]byte{"mail": messages}); err != nil {
		t.Fatal(err)
	}

	s := newTestService(t, dir, nil, Func{Name: "mail"})
	s.restore()
	if err := s.Send("mail", []byte("more")); !errors.Is(err, ErrFull) {
		t.Errorf("Send = %v, want ErrFull", err)
	}
	if got := s.queues["mail"].TakeRemaining(); !slices.EqualFunc(got, messages, bytes.Equal) {
		t.Errorf("%d messages were restored, want %d", len(got), len(messages))
	}
}

func TestUndeliverableFileIsReported(t *testing.T) {
	for content, want := range map[string]string{
		`{"version":1,"messages":{"other":["YQ=="]}}`: "the mule is no longer configured",
		`{"version":2,"messages":{"mail":["YQ=="]}}`:  "version 2",
		`{"version":1,"messages":{"mail":["YQ=="`:     "failed to restore",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, fileName), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}

		var done []string
		s := newTestService(t, dir, nil, recorder(0, &done)).start()
		s.stop()
		if len(done) > 0 || !strings.Contains(s.logs.String(), want) {
			t.Errorf("%s: delivered %q with the log %q, want nothing and %q", content, done, &s.logs, want)
		}
	}
}

func TestMessagesOfLastRemovedMuleAreDropped(t *testing.T) {
	dir := t.TempDir()
	s := newTestService(t, dir, nil, Func{Name: "mail"})
	s.send(1)
	s.Close()

	s = newTestService(t, dir, nil)
	if !s.HasWork() {
		t.Fatal("HasWork = false although there is a file")
	}
	s.start().stop()
	if s.HasWork() {
		t.Error("HasWork = true after the file has been read")
	}
}

func TestFailedSaveIsReported(t *testing.T) {
	for _, dir := range []string{"", filepath.Join(t.TempDir(), "missing")} {
		s := newTestService(t, dir, nil, Func{Name: "mail"})
		s.send(3)
		s.Close()
		if want := `dropped at shutdown" mule=mail messages=3`; !strings.Contains(s.logs.String(), want) {
			t.Errorf("with the directory %q, the log is %q, want %q", dir, &s.logs, want)
		}
	}
}

func TestShutdownWaitsUntilEveryProcessHasConnectedAgain(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "m")
	s := newTestService(t, "", []Config{{Name: "mail", Instances: 2, Queue: 1, Socket: socket}}).start()
	connect := func() net.Conn {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}

	busy := connect()
	connect()
	s.send(1)
	if m, err := io.ReadAll(busy); string(m) != "0" {
		t.Fatalf("the first process received %q, %v", m, err)
	}

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.stop()
	}()
	select {
	case <-stopped:
		t.Fatal("the shutdown did not wait for the busy process")
	case <-time.After(100 * time.Millisecond):
	}

	connect()
	select {
	case <-stopped:
	case <-time.After(finishTimeout - time.Second):
		t.Error("the shutdown still waits although both processes are idle")
	}
}
