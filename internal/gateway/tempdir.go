package gateway

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/api"
)

const tempDirCheckInterval = 10 * time.Second

// tempDirMonitor reports an unwritable temporary directory in the status. It checks in the background, so that the status
// never waits for a stalled disk. It is not a health problem, because most requests need no temporary file.
type tempDirMonitor struct {
	check  func() error
	notice atomic.Pointer[api.Notice] // nil unless the last check failed
}

// run checks the directory until ctx is canceled.
func (m *tempDirMonitor) run(ctx context.Context) {
	for {
		var notice *api.Notice
		if err := m.check(); err != nil {
			notice = &api.Notice{
				Kind: "gateway-tmpdir-unwritable",
				Message: fmt.Sprintf("%v; large uploads can fail, and slow clients occupy the upstream; "+
					"make the directory writable, or set TMPDIR to another one and restart the node", err),
			}
		}
		m.notice.Store(notice)

		select {
		case <-ctx.Done():
			return
		case <-time.After(tempDirCheckInterval):
		}
	}
}

func (m *tempDirMonitor) addNotice(s *api.Status) {
	if notice := m.notice.Load(); notice != nil {
		s.Notices = append(s.Notices, *notice)
	}
}
