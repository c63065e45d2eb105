package webdav

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// countConcurrent calls fn from n goroutines at once and returns how many calls returned true.
func countConcurrent(n int, fn func(i int) bool) int {
	var yes atomic.Int64
	var wg sync.WaitGroup
	begin := make(chan struct{})
	for i := range n {
		wg.Go(func() {
			<-begin
			if fn(i) {
				yes.Add(1)
			}
		})
	}

	close(begin)
	wg.Wait()
	return int(yes.Load())
}

// Of concurrent writers with the same precondition, exactly one succeeds.
func TestConcurrentConditionalWritesHaveOneWinner(t *testing.T) {
	s := newShare(t, Config{})
	tag := s.want(201, "PUT /dav/f\n\n0").Header().Get("ETag")
	for round := range 30 {
		won := countConcurrent(8, func(i int) bool {
			return s.do(fmt.Sprintf("PUT /dav/f\nIf-Match: %s\n\nround %d writer %d", tag, round, i)).Code == http.StatusNoContent
		})
		next := s.want(200, "GET /dav/f").Header().Get("ETag")
		if won != 1 || next == tag {
			t.Fatalf("round %d: %d writers won, tag %s after %s", round, won, next, tag)
		}

		tag = next
		name := fmt.Sprintf("/dav/new%d", round)
		if won := countConcurrent(8, func(int) bool { return s.do("PUT "+name+"\nIf-None-Match: *\n\nx").Code == http.StatusCreated }); won != 1 {
			t.Fatalf("%d writers created the same file, want 1", won)
		}
		if won := countConcurrent(8, func(int) bool { return s.do("LOCK "+name+"\n\n"+lockBody("exclusive")).Code == http.StatusOK }); won != 1 {
			t.Fatalf("%d exclusive locks granted on one file, want 1", won)
		}
		if won := countConcurrent(8, func(int) bool { return s.do("MKCOL "+name+".d").Code == http.StatusCreated }); won != 1 {
			t.Fatalf("%d clients created the same directory, want 1", won)
		}
	}
}

// A PUT that races with a MOVE of its directory either fails or ends up in the moved directory.
func TestPutDuringMoveIsNotLost(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "MKCOL /dav/a")
	for round := range 30 {
		var stored [8]bool
		countConcurrent(9, func(i int) bool {
			if i == 8 {
				return s.returnsStatus("MOVE /dav/a\nDestination: /dav/b", http.StatusCreated)
			}
			stored[i] = s.do(fmt.Sprintf("PUT /dav/a/%d.%d\n\n%d", round, i, i)).Code == http.StatusCreated
			return stored[i]
		})

		files := s.files()
		for i, ok := range stored {
			_, existing := files[fmt.Sprintf("b/%d.%d", round, i)]
			if ok != existing {
				t.Fatalf("round %d: stored %v, exists %v: %q", round, ok, existing, files)
			}
		}
		s.want(201, "MOVE /dav/b\nDestination: /dav/a")
	}

	for name := range s.files() {
		if strings.Contains(name, reservedPrefix) && !strings.Contains(name, tempPrefix) {
			t.Errorf("left over: %s", name)
		}
	}
}

func (s *testShare) returnsStatus(request string, status int) bool {
	return s.do(request).Code == status
}

// Runs all methods concurrently for the race detector. The resulting tree must still be listable.
func TestConcurrentMethodsCauseNoServerError(t *testing.T) {
	s := newShare(t, Config{Infinity: 1000})
	countConcurrent(16, func(i int) bool {
		for n := range 30 {
			a, b := fmt.Sprintf("/dav/%d", (i+n)%4), fmt.Sprintf("/dav/%d/%d", (i*n)%4, n%3)
			for _, request := range []string{
				"MKCOL " + a, "PUT " + b + "\n\nx", "PROPPATCH " + b + "\n\n" + setBody("p", "v"), "COPY " + a + "\nDestination: " + b, "PROPFIND /dav/",
				"MOVE " + b + "\nDestination: " + a, "LOCK " + b + "\nTimeout: Second-1\n\n" + lockBody("shared"), "DELETE " + a, "GET " + a,
			} {
				if w := s.do(request); w.Code >= 500 {
					t.Errorf("%s: %d %s", request, w.Code, w.Body)
				}
			}
		}
		return true
	})
	s.want(207, "PROPFIND /dav/")
}
