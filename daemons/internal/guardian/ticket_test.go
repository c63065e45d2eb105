package guardian

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons/internal/fakevoter"
)

func TestBroadcastTicket(t *testing.T) {
	t.Run("repeated until applied", func(t *testing.T) {
		t.Parallel()
		later := fakevoter.NewVoter(t, func(n int64) string { return []string{"", "R", "L", "A"}[min(n, 4)-1] })
		if !broadcastTicket(t.Context(), []string{"127.0.0.1:1", later.Addr}, []byte("ticket")) {
			t.Error("the ticket was not applied")
		}
		if n := later.Requests.Load(); n != 4 {
			t.Errorf("voter got %d requests, want 4", n)
		}
		if got := <-later.Tickets; string(got) != "ticket" {
			t.Errorf("the voter got %q", got)
		}
	})

	t.Run("unresponsive voter does not delay the rest", func(t *testing.T) {
		t.Parallel()
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()

		good := fakevoter.NewVoter(t, func(int64) string { return "A" })
		startedAt := time.Now()
		if !broadcastTicket(t.Context(), []string{l.Addr().String(), good.Addr}, []byte("ticket")) || time.Since(startedAt) > ticketReplyTimeout {
			t.Errorf("applied only after %v", time.Since(startedAt))
		}
	})

	t.Run("stops when context is canceled", func(t *testing.T) {
		t.Parallel()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		refuses := fakevoter.NewVoter(t, func(n int64) string {
			if n >= 2 {
				cancel()
			}
			return "R"
		})

		if broadcastTicket(ctx, []string{refuses.Addr}, []byte("ticket")) {
			t.Error("a refused ticket counts as applied")
		}
		if n := refuses.Requests.Load(); n < 2 {
			t.Errorf("voter got %d requests, want a retry", n)
		}
	})

	if broadcastTicket(t.Context(), nil, []byte("ticket")) {
		t.Error("ticket counts as applied without any voter")
	}
}
