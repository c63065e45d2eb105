package stats

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
)

// Every request is counted exactly once, even with more concurrent requests than cores.
func TestRequestsAreCounted(t *testing.T) {
	const clients, each = 200, 500
	q := NewRequestRecorder([]string{":80", ":81"}, []string{"shop", "idle"})
	var all sync.WaitGroup
	for client := range clients {
		all.Go(func() {
			slot := 0
			for i := range each {
				now := time.Now()
				slot = q.Begin(slot, now)
				a := RequestResult{Listener: client % 2, Method: "GET", Status: 200, Size: 10, Duration: time.Millisecond}
				if i%5 == 0 {
					a = RequestResult{Listener: -1, Method: "EVIL" + strconv.Itoa(i), Status: 500 + i, Duration: time.Hour}
				}

				a.Uncounted = i%5 == 1
				a.Route = client % 2 * 3 // 3 is out of range, so it means no route
				if i%5 == 2 {
					a.Route = 1
				}
				q.End(slot, now, a)
			}
		})
	}

	all.Wait()
	l := q.Stats()
	if l.InFlight != 0 || l.Total.Requests != clients*each*4/5 || l.Total.Failed != clients*each/5 || l.SentBytes != clients*each*3/5*10 {
		t.Errorf("%d in flight, %d requests, %d failed, %d bytes", l.InFlight, l.Total.Requests, l.Total.Failed, l.SentBytes)
	}
	if len(l.Listeners) != 3 || l.Listeners[0].Codes[0] != (StatusCount{"GET", "200", clients * each * 3 / 10}) || l.Listeners[2].Counts[len(bucketBounds)] != clients*each/5 {
		t.Errorf("listener stats = %+v", l.Listeners)
	}
	if shop, want := l.Routes[0], uint64(clients*each/5); len(shop.Codes) != 1 || shop.Codes[0] != (StatusCount{"", "200", want}) || shop.Counts[0] != want || shop.Sum != time.Duration(want)*time.Millisecond {
		t.Errorf("route shop = %+v", shop)
	}
	if idle := l.Routes[1]; idle.Name != "idle" || len(idle.Codes) != 0 {
		t.Errorf("unused route = %+v, want no requests", idle)
	}

	for _, c := range l.Listeners[2].Codes {
		if c.Method != "other" {
			t.Errorf("a nonstandard method created the series %+v", c)
		}
	}
	if len(l.Cores) > maxCores {
		t.Errorf("%d cores", len(l.Cores))
	}
}

func TestBeginAssignsDistinctCores(t *testing.T) {
	q, now := NewRequestRecorder(nil, nil), time.Now()
	var slots []int
	for range maxCores + 10 {
		last := 0
		if len(slots) > 0 {
			last = slots[len(slots)-1]
		}
		slots = append(slots, q.Begin(last, now))
	}

	own := slices.Compact(slices.Sorted(slices.Values(slots[:maxCores])))
	if l := q.Stats(); len(own) != maxCores || l.InFlight != maxCores+10 || len(l.Cores) != maxCores {
		t.Errorf("%d of %d requests have their own core, %d in flight", len(own), maxCores, l.InFlight)
	}

	for _, slot := range slots {
		q.End(slot, now, RequestResult{Uncounted: true})
	}
	if again := q.Begin(slots[7], now); again != slots[7] {
		t.Errorf("Begin(%d) = %d, want the same core", slots[7], again)
	}
}

// Nonstandard status codes share a few series, and every status is counted.
func TestNonstandardStatusCodesAreGrouped(t *testing.T) {
	if len(codes) > maxCodes {
		t.Fatalf("%d codes, want at most %d", len(codes), maxCodes)
	}
	labels := map[int]string{200: "200", 404: "404", 499: "499", 504: "504", 299: "2xx", 599: "5xx", 600: "other", 999: "other", 0: "other"}

	for status, want := range labels {
		if got := codes[codeIndex[status]]; got != want {
			t.Errorf("%d is counted as %s, want %s", status, got, want)
		}
	}

	q := NewRequestRecorder(nil, nil)
	for _, status := range []int{-1, 0, 1000, 1 << 40} {
		q.End(q.Begin(0, time.Now()), time.Now(), RequestResult{Status: status, Size: -1, Duration: -1})
	}
	if l := q.Stats(); l.Total.Requests != 4 || l.SentBytes != 0 {
		t.Errorf("%+v", l.Total)
	}
}

// The average follows recent requests, whichever cores they ran in.
func TestAverageFollowsRecentRequests(t *testing.T) {
	q, now := NewRequestRecorder(nil, nil), time.Unix(1_800_000_000, 0)
	run := func(n int, elapsed time.Duration) {
		for range n {
			slot := q.Begin(rand.IntN(8), now)
			q.End(slot, now, RequestResult{Status: 200, Duration: elapsed})
		}
	}

	run(1000, 10*time.Millisecond)
	if got := q.Stats().Average; got != 10*time.Millisecond {
		t.Errorf("the average of equal durations is %v", got)
	}

	now = now.Add(time.Minute)
	q.End(q.Begin(0, now), now, RequestResult{Status: 101, Duration: time.Hour}) // a WebSocket's lifetime is not a latency
	run(1000, 20*time.Millisecond)
	if got := q.Stats().Average; got < 19*time.Millisecond || got > 20*time.Millisecond {
		t.Errorf("after 1000 slower requests the average is %v, want 20ms", got)
	}
}

func BenchmarkRequest(b *testing.B) {
	q := NewRequestRecorder([]string{":80"}, nil)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		slot, now := 0, time.Now()
		for pb.Next() {
			slot = q.Begin(slot, now)
			q.End(slot, now, RequestResult{Method: "GET", Status: 200, Size: 100, Duration: time.Millisecond})
		}
	})
}
