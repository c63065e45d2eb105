package host

import (
	"cmp"
	"time"

	"github.com/cohortd/cohort/api"
)

// recentNoticeLifetime is how long the status reports an occurrence; see [Host.AddRecentNotice].
const recentNoticeLifetime = 10 * time.Minute

// AddRecentNotice adds a notice that the status has for ten minutes after each occurrence, also across a reload. last returns
// the time of the latest occurrence, or the zero time. message receives the age of that occurrence, in whole seconds.
func (h *Host) AddRecentNotice(kind string, last func() time.Time, message func(age time.Duration) string) {
	var beforeReload time.Time
	latest := func() time.Time { return cmp.Or(last(), beforeReload) }
	beforeReload, _ = State(h, "notice_"+kind, latest)

	h.AddStatus(func(s *api.Status) {
		if age := time.Since(latest()); age < recentNoticeLifetime {
			s.Notices = append(s.Notices, api.Notice{Kind: kind, Message: message(age.Round(time.Second))})
		}
	})
}
