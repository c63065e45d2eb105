package lifecycle

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestComponentsStartInOrderAndStopInReverse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen []string
		slow := func(name string) Component {
			return Component{name, func(ctx context.Context, ready func()) error {
				time.Sleep(time.Second)
				seen = append(seen, "+"+name)
				ready()
				<-ctx.Done()
				time.Sleep(time.Second)
				seen = append(seen, "-"+name)
				return nil
			}}
		}

		ctx, cancel := context.WithCancel(t.Context())
		up := func() { seen = append(seen, "up"); cancel() }
		if err := Run(ctx, slog.New(slog.DiscardHandler), []Component{slow("a"), slow("b")}, up, func() {}); err != nil {
			t.Fatalf("Run = %v, want no error", err)
		}
		if want := []string{"+a", "+b", "up", "-b", "-a"}; !slices.Equal(seen, want) {
			t.Errorf("seen %q, want %q", seen, want)
		}
	})
}

func TestComponentFailureStopsAllComponents(t *testing.T) {
	broken := errors.New("broken")
	for name, tt := range map[string]struct {
		run  func(ctx context.Context, ready func()) error
		want error
	}{
		"before it is ready": {func(context.Context, func()) error { return broken }, broken},
		"after it was ready": {func(_ context.Context, ready func()) error { ready(); time.Sleep(time.Minute); return broken }, broken},
		"unexpected exit":    {func(_ context.Context, ready func()) error { ready(); return nil }, errUnexpectedExit},
		"while stopping": {func(ctx context.Context, ready func()) error {
			ready()
			<-ctx.Done()
			return broken
		}, broken},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				firstGone := false
				announced := false
				stopping := func() { announced = !firstGone }

				first := Component{"first", func(ctx context.Context, ready func()) error {
					ready()
					<-ctx.Done()
					firstGone = true
					return nil
				}}

				err := Run(ctx, slog.New(slog.DiscardHandler), []Component{first, {"second", tt.run}}, func() {}, stopping)
				if !errors.Is(err, tt.want) {
					t.Errorf("Run = %v, want %v", err, tt.want)
				}
				if !announced {
					t.Error("stopping was not called before the first component stopped")
				}
				if !firstGone {
					t.Error("the first component was left running")
				}
			})
		})
	}
}

// A call that is stuck, for example on a hung file system, does not block shutdown.
func TestRunOrAbandonGivesUpOnHungFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := make(chan struct{})
		defer close(hung)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if RunOrAbandon(ctx, func() { <-hung }) {
			t.Error("RunOrAbandon = true for a hung function")
		}
		if !RunOrAbandon(ctx, func() {}) {
			t.Error("RunOrAbandon = false for a function that returned")
		}
	})
}
