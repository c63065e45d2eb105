package legion

import (
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	scrollFetchInterval = time.Second
	scrollFetchTimeout  = 3 * time.Second
)

// scrollMethod calls HandleScroll on the legions of a node.
var scrollMethod = host.Method[[]byte, []byte]{Name: "legion.scroll"}

// ServeScrolls lets other nodes fetch the long scrolls of a node's legions.
func ServeScrolls(h *host.Host, legions []*Legion) {
	scrollMethod.Register(h, func(_ context.Context, _ string, request []byte) ([]byte, error) {
		for _, l := range legions {
			if scroll, ok := l.HandleScroll(request); ok {
				return scroll, nil
			}
		}
		return nil, errors.New("scroll not found on this node")
	})
}

// ScrollFetcher returns the Deps.Fetch that reaches ServeScrolls on other nodes.
func ScrollFetcher(h *host.Host) func(ctx context.Context, node string, request []byte) ([]byte, error) {
	return func(ctx context.Context, node string, request []byte) ([]byte, error) {
		return scrollMethod.Call(ctx, h, node, request)
	}
}

// HandleScroll serves another node's request for this node's scroll, when it is too long to fit in an announcement. The
// request must contain the scroll's digest, which proves that the requester could decrypt the announcement. ok is false
// if the request names another legion or digest.
func (l *Legion) HandleScroll(request []byte) (scroll []byte, ok bool) {
	if len(request) != scrollRequestSize {
		return nil, false
	}
	id := [8]byte(request[:8])
	l.mu.Lock()
	_, ours := l.memberSet.opener.keysFor(id)
	l.mu.Unlock()
	if !ours || [16]byte(request[8:]) != hashScroll(l.cfg.Scroll) {
		return nil, false
	}
	return []byte(l.cfg.Scroll), true
}

// fetchScrolls starts a background request for one long scroll that this node has not cached yet.
func (l *Legion) fetchScrolls(now clock.Reading) {
	r := &l.run
	if l.deps.Fetch == nil || r.fetching || now.MaxSince(r.fetchedAt) < scrollFetchInterval {
		return
	}

	l.mu.Lock()
	missing := l.memberSet.missingScrolls(now, l.cfg.AnnounceInterval)
	l.mu.Unlock()
	r.fetchedAt = now

	for want, node := range missing {
		r.fetching = true
		r.wg.Go(func() {
			ctx, cancel := context.WithTimeout(r.workCtx, scrollFetchTimeout)
			defer cancel()
			b, err := l.deps.Fetch(ctx, node, encodeScrollRequest(l.legionID, want))
			l.post(func(clock.Reading) {
				r.fetching = false
				if err != nil || len(b) > maxScroll || hashScroll(string(b)) != want {
					l.log.Debug("failed to fetch scroll", "node", node, "err", err)
					return
				}
				l.mu.Lock()
				l.memberSet.scrolls[want] = string(b)
				l.mu.Unlock()
			})
		})
		return
	}
}

func encodeScrollRequest(legionID [8]byte, digest [16]byte) []byte {
	return append(legionID[:], digest[:]...)
}
