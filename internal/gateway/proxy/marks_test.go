package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

const testConnectTimeout = 5 * time.Second

// fakeHost is the server at one address of a lossySite. It responds with its IP address.
type fakeHost struct {
	drops    bool          // SYN packets get no reply
	hangsUp  bool          // requests get no response
	latency  time.Duration // of a connection
	dials    int
	pending  int // dials in progress
	parallel int // max of pending
}

// lossySite serves http-to and http-fallback on a network in memory. The name "web" has the addresses in records.
type lossySite struct {
	http.Handler
	t            *testing.T
	proxy        *Proxy
	to, fallback *Group

	mu      sync.Mutex
	hosts   map[string]*fakeHost
	records string
}

func startLossySite(t *testing.T, connectTimeout time.Duration, records, to, fallback string) *lossySite {
	log := slog.New(slog.DiscardHandler)
	s := &lossySite{t: t, hosts: map[string]*fakeHost{}, records: records}
	s.proxy = New(Config{ConnectTimeout: connectTimeout, Timeout: time.Minute}, spool.New(0), log.Warn)
	s.proxy.dialEndpoint = s.dial
	s.proxy.lookupHost = s.lookup
	s.reload(to, fallback)

	s.Handler = gatewaytest.NewRouter(t, router.Registry{Handler: func(r *router.Request) {
		candidates := s.to.Candidates()
		if s.fallback != nil {
			candidates = append(candidates, s.fallback.Candidates()...)
		}
		s.proxy.Serve(r, candidates)
	}}, router.Config{}, log)

	var wg sync.WaitGroup
	wg.Go(func() { s.proxy.ResolveNames(t.Context(), log) })
	wg.Go(func() { s.proxy.ProbeOutages(t.Context()) })
	t.Cleanup(wg.Wait)
	t.Cleanup(s.proxy.Close)
	synctest.Wait()
	return s
}

func (s *lossySite) reload(to, fallback string) {
	group := func(hosts string) *Group {
		var all []UpstreamConfig
		for host := range strings.FieldsSeq(hosts) {
			all = append(all, UpstreamConfig{Target: "http:" + host + ":80"})
		}
		g, err := s.proxy.NewGroup("http-to", all)
		if err != nil {
			s.t.Fatal(err)
		}
		return g
	}

	s.proxy.StageUpstreams()
	s.to = group(to)
	s.fallback = group(fallback)
	s.proxy.PublishUpstreams()
}

func (s *lossySite) lookup(context.Context, string) (ips []netip.Addr, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for text := range strings.FieldsSeq(s.records) {
		ips = append(ips, netip.MustParseAddr(text))
	}
	return ips, nil
}

func (s *lossySite) setRecords(records string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = records
}

// update calls change, which may be nil, for the host at each of ips. It returns a copy of the last one.
func (s *lossySite) update(ips string, change func(*fakeHost)) (last fakeHost) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ip := range strings.FieldsSeq(ips) {
		if s.hosts[ip] == nil {
			s.hosts[ip] = new(fakeHost)
		}
		if change != nil {
			change(s.hosts[ip])
		}
		last = *s.hosts[ip]
	}
	return last
}

func (s *lossySite) drop(ips string, drops bool) {
	s.update(ips, func(h *fakeHost) { h.drops = drops })
}

// dial gives a dropped connection attempt no second chance, which is the worst case of the kernel's retransmissions.
func (s *lossySite) dial(ctx context.Context, to endpoint) (net.Conn, error) {
	ip := strings.TrimSuffix(to.addr, ":80")
	if to.ip != nil {
		ip = strings.TrimSuffix(to.ip.primary, ":80")
	}

	host := s.update(ip, func(h *fakeHost) {
		h.dials++
		h.pending++
		h.parallel = max(h.parallel, h.pending)
	})
	defer s.update(ip, func(h *fakeHost) { h.pending-- })
	if host.drops || ip == "web" {
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
	}

	time.Sleep(host.latency)
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err == nil && !host.hangsUp {
			io.WriteString(server, "HTTP/1.0 200 OK\r\n\r\n"+ip)
		}
	}()
	return client, nil
}

// get returns the address that has served a request, or else the status, and the time that the request took.
func (s *lossySite) get() (string, time.Duration) {
	start := time.Now()
	w := gatewaytest.Do(s, "GET", "/")
	if w.Code != http.StatusOK {
		return fmt.Sprint(w.Code), time.Since(start)
	}
	return w.Body.String(), time.Since(start)
}

