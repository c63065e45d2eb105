package fsgate

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fill takes all free places of g until the end of the test, and returns their number.
func fill(t *testing.T, g *Gate) (places int) {
	for g.TryEnter() {
		t.Cleanup(g.Leave)
		places++
	}
	return places
}

func TestGateRefusesOnlyAfterStallTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &Gate{path: "/volume"}
		fill(t, g)
		time.AfterFunc(3*time.Second, g.Progress)

		start := time.Now()
		for range 2 { // the second caller does not wait
			err := g.Enter(t.Context())
			if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "/volume") {
				t.Fatalf("Enter = %v, want a refusal that names the path", err)
			}
			if got, want := time.Since(start), 3*time.Second+StallTime; got != want {
				t.Errorf("refused after %s, want %s", got, want)
			}
		}

		g.Leave()
		if err := g.Enter(t.Context()); err != nil {
			t.Errorf("Enter = %v after a call has finished", err)
		}
	})
}

func TestGateServesAllCallersOfSlowFileSystem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(Gate)
		for range 2 {
			var callers sync.WaitGroup
			for range 1000 {
				callers.Go(func() {
					if err := g.Enter(t.Context()); err != nil {
						t.Error(err)
						return
					}
					time.Sleep(StallTime - time.Millisecond)
					g.Leave()
				})
			}
			callers.Wait()
			time.Sleep(time.Hour) // idle time is not a stall
		}
	})
}

func TestReenterWaitsUntilContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(Gate)
		fill(t, g)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		if err := g.Reenter(ctx); !errors.Is(err, ErrRefused) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Reenter = %v, want the error of the context", err)
		}
		g.Leave()
		if !g.TryEnter() {
			t.Error("the caller that stopped waiting has received the place")
		}
	})
}

func TestAdmittedWorkOvertakesNewRequestsWithinLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(Gate)
		fill(t, g)
		order := make(chan string, 100)
		wait := func(name string, enter func(context.Context) error) {
			if enter(t.Context()) == nil {
				order <- name
				g.Leave()
			}
		}
		go wait("new", g.Enter)
		synctest.Wait()
		for range 2 * maxOvertakes {
			go wait("admitted", g.Reenter)
		}
		synctest.Wait()

		g.Leave()
		overtakes := 0
		for <-order != "new" {
			overtakes++
		}
		if overtakes != maxOvertakes {
			t.Errorf("the new request was overtaken %d times, want %d", overtakes, maxOvertakes)
		}
		synctest.Wait()
		g.TryEnter() // fill frees it
	})
}

func TestCleanUpWaitsInBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(Gate)
		fill(t, g)
		called := make(chan struct{}, 1)
		g.CleanUp(func() { called <- struct{}{} })
		time.Sleep(time.Hour)
		if len(called) > 0 {
			t.Fatal("the function ran without a place")
		}

		g.Leave()
		<-called
		synctest.Wait()
		if !g.TryEnter() {
			t.Error("the place was not freed")
		}
	})
}

func TestManyFullGatesLeaveFewPlacesToEach(t *testing.T) {
	for range maxTotal / maxPlaces {
		if got := fill(t, new(Gate)); got != maxPlaces {
			t.Fatalf("%d places, want %d", got, maxPlaces)
		}
	}
	if got := fill(t, new(Gate)); got != minPlaces {
		t.Errorf("%d places, want %d", got, minPlaces)
	}
}
