package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// newRaftLogger forwards the log output of raft and its stores to slog. Errors about peers only reflect raft's retries
// and are logged at debug level; the Group logs leader changes itself. Other errors, mainly disk errors, become
// rate-limited warnings.
func newRaftLogger(log *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&slogSink{log: log, warnings: map[string]*clock.Throttle{}})
	return l
}

const warnInterval = 30 * time.Second

// slogSink is an hclog.SinkAdapter that writes to slog and logs each warning at most once per warnInterval.
type slogSink struct {
	log      *slog.Logger
	mu       sync.Mutex
	warnings map[string]*clock.Throttle
}

// Accept implements hclog.SinkAdapter. It is called for each log line.
func (s *slogSink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	to := slog.LevelDebug
	if level >= hclog.Error && !isRoutineError(msg, args) && s.shouldWarn(msg) {
		to = slog.LevelWarn
	}

	if !s.log.Enabled(context.Background(), to) {
		return
	}

	for i, a := range args {
		switch v := a.(type) {
		case hclog.Format:
			args[i] = fmt.Sprintf(v[0].(string), v[1:]...)
		case string, error:
		default:
			args[i] = fmt.Sprint(v) // format now: raft keeps mutating the values it passes
		}
	}
	s.log.Log(context.Background(), to, "raft: "+msg, args...)
}

// isRoutineError reports whether a raft error is about a peer or a connection, or is not a real failure.
func isRoutineError(msg string, args []any) bool {
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i] {
		case "peer", "target", "remote-address", "server-id", "from", "leader":
			return true
		case "error":
			err, ok := args[i+1].(error)
			if ok && errors.Is(err, raft.ErrLogNotFound) { // the entry was compacted, so the follower gets a snapshot instead
				return true
			}
			if ok && strings.HasSuffix(err.Error(), store.ErrShuttingDown.Error()) { // raft does not wrap this error
				return true
			}
		}
	}
	return strings.Contains(msg, "command") || strings.Contains(msg, "connection") || strings.Contains(msg, "response")
}

func (s *slogSink) shouldWarn(msg string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.warnings[msg] == nil {
		if len(s.warnings) > 256 {
			clear(s.warnings)
		}
		s.warnings[msg] = new(clock.Throttle)
	}
	return s.warnings[msg].Allow(warnInterval)
}