// load sends requests one by one for the duration. It returns their number by result, and how many had a connect timeout.
func (s *lossySite) load(duration time.Duration) (results map[string]int, delayed int) {
	results = map[string]int{}
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		result, took := s.get()
		results[result]++
		if took >= testConnectTimeout {
			delayed++
		}
	}
	return results, delayed
}

func (s *lossySite) wantGet(want string, timeouts int) {
	s.t.Helper()
	if got, took := s.get(); got != want || int(took/testConnectTimeout) != timeouts {
		s.t.Errorf("result %s after %s, want %s after %d connect timeouts", got, took, want, timeouts)
	}
}

const sixAddresses = "10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5 10.0.0.6"

func TestUnreachableAddressGetsNoRequestUntilItRecovers(t *testing.T) {
	for _, to := range []string{"web", "10.0.0.1 10.0.0.2"} {
		for _, connectTimeout := range []time.Duration{testConnectTimeout, time.Minute} {
			synctest.Test(t, func(t *testing.T) {
				s := startLossySite(t, connectTimeout, "10.0.0.1 10.0.0.2", to, "")
				s.drop("10.0.0.2", true)

				if got, delayed := s.load(90 * time.Second); delayed != 1 || len(got) != 1 {
					t.Errorf("%s: %d requests of %v were delayed, want one", to, delayed, got)
				}
				if got := s.update("10.0.0.2", nil).parallel; got != 1 {
					t.Errorf("%s: %d connections at a time, want 1", to, got)
				}

				s.drop("10.0.0.2", false)
				if got, _ := s.load(10 * time.Second); got["10.0.0.2"] == 0 {
					t.Errorf("%s: requests in the 10 s after the recovery: %v", to, got)
				}
			})
		}
	}
}

func TestUnreachableAddressIsProbedOnlyWhileWanted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startLossySite(t, testConnectTimeout, "", "10.0.0.1 10.0.0.2", "")
		s.drop("10.0.0.2", true)
		s.load(time.Second)
		time.Sleep(wantedFor + time.Second)

		before := s.update("10.0.0.2", nil).dials
		time.Sleep(10 * time.Minute)
		if got := s.update("10.0.0.2", nil).dials - before; got != 0 || s.proxy.Upstreams()[1].Up {
			t.Errorf("%d probes without requests, %+v; want none, and an upstream that is down", got, s.proxy.Upstreams())
		}

		s.drop("10.0.0.2", false)
		s.wantGet("10.0.0.1", 0)
		time.Sleep(2 * outageProbeInterval)
		if !s.proxy.Upstreams()[1].Up {
			t.Error("a request has not resumed the probes")
		}
	})
}

func TestRequestSpendsTwoConnectTimeoutsBeforeFallback(t *testing.T) {
	for _, to := range []string{"web", sixAddresses} {
		synctest.Test(t, func(t *testing.T) {
			s := startLossySite(t, testConnectTimeout, sixAddresses, to, "10.0.1.1")
			s.drop(sixAddresses, true)

			for _, timeouts := range []int{2, 2, 2, 0, 0} {
				s.wantGet("10.0.1.1", timeouts)
			}

			s.drop("10.0.0.4", false)
			s.load(10 * time.Second)
			s.wantGet("10.0.0.4", 0)
		})
	}
}

func TestRequestsAreTriedWhenAllAddressesAreUnreachable(t *testing.T) {
	for fallback, timeouts := range map[string]int{"": 2, "10.0.1.1": 3} {
		synctest.Test(t, func(t *testing.T) {
			s := startLossySite(t, testConnectTimeout, sixAddresses, "web", fallback)
			s.drop(sixAddresses+" 10.0.1.1", true)
			s.wantGet("504", timeouts+4) // each address may be the one that works
			s.wantGet("504", timeouts)

			time.Sleep(time.Minute)
			s.drop("10.0.0.4", false)
			if got, _ := s.get(); got != "10.0.0.4" {
				t.Errorf("result %s, want the recovered address", got)
			}
			s.wantGet("10.0.0.4", 0)
		})
	}
}

