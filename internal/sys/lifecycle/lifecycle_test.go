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
			return Component{Name: name, Run: func(ctx context.Context, ready func()) error {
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
		if err := Run(ctx, slog.New(slog.DiscardHandler), []Component{slow("a"), slow("b")}, up, func() StopMode { return Concurrent }); err != nil {
			t.Fatalf("Run = %v, want no error", err)
		}
		if want := []string{"+a", "+b", "up", "-b", "-a"}; !slices.Equal(seen, want) {
			t.Errorf("seen %q, want %q", seen, want)
		}
	})
}

func TestStopGroupsOverlapOnlyInConcurrentMode(t *testing.T) {
	groups := []string{"", "a", "a", "b", "late", "c", ""}
	for mode, want := range map[StopMode][]int{Sequential: {6, 5, 4, 3, 2, 1, 0}, Concurrent: {4, 2, 1, 1, 3, 1, 0}} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			got := make([]int, len(groups))
			var components []Component
			for i, group := range groups {
				components = append(components, Component{StopGroup: group, StopLate: group == "late", Run: func(ctx context.Context, ready func()) error {
					ready()
					<-ctx.Done()
					got[i] = int(time.Since(start).Seconds())
					time.Sleep(time.Second)
					return nil
				}})
			}

			ctx, cancel := context.WithCancel(t.Context())
			err := Run(ctx, slog.New(slog.DiscardHandler), components, cancel, func() StopMode { return mode })
			if err != nil || !slices.Equal(got, want) {
				t.Errorf("mode %d: stops began at seconds %v with error %v, want %v", mode, got, err, want)
			}
		})
	}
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
				stopping := func() StopMode {
					announced = !firstGone
					return Concurrent
				}

				first := Component{Name: "first", Run: func(ctx context.Context, ready func()) error {
					ready()
					<-ctx.Done()
					firstGone = true
					return nil
				}}

				err := Run(ctx, slog.New(slog.DiscardHandler), []Component{first, {Name: "second", Run: tt.run}}, func() {}, stopping)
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
