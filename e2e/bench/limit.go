package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// Every limiter in this file admits a given number of requests per minute for each value of this header.
const keyHeader = "X-Key"

// limitRules configures cohort with a limit per period, such as "m". With unavailable=closed, no request is admitted by
// the local fallback.
func limitRules(limit int, period string) []string {
	return []string{
		fmt.Sprintf("limit = name=bench,key=${HTTP_X_KEY},rate=%d/%s,unavailable=closed", limit, period),
		"route-run = limit:bench",
		"route-run = return:200",
	}
}

func cohortLimiter(nodes, limit int) server { return cohortGateway(nodes, limitRules(limit, "m")...) }

// cohortWithoutLimit is cohortLimiter without its limit.
func cohortWithoutLimit(nodes int) server { return cohortGateway(nodes, "route-run = return:200") }

// nginxLimiter is one nginx. Its leaky bucket holds the whole limit and drains as slowly as possible, so that it admits
// exactly the limit during a measurement.
func nginxLimiter(limit int) server {
	burst := ""
	if limit > 1 {
		burst = fmt.Sprintf(" burst=%d nodelay", limit-1)
	}
	// nginx runs "return" before limit_req, so admitted requests get its built-in image instead. Refusals are not logged.
	return nginx(2, "limit_req_zone $http_x_key zone=bench:32m rate=1r/m;",
		"limit_req zone=bench"+burst+"; limit_req_status 429; limit_req_log_level info; empty_gif;")
}

// thrice lists one server three times, so that wrk uses as many threads as for three nodes.
func thrice(start server) server {
	return func(e *env) ([]string, error) {
		addrs, err := start(e)
		return slices.Repeat(addrs, 3), err
	}
}

// three starts three independent servers.
func three(start server) server {
	return func(e *env) (all []string, err error) {
		for range 3 {
			addrs, err := start(e)
			if err != nil {
				return nil, err
			}
			all = append(all, addrs...)
		}
		return all, nil
	}
}

// haproxyConfig takes the name of the local peer, the peer lines, the HTTP address and the limit.
const haproxyConfig = `global
	localpeer %s
	maxconn 2000
	stats socket DIR/%[1]s.sock
defaults
	mode http
	timeout connect 5s
	timeout client 1m
	timeout server 1m
peers bench
%s
frontend limited
	bind %s
	stick-table type string len 32 size 1m expire 2m store http_req_rate(1m) peers bench
	http-request track-sc0 req.hdr(x-key)
	http-request deny deny_status 429 if { sc_http_req_rate(0) gt %d }
	http-request return status 200`

// haproxyLimiter is three HAProxy processes that share a stick table. It is ready when a request to any of them
// appears in the tables of all.
func haproxyLimiter(limit int) server {
	return func(e *env) (all []string, err error) {
		names := []string{"h0", "h1", "h2"}
		var peers string
		for _, name := range names {
			peers += fmt.Sprintf("\tpeer %s %s\n", name, freeAddr())
		}

		for _, name := range names {
			addr := freeAddr()
			if _, err := e.serve(addr, fmt.Sprintf(haproxyConfig, name, peers, addr, limit), "haproxy", "-db", "-f"); err != nil {
				return nil, err
			}
			all = append(all, addr)
		}

		for i, source := range names {
			if err := expectStatus(e.ctx, all[i], keyHeader, "from-"+source, http.StatusOK); err != nil {
				return nil, err
			}
			for _, name := range names {
				if err := e.await(func(context.Context) error { return haproxyCounted(e.path(name+".sock"), "from-"+source) }); err != nil {
					return nil, fmt.Errorf("peer %s is not synchronized with %s: %w", name, source, err)
				}
			}
		}
		return all, nil
	}
}

// haproxyCounted returns nil if the stick table behind a stats socket has counted one request for key.
func haproxyCounted(socket, key string) error {
	c, err := net.Dial("unix", socket)
	if err != nil {
		return err
	}
	defer c.Close()

	if _, err := fmt.Fprintf(c, "show table limited key %s\n", key); err != nil {
		return err
	}

	table, err := io.ReadAll(c)
	if err == nil && !strings.Contains(string(table), "http_req_rate(60000)=1\n") {
		return fmt.Errorf("the table contains %q", table)
	}
	return err
}

