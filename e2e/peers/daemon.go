package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/e2e/heartbeat"
)

// runDaemon writes a heartbeat every millisecond until a signal such as SIGTERM kills the process.
func runDaemon(path string) error {
	board, err := heartbeat.Open(path)
	if err != nil {
		return err
	}
	pulse, err := board.NewRecorder(0, "daemon")
	for ; err == nil; time.Sleep(time.Millisecond) {
		err = pulse.Beat()
	}
	return err
}

func alive(s heartbeat.Span) bool { return heartbeat.Now()-s.Last < 100*time.Millisecond }

// waitForSingleDaemon waits until exactly one daemon is alive and has run for two seconds.
func waitForSingleDaemon(board *heartbeat.Board) (heartbeat.Span, error) {
	for end := heartbeat.Now() + waitTimeout; heartbeat.Now() < end; time.Sleep(20 * time.Millisecond) {
		var living []heartbeat.Span
		for _, s := range heartbeat.Lifetimes(board.Spans()) {
			if alive(s) {
				living = append(living, s)
			}
		}
		if len(living) == 1 && living[0].Last-living[0].First > 2*time.Second {
			return living[0], nil
		}
	}
	return heartbeat.Span{}, errors.New("timed out waiting for exactly one daemon")
}

// findSuccessor returns a daemon other than first that started after the given time, or nil.
func findSuccessor(board *heartbeat.Board, first heartbeat.Span, after time.Duration) *heartbeat.Span {
	for _, s := range heartbeat.Lifetimes(board.Spans()) {
		if s.PID != first.PID && s.First > after {
			return &s
		}
	}
	return nil
}

// trialResult is one row of the table: failover time, overlap, and leftover daemons.
type trialResult struct{ failover, overlap, leftover string }

func evaluateTrial(board *heartbeat.Board, first heartbeat.Span, next *heartbeat.Span, at time.Duration) trialResult {
	if next == nil {
		return trialResult{failover: fmt.Sprintf("never, in %v", waitTimeout), overlap: "-", leftover: "-"}
	}

	result := trialResult{failover: fmt.Sprintf("%.2f s", (next.First - at).Seconds()), overlap: "0", leftover: "0"}
	for _, s := range heartbeat.Lifetimes(board.Spans()) {
		if s.PID != first.PID {
			continue
		}
		if both := s.Last - next.First; both > 0 {
			result.overlap = fmt.Sprintf("%.2f s", both.Seconds())
		}
		if alive(s) {
			result.overlap += " and continuing"
			result.leftover = "1"
		}
	}
	return result
}

// killAll kills every daemon that a trial left behind.
func killAll(board string) {
	procs, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, p := range procs {
		if b, err := os.ReadFile(p); err == nil && strings.Contains(string(b), "beat\x00"+board) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(p)))
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}
