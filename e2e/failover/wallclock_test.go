//go:build integration

package failover

import (
	"net/http"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func useSeparateWallClocks(f *faultCluster) {
	f.SeparateWallClocks()
	for _, p := range f.Nodes {
		p.HTTP = testenv.FreeAddr(f.T)
	}
}

// stepWallClock returns a fault that steps the wall clock of one running node.
func stepWallClock(node int, by time.Duration) func(f *faultCluster) func() {
	return func(f *faultCluster) func() {
		p := f.Nodes[node]
		p.SetClockOffset(by)
		resp, err := http.Get("http://" + p.HTTP + "/")
		if err != nil {
			f.T.Fatal(err)
		}

		resp.Body.Close()
		date, err := http.ParseTime(resp.Header.Get("Date"))
		if off := time.Until(date) - by; err != nil || off.Abs() > time.Minute/2 {
			f.T.Fatalf("%s reports the time %v (%v), want an offset of %v from %v: the clock step had no effect", p.Name, date, err, by, time.Now())
		}
		return func() { p.SetClockOffset(0) }
	}
}
