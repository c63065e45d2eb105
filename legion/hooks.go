package legion

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// hookJob is some hook commands, with what they get to know.
type hookJob struct {
	kind     string
	commands []string
	env      []string
}

// hookKillTimeout is how long a hook may take to end when its time is up.
const hookKillTimeout = 5 * time.Second

// hookQueue runs the node's own hook commands one after the other, away from the protocol. Hooks of a lord are not run here:
// they could outlive this process.
type hookQueue struct {
	timeout   time.Duration // for each command
	run       func(ctx context.Context, command string, env []string) error
	onFailure func(kind string, err error)

	mu      sync.Mutex
	queue   []hookJob
	wakeCh  chan struct{}
	running bool // a job is under way
	closed  bool
}

func newHookQueue(limit time.Duration, run func(context.Context, string, []string) error, fail func(kind string, err error)) *hookQueue {
	return &hookQueue{timeout: limit, run: run, onFailure: fail, wakeCh: make(chan struct{}, 1)}
}

func (h *hookQueue) add(job hookJob) {
	if len(job.commands) == 0 {
		return
	}
	h.mu.Lock()
	if !h.closed {
		h.queue = append(h.queue, job)
	}
	h.mu.Unlock()
	h.wake()
}

func (h *hookQueue) wake() {
	select {
	case h.wakeCh <- struct{}{}:
	default:
	}
}

// close lets serve return once all that was added has run.
func (h *hookQueue) close() {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.wake()
}

// busy says whether something is to be run, or runs.
func (h *hookQueue) busy() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.running || len(h.queue) > 0
}

// serve runs the jobs in order until finish.
func (h *hookQueue) serve(ctx context.Context) {
	for {
		h.mu.Lock()
		jobs, ended := h.queue, h.closed
		h.queue, h.running = nil, len(h.queue) > 0
		h.mu.Unlock()
		for _, job := range jobs {
			for _, command := range job.commands {
				h.runCommand(ctx, job, command)
			}
		}
		if len(jobs) > 0 {
			continue
		}
		if ended {
			return
		}
		<-h.wakeCh
	}
}

func (h *hookQueue) runCommand(ctx context.Context, job hookJob, command string) {
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- h.run(ctx, command, job.env) }()
	var err error
	select {
	case err = <-ended:
		if ctx.Err() != nil {
			err = fmt.Errorf("it took longer than %v, and was ended", h.timeout)
		}
	case <-time.After(h.timeout + hookKillTimeout): // it waits for a disk or a server that is gone: neither others nor the node wait with it
		err = errors.New("it does not end, though it was killed")
	}
	if err != nil {
		h.onFailure(job.kind, err)
	}
}
