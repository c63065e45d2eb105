package legion

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// hookJob is the list of hook commands for one event, with their environment variables.
type hookJob struct {
	kind     string
	commands []string
	env      []string
}

// hookKillTimeout is how long to wait for a hook to exit after its timeout has expired and it was killed.
const hookKillTimeout = 5 * time.Second

// hookQueue runs the node's hook commands (setup, join, death, node-joined, node-left) sequentially in its own
// goroutine, so that they cannot delay the lease protocol. Lord and unlord hooks run under the guardian instead,
// because they could outlive this process.
type hookQueue struct {
	timeout   time.Duration // per command
	run       func(ctx context.Context, command string, env []string) error
	onFailure func(kind string, err error)

	mu      sync.Mutex
	queue   []hookJob
	wakeCh  chan struct{}
	running bool // a job is running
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

// close stops accepting jobs. serve returns after the queued jobs have run.
func (h *hookQueue) close() {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.wake()
}

// busy reports whether a hook is queued or running.
func (h *hookQueue) busy() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.running || len(h.queue) > 0
}

// serve runs queued jobs in order until the queue is closed and empty.
func (h *hookQueue) serve(ctx context.Context) {
	for {
		h.mu.Lock()
		jobs := h.queue
		ended := h.closed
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
			err = fmt.Errorf("timed out after %v and was killed", h.timeout)
		}
	case <-time.After(h.timeout + hookKillTimeout): // stuck on a dead disk or server; do not block later hooks or shutdown
		err = errors.New("timed out and did not exit after being killed")
	}
	if err != nil {
		h.onFailure(job.kind, err)
	}
}