func TestUnreachableAddressFollowsOneThatFailedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startLossySite(t, testConnectTimeout, "10.0.0.1 10.0.0.2", "web", "")
		s.drop("10.0.0.2", true)
		s.load(time.Second)

		s.update("10.0.0.1", func(h *fakeHost) { h.hangsUp = true })
		gatewaytest.Do(s, "POST", "/")
		s.update("10.0.0.1", func(h *fakeHost) { h.hangsUp = false })

		s.wantGet("10.0.0.1", 0)
		s.wantGet("10.0.0.1", 0)
	})
}

func TestSlowUpstreamReturnsAfterConnectTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startLossySite(t, testConnectTimeout, "", "10.0.0.1", "10.0.1.1")
		s.drop("10.0.0.1", true)
		s.wantGet("10.0.1.1", 1)

		s.update("10.0.0.1", func(h *fakeHost) { *h = fakeHost{latency: 4 * time.Second} })

		// A probe may have started just before the update. It must time out before the next one can succeed.
		s.load(probeTCPTimeout + outageProbeInterval + 5*time.Second)
		s.wantGet("10.0.0.1", 0)
	})
}

func TestUnreachableMarkLastsAsLongAsItsAddressIsConfigured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startLossySite(t, testConnectTimeout, "10.0.0.1 10.0.0.2", "web 10.0.0.3", "")
		s.drop("10.0.0.2 10.0.0.3", true)
		s.load(time.Minute)

		s.reload("web 10.0.0.3", "10.0.1.1")
		if _, delayed := s.load(time.Second); delayed != 0 {
			t.Errorf("%d requests were delayed after a reload", delayed)
		}

		s.reload("web", "")
		s.setRecords("10.0.0.1")
		time.Sleep(lookupInterval + outageProbeInterval)
		for _, addr := range []string{"web:80 (10.0.0.2:80)", "10.0.0.3:80"} {
			if s.proxy.isDown(addr) {
				t.Errorf("%s still has its mark", addr)
			}
		}
	})
}

func TestFullTableDropsOnlyUnwantedUnreachableMarks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{}, nil, func(string, ...any) {})
		for i := range 2 * maxMarks {
			to := direct(fmt.Sprint("10.0.0.1:", i))
			p.markDown(to.String())
			p.markUnreachable(to)
		}
		if len(p.down) != maxMarks {
			t.Errorf("%d marks, want %d", len(p.down), maxMarks)
		}

		time.Sleep(wantedFor + time.Second)
		p.markWanted(direct("10.0.0.1:1"))
		p.markDown("10.0.0.2:80")
		if len(p.down) != 2 || !p.isDown("10.0.0.1:1") {
			t.Errorf("%d marks, want the wanted one and the new one", len(p.down))
		}
	})
}

func TestConnectTimeoutSetsNoMarkIfLaterConnectionSucceeded(t *testing.T) {
	for _, to := range []string{"web", "10.0.0.1"} {
		synctest.Test(t, func(t *testing.T) {
			s := startLossySite(t, testConnectTimeout, "10.0.0.1", to, "10.0.1.1")
			s.drop("10.0.0.1", true)
			time.Sleep(outageProbeInterval / 10) // so that no probe directly follows the timeout

			var lost sync.WaitGroup
			lost.Go(func() {
				s.wantGet("10.0.1.1", 1)
				if !s.proxy.Upstreams()[0].Up {
					t.Errorf("%s is down after one lost connection", to)
				}
			})
			synctest.Wait()

			s.drop("10.0.0.1", false)
			if got, _ := s.load(2 * testConnectTimeout); got["10.0.0.1"] == 0 || len(got) != 1 {
				t.Errorf("%s: the other requests went to %v, want only the upstream", to, got)
			}

			lost.Wait()
			if got := s.proxy.dials.endpoints; len(got) != 0 {
				t.Errorf("%s: finished dials are still tracked: %v", to, got)
			}
		})
	}
}

func TestConnectTimeoutSetsMarkIfOnlyEarlierConnectionSucceeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startLossySite(t, testConnectTimeout, "", "10.0.0.1", "10.0.1.1")
		s.update("10.0.0.1", func(h *fakeHost) { h.latency = time.Second })
		var earlier sync.WaitGroup
		defer earlier.Wait()
		earlier.Go(func() { s.wantGet("10.0.0.1", 0) })
		synctest.Wait()

		s.drop("10.0.0.1", true)
		s.wantGet("10.0.1.1", 1)
		s.wantGet("10.0.1.1", 0)
	})
}
