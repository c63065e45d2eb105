package alarm

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"
)

// With two readers of one pipe, one often finds no data after poll. It must not block, so both return on cancellation.
func TestWatchFDDoesNotBlockWithSecondReader(t *testing.T) {
	t.Parallel()
	in, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer out.Close()

	s := New(parseConfig(t, "ops log:"), Deps{Log: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(t.Context())
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			if err := s.WatchFD(ctx, FDSource{Alarm: "ops", FD: int(in.Fd()), Bytes: 1, Text: "x"}); err != nil {
				t.Errorf("Wait = %v", err)
			}
		})
	}

	for range 300 {
		out.Write([]byte("x"))
		time.Sleep(100 * time.Microsecond) // let both readers return to poll
	}
	cancel()
	readers.Wait()
}
