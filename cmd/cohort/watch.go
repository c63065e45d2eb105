package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
)

const (
	// watchInterval is how often "cohort status --watch" requests the status.
	watchInterval = time.Second
	// watchTimeout limits each request, and thus how long the view shows the old status of a paused node.
	watchTimeout = 2 * time.Second
)

// statusSample is the result of one status request.
type statusSample struct {
	at           time.Time
	status       api.Status
	err          *api.Error // if set, status is empty
	failingSince time.Time  // time of the first of the consecutive errors
}

// watchStatus shows the node's status until ctx is done.
func (c *cli) watchStatus(ctx context.Context, out io.Writer, verbose bool) error {
	node, err := c.dial()
	if errors.As(err, new(usageError)) {
		return err
	}
	return showSamples(ctx, out, c.json, verbose, func(ctx context.Context) (api.Status, error) {
		if node == nil { // no node has created its socket yet
			if node, err = c.dial(); err != nil {
				return api.Status{}, err
			}
		}
		return node.Status(ctx)
	})
}

// showSamples polls fetch until ctx is done. It draws the results if out is a terminal, and appends them otherwise.
func showSamples(ctx context.Context, out io.Writer, asJSON, verbose bool, fetch func(context.Context) (api.Status, error)) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	samples := make(chan statusSample)
	wg.Go(func() { pollStatus(ctx, fetch, samples) })
	if tty := asTerminal(out); tty != nil && !asJSON {
		return drawSamples(&screen{tty: tty}, samples, verbose)
	}

	lines := json.NewEncoder(out)
	lines.SetEscapeHTML(false)
	for s := range samples {
		var err error
		switch {
		case !asJSON:
			_, err = fmt.Fprintf(out, "--- %s\n%s\n", s.at.Format(time.RFC3339), s.text(verbose))
		case s.err != nil:
			err = lines.Encode(s.err)
		default:
			err = lines.Encode(s.status)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pollStatus sends a sample every watchInterval. It closes samples when ctx is done.
func pollStatus(ctx context.Context, fetch func(context.Context) (api.Status, error), samples chan<- statusSample) {
	defer close(samples)
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	var failingSince time.Time
	for {
		started := time.Now()
		limited, cancel := context.WithTimeout(ctx, watchTimeout)
		status, err := fetch(limited)
		cancel()
		if ctx.Err() != nil {
			return
		}

		s := statusSample{at: time.Now()}
		if err == nil {
			redactPasswords(status)
			s.status = status
			failingSince = time.Time{}
		} else {
			if failingSince.IsZero() {
				failingSince = started
			}
			s.failingSince = failingSince
			if !errors.As(err, &s.err) {
				s.err = &api.Error{Kind: api.Unreachable, Message: err.Error()}
			}
		}

		select {
		case samples <- s:
		case <-ctx.Done():
			return
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// text returns the output of "cohort status", or the reason why there is none.
func (s statusSample) text(verbose bool) string {
	return alignColumns(func(w io.Writer) {
		if s.err == nil {
			printStatus(w, s.status, verbose)
			return
		}
		fmt.Fprintf(w, "health   UNKNOWN: the node has been unreachable for %s; retrying\n", s.at.Sub(s.failingSince).Round(time.Second))
		printWrapped(w, "cause    ", s.err.Message)
	})
}

// drawSamples shows the latest sample until samples is closed. It also handles resizing, Ctrl-Z and Ctrl-\.
func drawSamples(s *screen, samples <-chan statusSample, verbose bool) (err error) {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGWINCH, unix.SIGTSTP, unix.SIGCONT, unix.SIGQUIT)
	defer signal.Stop(signals)
	defer func() { err = errors.Join(err, s.close()) }()
	text := "waiting for the node"
	for err = s.open(); err == nil; {
		if err := s.draw(text); err != nil {
			return err
		}

		select {
		case sample, ok := <-samples:
			if !ok {
				return nil
			}
			text = "cohort status at " + sample.at.Format(time.TimeOnly) + "; Ctrl-C exits\n\n" + sample.text(verbose)
		case sig := <-signals:
			switch sig {
			case unix.SIGQUIT:
				return nil
			case unix.SIGTSTP:
				err = errors.Join(s.close(), unix.Kill(os.Getpid(), unix.SIGSTOP))
			case unix.SIGCONT:
				err = s.open()
			}
		}
	}
	return err
}