// overAdmission measures the admitted requests divided by the limit. It sends at least four times the limit for a new
// key within one window, equally divided among the servers. It does not use wrk, which does not count the requests that
// are in flight when it stops.
func overAdmission(start server, limit int) setup {
	const connections = 63
	return func(e *env) (measureFunc, error) {
		addrs, err := start(e)
		transport := &http.Transport{MaxIdleConnsPerHost: connections}
		e.onClose(transport.CloseIdleConnections)
		round := 0
		return func(time.Duration) (float64, error) {
			ctx, cancel := context.WithTimeout(e.ctx, 50*time.Second) // less than the window
			defer cancel()
			round++
			key := fmt.Sprintf("round-%d", round)
			var admitted atomic.Int64
			err := inParallel(connections, func(i int) error {
				for range max(4*limit, 5000)/connections + 1 {
					switch status, err := get(ctx, transport, addrs[i%len(addrs)], keyHeader, key); {
					case err != nil:
						return err
					case status == http.StatusOK:
						admitted.Add(1)
					case status != http.StatusTooManyRequests:
						return fmt.Errorf("unexpected status %d", status)
					}
				}
				return nil
			})
			return float64(admitted.Load()) / float64(limit), err
		}, err
	}
}

// cohortOverAdmission is overAdmission for three nodes that hold allowances when the requests begin. It fails the row,
// whatever the median is, if a measurement is not exactly 1 or if no request was admitted from memory. An older binary
// only has to stay within the limit.
func cohortOverAdmission(limit int) setup {
	return func(e *env) (measureFunc, error) {
		c, err := startCohort(e, 3, limitRules(limit, "m")...)
		if err != nil {
			return nil, err
		}

		burst, err := overAdmission(func(e *env) ([]string, error) { return c.http, e.awaitListeners(c.http...) }, limit)(e)
		withinLimit := func(d time.Duration) (float64, error) {
			ratio, err := burst(d)
			if ratio > 1 {
				return 0, fmt.Errorf("THE LIMIT WAS EXCEEDED: admitted %g times the limit", ratio)
			}
			return ratio, err
		}

		if e.binary == *before {
			return withinLimit, err
		}

		return func(d time.Duration) (float64, error) {
			if err := e.await(c.makeBusy); err != nil {
				return 0, err
			}

			first, err1 := c.allowedFromMemory(e.ctx)
			ratio, err2 := withinLimit(d)
			last, err3 := c.allowedFromMemory(e.ctx)
			switch err := errors.Join(err1, err2, err3); {
			case err != nil:
				return 0, err
			case ratio < 1:
				return 0, fmt.Errorf("admitted only %g times the limit", ratio)
			case slices.Equal(first, last):
				return 0, errors.New("no request was admitted from memory, so the allowances were not tested")
			}
			return ratio, nil
		}, err
	}
}

// makeBusy sends each node enough requests for new keys that it takes an allowance, or keeps it. It returns nil if every
// node admitted some of them from memory.
func (c *cohortCluster) makeBusy(ctx context.Context) error {
	const requests = 30 // per node
	first, err1 := c.allowedFromMemory(ctx)
	err2 := inParallel(requests*len(c.http), func(i int) error {
		return expectStatus(ctx, c.http[i%len(c.http)], keyHeader, fmt.Sprintf("busy-%d", rand.Uint64()), http.StatusOK)
	})
	last, err3 := c.allowedFromMemory(ctx)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}

	for i, name := range c.names {
		if first[i] == last[i] {
			return fmt.Errorf("node %s admits no request from memory", name)
		}
	}
	return nil
}

// allowedFromMemory returns the number of requests that each node has admitted from its allowance.
func (c *cohortCluster) allowedFromMemory(ctx context.Context) (counts []uint64, err error) {
	for i := range c.names {
		s, err := c.api(i).Status(ctx)
		if err != nil {
			return nil, err
		}
		counts = append(counts, s.Limits[0].AllowedFromMemory)
	}
	return counts, nil
}
