package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"
)

// redisLimiter is three net/http servers that count in the Redis that backend starts.
func redisLimiter(backend func(e *env) (addr string, err error), limit int) server {
	return func(e *env) (all []string, err error) {
		redisAddr, err := backend(e)
		if err != nil {
			return nil, err
		}

		self, err := os.Executable()
		if err != nil {
			return nil, err
		}

		for range 3 {
			addr := freeAddr()
			if err := e.start(exec.Command(self, redisFrontend, addr, redisAddr, strconv.Itoa(limit))); err != nil {
				return nil, err
			}
			all = append(all, addr)
		}
		return all, e.awaitListeners(all...)
	}
}

// volatileRedis is one Redis without persistence.
func volatileRedis(e *env) (addr string, err error) { return startRedis(e, "appendonly no") }

// durableRedis is a primary and a replica that both sync their append-only file. A reply waits for the fsync of the
// primary. It does not wait for the replica, because the clients do not send WAIT.
func durableRedis(e *env) (addr string, err error) {
	const durable = "appendonly yes\nappendfsync always\nrepl-diskless-sync-delay 0"
	if addr, err = startRedis(e, durable); err != nil {
		return "", err
	}

	if _, err := startRedis(e, durable+"\nreplicaof "+strings.Replace(addr, ":", " ", 1)); err != nil {
		return "", err
	}

	primary := redis.NewClient(&redis.Options{Addr: addr})
	defer primary.Close()
	return addr, e.await(func(ctx context.Context) error {
		info, err := primary.Info(ctx, "replication").Result()
		if err == nil && !strings.Contains(info, "state=online") {
			return fmt.Errorf("the replica is not online:\n%s", info)
		}
		return err
	})
}

// startRedis starts a Redis that has its own directory and takes no snapshots.
func startRedis(e *env, config string) (addr string, err error) {
	addr = freeAddr()
	host, port, _ := net.SplitHostPort(addr)
	if err := os.Mkdir(e.path(port), 0o755); err != nil {
		return "", err
	}
	_, err = e.serve(addr, fmt.Sprintf("bind %s\nport %s\ndir DIR/%[2]s\nsave \"\"\n%s", host, port, config), "redis-server")
	return addr, err
}

// redisFrontend is the first argument with which this command runs serveRedisFrontend instead of the benchmarks.
const redisFrontend = "redis-frontend"

// serveRedisFrontend serves HTTP on addr, with one call of redis_rate per request.
func serveRedisFrontend(addr, redisAddr, perMinute string) error {
	limit, err := strconv.Atoi(perMinute)
	if err != nil {
		return err
	}

	// The pool is large enough that no request waits for a connection.
	limiter := redis_rate.NewLimiter(redis.NewClient(&redis.Options{Addr: redisAddr, PoolSize: manyKeys.connections}))
	return http.ListenAndServe(addr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		result, err := limiter.Allow(r.Context(), r.Header.Get(keyHeader), redis_rate.PerMinute(limit))
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("X-Ratelimit-Limit", perMinute)
		w.Header().Set("X-Ratelimit-Remaining", strconv.Itoa(result.Remaining))
		w.Header().Set("X-Ratelimit-Reset", strconv.Itoa(int(result.ResetAfter.Seconds())))
		if result.Allowed == 0 {
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
}
